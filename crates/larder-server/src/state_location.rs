// SPDX-License-Identifier: Apache-2.0
//! The default state directory of this machine, in a home that other machines may share.
//!
//! The usual directory belongs to the first machine that starts a server in it, and each other
//! machine gets `DIRECTORY-HOSTNAME`. The owner is recorded in a file beside the directory, so that
//! a backup of the directory can be restored anywhere.

use std::{
    env, fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use larder_core::{Error, Result};

use crate::{
    machine::{DiskInfo, is_alive},
    output,
    state::{create_private, lock_holder},
};

/// A directory of which each machine needs its own.
#[derive(Debug)]
pub struct MachineDirectory {
    usual: PathBuf,
}

/// What tells machines apart. Neither part is enough: clones of an image share an ID, a diskless
/// machine gets a new one at each boot, and a container gets a new name at each start.
#[derive(Debug)]
struct Machine {
    name: String,
    /// Empty if the machine has no ID.
    id: String,
}

impl MachineDirectory {
    /// Returns the directory `name` in the user's XDG state directory.
    pub fn in_home(name: &str) -> Result<Self> {
        let parent = base_directory("XDG_STATE_HOME", ".local/state").ok_or_else(|| {
            Error::invalid(
                "no home directory found for the default state directory; specify one with --state",
            )
        })?;
        Ok(Self { usual: parent.join(name) })
    }

    /// Returns the directory that this machine uses.
    pub fn find(&self) -> PathBuf {
        let own = self.own();
        if own.exists() { own } else { self.usual.clone() }
    }

    /// Like [`Self::find`], but first gives this machine a directory if it has none.
    pub fn claim(&self) -> Result<PathBuf> {
        let own = self.own();
        if !own.exists()
            && let Some(owner) = self.other_owner()
        {
            create_private(&own)?;
            let usual = self.usual.display();
            output::message(&format!(
                "larder: note: {usual} belongs to {owner}, so this machine uses {}",
                own.display()
            ));
        }
        Ok(self.find())
    }

    fn own(&self) -> PathBuf {
        self.with_suffix(&format!("-{}", host_name()))
    }

    /// Returns the machine that owns the usual directory, unless it is or now becomes this one's.
    fn other_owner(&self) -> Option<String> {
        if self.is_redirected() {
            return None;
        }
        let record = self.with_suffix(".machine");
        let this = Machine::this();
        if record.symlink_metadata().is_err() {
            // Releases up to 0.4.0 record no owner.
            if lock_holder(&self.usual).is_some_and(|pid| !is_alive(pid)) {
                return Some("another machine".to_owned());
            }
            // This fails if another machine was faster, or if the directory is unusable anyway.
            let _ = record.parent().map(create_private);
            let _ = this.record(&record);
        }
        let owner = Machine::read(&record)?;
        let is_local = || DiskInfo::inspect(&self.usual).is_ok_and(|it| !it.is_remote());
        let is_this = owner.name == this.name || (owner.id == this.id && is_local());
        (!is_this).then(|| format!("the machine {}", owner.name))
    }

    /// Returns whether the user has linked or mounted another disk at the usual directory.
    fn is_redirected(&self) -> bool {
        let Ok(found) = self.usual.symlink_metadata() else { return false };
        let parent = self.usual.parent().and_then(|it| it.metadata().ok());
        found.is_symlink() || parent.is_some_and(|it| it.dev() != found.dev())
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.usual.clone().into_os_string();
        path.push(suffix);
        path.into()
    }
}

impl Machine {
    fn this() -> Self {
        let id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
        Self { name: host_name(), id: id.trim().to_owned() }
    }

    /// Creates `file` unless it exists. A link is atomic on NFS too, and shows the whole content.
    fn record(&self, file: &Path) -> io::Result<()> {
        let temporary = file.with_added_extension(format!("{}-{}", self.name, std::process::id()));
        let written = fs::write(&temporary, format!("{}\n{}\n", self.name, self.id));
        let linked = written.and_then(|()| fs::hard_link(&temporary, file));
        fs::remove_file(temporary).and(linked)
    }

    fn read(file: &Path) -> Option<Self> {
        let text = fs::read_to_string(file).ok()?;
        let mut lines = text.lines().map(str::to_owned);
        Some(Self { name: lines.next()?, id: lines.next()? })
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().replace('/', "_")
}

/// Returns an XDG base directory. Relative values are ignored, as the specification requires.
pub(crate) fn base_directory(variable: &str, below_home: &str) -> Option<PathBuf> {
    let named = env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    named.or_else(|| Some(env::home_dir()?.join(below_home)))
}
