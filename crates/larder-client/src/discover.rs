// SPDX-License-Identifier: Apache-2.0
//! Snapshots become mounts when somebody first names them.

use std::{fmt::Debug, sync::Weak};

use futures::future::BoxFuture;
use larder_core::{MountName, Result};

use crate::Filesystem;

/// Who knows of snapshots.
pub trait Discoverer: Debug + Send + Sync {
    /// Mounts the one of this name, if there is one.
    fn discover(&self, name: MountName) -> BoxFuture<'_, Result<()>>;
}

impl Filesystem {
    /// To be said once.
    pub fn set_discoverer(&self, discoverer: Weak<dyn Discoverer>) {
        self.discoverer.get_or_init(|| discoverer);
    }

    /// To be awaited before the name of a mount is looked up.
    ///
    /// # Errors
    /// When it is a snapshot that can't be opened.
    pub async fn discover(&self, name: &str) -> Result<()> {
        if name.contains("--")
            && let Ok(name) = MountName::new(name)
            && self.with_mount(&name, |_| ()).is_err()
            && let Some(discoverer) = self.discoverer.get().and_then(Weak::upgrade)
        {
            discoverer.discover(name).await?;
        }
        Ok(())
    }
}
