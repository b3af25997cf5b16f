// SPDX-License-Identifier: Apache-2.0
//! In a directory of this machine one file may have several names: by a link, or by Larder's own
//! mount point. Who removes one of them must not take the file from the others.

use std::{
    io::ErrorKind::{InvalidFilename, NotADirectory, NotFound},
    path::{Path, PathBuf},
};

use larder_core::{Error, Result, StoreKind};
use tokio::fs::{canonicalize, read_link, symlink_metadata};

use crate::{
    place::{FILE, Place},
    room::{Jobs, Room},
    step::{Errand, What},
};

/// A path without links, as far as it exists.
pub(crate) async fn real(path: &Path) -> PathBuf {
    for above in path.ancestors() {
        if let (Ok(real), Ok(rest)) = (canonicalize(above).await, path.strip_prefix(above)) {
            return real.join(rest);
        }
    }
    path.to_owned()
}

impl Jobs {
    /// Says where this node shows its mounts, before jobs begin. Once.
    pub fn beware_of(&self, mountpoint: PathBuf) {
        // A second time would be a defect of the composition, and changes nothing.
        let _ = self.0.mountpoint.set(mountpoint);
    }
}

impl Room {
    /// What the mount point shows at a directory of this machine: `/mount/directory/`.
    pub(crate) async fn shown_at(&self, place: &str) -> Option<String> {
        let (path, mountpoint) = (place.strip_prefix(FILE)?, self.mountpoint.get()?);
        let path = real(path.as_ref()).await;
        let below = path.strip_prefix(real(mountpoint).await).ok()?;
        Some(below.iter().fold("/".to_owned(), |all, name| format!("{all}{}/", name.display())))
    }

    /// Keeps the mount point, the state and the caches out of the local directories of a job, as
    /// they are kept out of mounts. A job that names a place in one of them means it.
    pub(crate) async fn withhold_own(&self, errand: &Errand) -> Result<()> {
        let to = match &errand.what {
            What::Copy { to, .. } | What::Verify { to, .. } => Some(to),
            What::Load { .. } | What::Remove | What::Scan | What::Check(_) => None,
        };
        for place in [Some(&errand.from), to].into_iter().flatten() {
            let Place::Local { store, prefix, .. } = place else { continue };
            let mut own: Vec<PathBuf> = self.mountpoint.get().into_iter().cloned().collect();
            own.push(self.state.clone());
            let disks = self.filesystem.report().await?.disks;
            own.extend(disks.into_iter().map(|disk| PathBuf::from(disk.directory)));
            let directory = real(&Path::new("/").join(prefix)).await;
            for own in own {
                if !directory.starts_with(real(&own).await) {
                    let store = store.clone();
                    let told = tokio::task::spawn_blocking(move || store.withhold(&own)).await;
                    told.map_err(|it| Error::internal("the job was abandoned").with_source(it))?;
                }
            }
        }
        Ok(())
    }
}

impl Place {
    /// Where it lies on this machine, if it does.
    fn directory(&self) -> Option<PathBuf> {
        match self {
            Self::Local { prefix, .. } => Some(Path::new("/").join(prefix)),
            // It has the URI of its mount, and other files.
            Self::Mount { filesystem, directory, .. }
                if filesystem.kind(&directory.mount) == StoreKind::Snapshot =>
            {
                None
            }
            Self::Mount { filesystem, directory, .. } => {
                let uri = filesystem.mount(&directory.mount).ok()?.file_uri(&directory.key);
                uri.strip_prefix(FILE).map(PathBuf::from)
            }
        }
    }

    /// The first link on the way from here to a file.
    pub(crate) async fn link_above(&self, key: &str) -> Option<PathBuf> {
        let mut above = self.directory()?;
        for name in key.trim_end_matches('/').rsplit_once('/')?.0.split('/') {
            above.push(name);
            if read_link(&above).await.is_ok() {
                return Some(above);
            }
        }
        None
    }

    /// Whether a file that was not listed here may be there all the same: among Larder's own, in a
    /// directory that can't be read, or behind a link that leads nowhere for now.
    pub(crate) async fn may_hide(&self, key: &str) -> bool {
        let is_path = key.split('/').all(|name| !matches!(name, "" | "." | ".."));
        let Some(top) = self.directory().filter(|_| is_path) else { return false };
        match symlink_metadata(top.join(key)).await {
            Ok(found) => !found.is_dir(),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) => {
                let Some(link) = self.link_above(key).await else { return false };
                canonicalize(link).await.is_err()
            }
            Err(_) => true,
        }
    }

    /// Whether a file lies behind a link that leads to another directory below this place, or
    /// nowhere any more.
    pub(crate) async fn is_second_name(&self, key: &str) -> bool {
        let (Some(link), Some(top)) = (self.link_above(key).await, self.directory()) else {
            return false;
        };
        let top = real(&top).await;
        canonicalize(link).await.ok().is_none_or(|target| target.starts_with(top))
    }
}
