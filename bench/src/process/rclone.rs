// SPDX-License-Identifier: Apache-2.0
//! Runs `rclone mount` as a reference FUSE client.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result};

use super::{
    child::Server,
    larder::{Store, is_mounted, isolate},
};

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Mounts `bucket` at `folder/rclone`, with further `options` of `rclone mount`. Its cache and log
/// are created in `folder`.
pub fn mount(store: &Store, bucket: &str, folder: &Path, options: &[&str]) -> Result<Server> {
    let mut command = Command::new("rclone");
    let mount = folder.join("rclone");
    fs::create_dir_all(&mount)?;
    isolate(&mut command, Some(store));
    let remote =
        format!(":s3,provider=Other,env_auth,endpoint='http://{}':{bucket}", store.address);
    command.args(["mount", "--config=", &remote]).arg(&mount).args(options);
    command.arg("--cache-dir").arg(folder.join("rclone-cache"));
    let mut server = Server::start("rclone", &mut command, folder)
        .context("the reference needs rclone: apt-get install rclone")?;
    server.wait(START_TIMEOUT, || is_mounted(&mount).then_some(()))?;
    Ok(server)
}
