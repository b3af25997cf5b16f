// SPDX-License-Identifier: Apache-2.0
//! Configuration of the FUSE front end.

use std::{num::NonZeroU16, path::PathBuf, sync::Arc};

use larder_coordination::LockService;
use larder_core::{MachineSize, MountName, Owners};
use larder_vfs::WriteBackPolicy;
use serde::{Deserialize, Serialize};

use crate::Passthrough;

/// Settings of the FUSE front end.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Number of threads that receive kernel requests and serve cached data. They never wait for a
    /// store, so the default is one for each core: at least 2, and at most 8 to 64 by the memory.
    pub threads: NonZeroU16,
    /// Seconds after which a file system call that is waiting for a store fails with EIO.
    pub operation_timeout_s: NonZeroU16,
    /// Lets users other than the one running Larder access the mount. Unless Larder runs as root,
    /// this requires `user_allow_other` in /etc/fuse.conf.
    pub allow_other: bool,
    /// Whether the kernel may directly read files that are completely cached on this machine.
    pub passthrough: Passthrough,
    /// Which owners and upper mode bits are shown. See [`Self::shown_owners`] for the default.
    pub owners: Option<Owners>,
    /// The mount that holds the trash. Defaults to the writable mount, if there is exactly one.
    pub trash: Option<String>,
    /// How the file system appears on this machine.
    #[serde(skip)]
    pub view: View,
    /// The directory where written files are staged until they are uploaded. If unset, no mount is
    /// writable.
    #[serde(skip)]
    pub staging: Option<PathBuf>,
    /// The percentage of the staging disk that large files leave free.
    #[serde(skip)]
    pub keep_free_percent: u32,
    /// Whether a new mount is read-only until a mount becomes writable.
    #[serde(skip)]
    pub starts_read_only: bool,
    /// The access key whose rights apply to every program on the mount, whatever its user.
    #[serde(skip)]
    pub key: Option<Arc<str>>,
    /// Whether the mount can be bound with an id mapping. The kernel allows that only if it checks
    /// the mode bits itself, and then hides the caller's id.
    #[serde(skip)]
    pub is_id_mappable: bool,
    /// Shares locks with the other nodes, if this one is part of a cluster.
    #[serde(skip)]
    pub locks: Arc<LockService>,
    /// Selects the files whose close does not wait for the store.
    #[serde(skip)]
    pub write_back: Option<Arc<dyn WriteBackPolicy>>,
    /// Without it, a kernel before Linux 6.18 caches no writable name, and keeps all inodes.
    #[serde(skip)]
    pub name_helper: Option<NameHelperCommand>,
}

impl Settings {
    /// Returns which owners apply. Those that other tools have stored keep other users out, but
    /// could only lock out the single user of a private mount.
    pub fn shown_owners(&self) -> Owners {
        self.owners.unwrap_or(if self.allow_other { Owners::All } else { Owners::Larder })
    }
}

/// The subcommand of this program that passes its argument and its input to [`crate::drop_names`].
#[derive(Debug, Clone, Copy)]
pub struct NameHelperCommand(pub &'static str);

/// The options that mount(8) has for any file system, and that are fixed while it is mounted.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The mount whose files are at the mount point. Without one, each mount is a directory there.
    pub root: Option<MountName>,
    /// The name that `df` shows. `mount -a` compares it with the first field in fstab.
    pub source: Option<String>,
    /// The owner of files that record none.
    pub uid: Option<u32>,
    /// The group of files that record none.
    pub gid: Option<u32>,
    /// Whether the kernel refuses to run programs from the file system.
    pub is_noexec: bool,
}

impl View {
    pub(crate) fn source(&self) -> &str {
        self.source.as_deref().unwrap_or(crate::mountpoint::SUBTYPE)
    }
}

impl Default for Settings {
    fn default() -> Self {
        let machine = MachineSize::current();
        let cores = machine.threads.clamp(2, machine.scale(8));
        let threads = u16::try_from(cores).ok().and_then(NonZeroU16::new);
        Self {
            threads: threads.expect("between 2 and 64"),
            operation_timeout_s: const { NonZeroU16::new(60).expect("60 is not zero") },
            allow_other: false,
            passthrough: Passthrough::Auto,
            owners: None,
            trash: None,
            view: View::default(),
            staging: None,
            keep_free_percent: 0,
            starts_read_only: false,
            key: None,
            is_id_mappable: false,
            locks: Arc::default(),
            write_back: None,
            name_helper: None,
        }
    }
}
