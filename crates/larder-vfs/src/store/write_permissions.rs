// SPDX-License-Identifier: Apache-2.0
//! Caches where the stores allowed or denied writes.
//!
//! Locking: the probed mounts and the denied directories each have a mutex, which is held only for
//! a single lookup or update.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use larder_core::{MountName, Path};
use parking_lot::Mutex;

use crate::inodes::parent_directory;

/// How long a denial is cached.
const DENIAL_TTL: Duration = Duration::from_secs(30);
/// Maximum number of cached denials. At the limit the cache is cleared.
const DENIED_MAX: usize = 1_024;

/// The mounts that passed the write probe, and the directories where a write was denied.
#[derive(Debug, Default)]
pub(crate) struct WritePermissionCache {
    probed: Mutex<HashSet<MountName>>,
    /// The expiry time of each directory's denial.
    denied: Mutex<HashMap<Path, Duration>>,
}

impl WritePermissionCache {
    /// Returns whether `mount` has been probed without a denial.
    pub(crate) fn is_probed(&self, mount: &MountName) -> bool {
        self.probed.lock().contains(mount)
    }

    pub(crate) fn mark_probed(&self, mount: &MountName) {
        self.probed.lock().insert(mount.clone());
    }

    /// Forgets what is known about `mount`, whose store or credentials have changed.
    pub(crate) fn forget(&self, mount: &MountName) {
        self.probed.lock().remove(mount);
        self.denied.lock().retain(|directory, _| directory.mount != *mount);
    }

    /// Returns whether the store recently denied a write in the directory of `file`.
    pub(crate) fn is_denied(&self, file: &Path, now: Duration) -> bool {
        self.denied.lock().get(&directory_of(file)).is_some_and(|until| *until > now)
    }

    /// Forgets a denial, because the store has accepted a write in the directory of `file`.
    pub(crate) fn allow(&self, file: &Path) {
        self.denied.lock().remove(&directory_of(file));
    }

    pub(crate) fn deny(&self, file: &Path, now: Duration) {
        let mut denied = self.denied.lock();
        if denied.len() >= DENIED_MAX {
            denied.clear();
        }
        denied.insert(directory_of(file), now + DENIAL_TTL);
    }
}

fn directory_of(file: &Path) -> Path {
    parent_directory(file).unwrap_or_else(|| file.clone())
}
