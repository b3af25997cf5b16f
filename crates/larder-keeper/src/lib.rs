// SPDX-License-Identifier: Apache-2.0
//! The keeper: a small process that holds the FUSE device, the mount's journal and the S3 and HTTP
//! listeners while the server is replaced.
//!
//! The kernel ends a mount, and refuses connections to a port, only when the last descriptor is
//! closed. The server and the keeper hold the same descriptors, so either can be replaced while the
//! other lives. The keeper never reads from them.
//!
//! A *transient* keeper is started by the server, and exits when it holds nothing. One that is
//! started separately, by a service manager or in another container, waits for the next server.
//!
//! The CSI node plugin is such a keeper, and gives way to the plugin that replaces it.
//!
//! `process` is the keeper, `plugin` runs it in the node plugin, `link` is the server's side, and
//! `socket` is the protocol between them. `abort` frees a server that hangs while it exits, and
//! `relaunch` replaces a detached one that has died.

mod abort;
mod link;
mod plugin;
mod poll;
mod process;
mod relaunch;
mod socket;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd, OwnedFd},
    path::PathBuf,
    time::Duration,
};

use larder_fuse::MountDescriptors;

pub use link::KeeperLink;
pub use plugin::{PluginEnding, run_in_plugin};
pub use process::{Keeper, Role};
pub use relaunch::ServerCommand;
pub use socket::SOCKET;

/// The name of the FUSE device's descriptor.
const DEVICE: &str = "fuse-device";
/// The name of the descriptor of the mount's journal.
const JOURNAL: &str = "fuse-journal";
/// The name of the descriptor of the directory that the mount hides.
pub const BARE: &str = "fuse-directory";

/// Returns the names of the device and the journal of the mount of `key`, or of the main mount.
fn mount_names(key: Option<&str>) -> [String; 2] {
    [DEVICE, JOURNAL].map(|name| key.map_or(name.to_owned(), |key| format!("{name}:{key}")))
}

/// What it means if a keeper [holds anything](is_holding) while no server is running.
pub const HOLDING: &str = "clients are waiting for the next server, because the keeper \
                                  holds the ports and any mount of the last one";

/// Returns whether the keeper of the state directory holds anything.
pub fn is_holding(state: &std::path::Path) -> bool {
    KeeperLink::open(state).is_ok_and(|(_, held)| !held.descriptors.is_empty())
}

/// Returns whether the keeper of the state directory starts its server again if that has died.
pub fn relaunches(state: &std::path::Path) -> bool {
    KeeperLink::open(state).is_ok_and(|(_, held)| held.has_relaunch())
}

/// Keeps it from doing so.
pub fn cancel_relaunch(state: &std::path::Path) {
    if let Ok((keeper, mut held)) = KeeperLink::open(state) {
        held.cancel_relaunch();
        keeper.retain(&held);
    }
}

/// What a keeper holds.
#[derive(Debug, Default)]
pub struct Holdings {
    /// The descriptors by name. A keeper also holds those whose names it does not know.
    pub descriptors: BTreeMap<String, OwnedFd>,
    /// Where the FUSE device is mounted.
    pub mountpoint: Option<PathBuf>,
    /// How long to hold the descriptors without a server.
    pub keep_for: Duration,
}

impl Holdings {
    /// Adds a duplicate of `descriptor`.
    pub fn add(&mut self, name: &str, descriptor: impl AsFd) -> io::Result<()> {
        self.descriptors.insert(name.to_owned(), descriptor.as_fd().try_clone_to_owned()?);
        Ok(())
    }

    /// Removes and returns the descriptors of the mount of an access key, or of the main mount.
    pub fn take_mount(&mut self, key: Option<&str>) -> Option<MountDescriptors> {
        let [device, journal] = mount_names(key).map(|name| self.descriptors.remove(&name));
        Some(MountDescriptors { device: device?, journal: journal? })
    }

    /// Replaces the descriptors of the mount of an access key, or of the main mount.
    pub fn set_mount(&mut self, key: Option<&str>, mount: Option<MountDescriptors>) {
        self.take_mount(key);
        let descriptors = mount.into_iter().flat_map(|it| [it.device, it.journal]);
        self.descriptors.extend(mount_names(key).into_iter().zip(descriptors));
    }

    /// Returns the access keys whose mounts are held.
    pub fn keys(&self) -> Vec<String> {
        let prefix = format!("{DEVICE}:");
        self.descriptors.keys().filter_map(|it| it.strip_prefix(&prefix)).map(Into::into).collect()
    }

    fn has_mount(&self) -> bool {
        self.descriptors.keys().any(|name| name.starts_with(DEVICE))
    }

    /// Returns whether the kernel has ended the mount's connection.
    fn has_mount_ended(&self) -> bool {
        self.descriptors.get(DEVICE).is_some_and(poll::has_hung_up)
    }
}
