// SPDX-License-Identifier: Apache-2.0
//! Runs s3fs as a reference FUSE client, with its own cache on local disk.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result};

use super::{child::Server, larder::is_mounted};
use crate::load::signing::{REGION, Signer};

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A running s3fs, stopped on drop.
#[derive(Debug)]
pub struct S3fs {
    /// The process.
    pub server: Server,
    /// The mount point of the bucket.
    pub mount: PathBuf,
}

impl S3fs {
    /// Mounts `bucket`. The mount point, cache, credentials and log are created in `folder`.
    pub fn start(store: &Signer, bucket: &str, folder: &Path) -> Result<Self> {
        let mount = folder.join("s3fs");
        let cache = folder.join("pages");
        let keys = folder.join("keys");
        fs::create_dir_all(&mount)?;
        fs::create_dir_all(&cache)?;
        fs::write(&keys, format!("{}:{}\n", store.keys.access, store.keys.secret))?;
        fs::set_permissions(&keys, Permissions::from_mode(0o600))?;
        let options = format!(
            "passwd_file={},url=http://{},endpoint={REGION},use_path_request_style,use_cache={}",
            keys.display(),
            store.address,
            cache.display()
        );
        let mut command = Command::new("s3fs");
        command.arg(bucket).arg(&mount).args(["-f", "-o", &options]);
        let mut server = Server::start("s3fs", &mut command, folder)
            .context("the reference needs s3fs: apt-get install s3fs")?;
        server.wait(START_TIMEOUT, || is_mounted(&mount).then_some(()))?;
        Ok(Self { server, mount })
    }
}
