// SPDX-License-Identifier: Apache-2.0
//! Runs bindfs, a FUSE server that only passes calls on to a local directory.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result};

use super::{child::Server, larder::is_mounted};

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Mounts a new directory of `folder` at `folder/bindfs`.
pub fn mount(folder: &Path) -> Result<Server> {
    let source = folder.join("bindfs-source");
    let mount = folder.join("bindfs");
    fs::create_dir_all(&source)?;
    fs::create_dir_all(&mount)?;
    let mut command = Command::new("bindfs");
    command.args(["-f", "--no-allow-other"]).arg(&source).arg(&mount);
    let mut server = Server::start("bindfs", &mut command, folder)
        .context("the reference needs bindfs: apt-get install bindfs")?;
    server.wait(START_TIMEOUT, || is_mounted(&mount).then_some(()))?;
    Ok(server)
}
