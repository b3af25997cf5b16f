// SPDX-License-Identifier: Apache-2.0
//! Runs MinIO as a real S3 store that completes a multipart upload without copying it.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result};

use super::{child::Server, wait::free_address};
use crate::load::{
    connection::Connection,
    signing::{S3Credentials, Signer},
};

/// Path of the binary, relative to the project root.
const PROGRAM: &str = ".tools/bin/minio";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A running MinIO, stopped on drop.
#[derive(Debug)]
pub struct Minio {
    /// Signs requests for it.
    pub s3: Signer,
    _server: Server,
}

impl Minio {
    /// Starts a MinIO that stores its files in `folder`, and creates `bucket`.
    pub fn start(folder: &Path, bucket: &str) -> Result<Self> {
        Self::start_with(folder, bucket, &[])
    }

    /// Starts a MinIO like [`Self::start`], with further environment variables.
    pub fn start_with(folder: &Path, bucket: &str, variables: &[(&str, &str)]) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let keys = S3Credentials { access: "larder".into(), secret: "larder-secret".into() };
        let s3 = Signer { address: free_address()?, keys };
        let mut command = Command::new(PROGRAM);
        command.args(["server", "--quiet", "--address", &s3.address.to_string()]);
        command.arg(folder.join("data")).envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
        command.env("MINIO_ROOT_USER", &s3.keys.access).env("MINIO_ROOT_PASSWORD", &s3.keys.secret);
        command.envs(variables.iter().copied());
        let mut server = Server::start("minio", &mut command, folder)
            .context("install it first: ./check --only tools")?;
        let create = s3.put(&format!("/{bucket}"), &[])?;
        server.wait(START_TIMEOUT, || {
            let reply = Connection::open(s3.address).ok()?.exchange(&create.bytes, |_| {}).ok()?;
            (reply.status == 200).then_some(())
        })?;
        Ok(Self { s3, _server: server })
    }
}
