// SPDX-License-Identifier: Apache-2.0
//! Keeps jobs on local directories out of Larder's own mount point, state and caches.

use std::path::{Path, PathBuf};

use larder_core::{Result, unblock};

use crate::{
    location::{
        directory::{FILE, Location},
        local::canonicalize_existing,
    },
    task::context::JobContext,
};

/// Maps a local directory under the FUSE mount point to its `/mount/directory/` path.
pub(crate) async fn mount_path_of(location: &str, context: &JobContext) -> Option<String> {
    let path = location.strip_prefix(FILE)?;
    let mountpoint = context.mountpoint.as_ref()?;
    let path = canonicalize_existing(path.as_ref()).await;
    let below = path.strip_prefix(canonicalize_existing(&mountpoint.path).await).ok()?;
    let below = below.iter().fold(String::new(), |all, name| format!("{all}{}/", name.display()));
    Some(mountpoint.larder_path(&below))
}

/// Hides the mount point, state directory and cache directories from a job's local directories,
/// as they are hidden from mounts. A location explicitly inside one of them stays accessible.
pub(crate) async fn hide_internal_directories(
    locations: Vec<&Location>,
    context: &JobContext,
) -> Result<()> {
    for location in locations {
        let Location::Local { store, prefix, .. } = location else { continue };
        let mut own: Vec<PathBuf> = context.mountpoint.iter().map(|it| it.path.clone()).collect();
        own.push(context.state.clone());
        own.extend(context.filesystem.cache_directories());
        let directory = canonicalize_existing(&Path::new("/").join(prefix)).await;
        for own in own {
            if !directory.starts_with(canonicalize_existing(&own).await) {
                let store = store.clone();
                unblock(move || store.hide_directory(&own)).await?;
            }
        }
    }
    Ok(())
}
