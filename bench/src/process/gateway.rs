// SPDX-License-Identifier: Apache-2.0
//! versitygw as a real store: buckets are directories. The script of the tests builds and runs it.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};

use super::wait::free_address;
use crate::load::signing::Keys;

/// From the root of the project.
const SCRIPT: &str = "tests/testbed/versitygw.sh";

/// A running store; it ends when dropped.
#[derive(Debug)]
pub struct Gateway {
    /// Where it listens.
    pub address: SocketAddr,
    folder: PathBuf,
}

impl Gateway {
    /// Starts one whose files lie in `folder`.
    pub fn start(folder: &Path) -> Result<Self> {
        let gateway = Self { address: free_address()?, folder: folder.to_owned() };
        gateway.script("start")?;
        Ok(gateway)
    }

    /// The key pair that each knows.
    #[must_use]
    pub fn keys() -> Keys {
        Keys { access: "larder".into(), secret: "larder-secret".into() }
    }

    /// The directory of a bucket.
    #[must_use]
    pub fn bucket(&self, name: &str) -> PathBuf {
        self.folder.join("data").join(name)
    }

    fn script(&self, what: &str) -> Result<()> {
        let mut command = Command::new("bash");
        command.arg(SCRIPT).arg(&self.folder).args([&self.address.port().to_string(), what]);
        let done = command.output()?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if let Err(error) = self.script("stop") {
            eprintln!("versitygw could not be ended: {error:#}");
        }
    }
}
