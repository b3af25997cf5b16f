// SPDX-License-Identifier: Apache-2.0
//! A staging disk that can be filled: a small tmpfs in this process's own mount namespace.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use rustix::{
    mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount},
    process::{getegid, geteuid},
    thread::{UnshareFlags, unshare_unsafe},
};

static HAS_NAMESPACE: AtomicBool = AtomicBool::new(false);

/// Call this before any other thread is started.
pub(crate) fn enter_mount_namespace() -> io::Result<()> {
    let user = geteuid();
    let group = getegid();
    let mut flags = UnshareFlags::NEWNS;
    flags.set(UnshareFlags::NEWUSER, !user.is_root());
    #[expect(unsafe_code, reason = "there is no safe wrapper for unshare")]
    // SAFETY: only `UnshareFlags::FILES` could invalidate a descriptor.
    unsafe { unshare_unsafe(flags) }?;
    if !user.is_root() {
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{0} {0} 1", user.as_raw()))?;
        fs::write("/proc/self/gid_map", format!("{0} {0} 1", group.as_raw()))?;
    }
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    HAS_NAMESPACE.store(true, Relaxed);
    Ok(())
}

pub(crate) struct Disk {
    pub(crate) path: PathBuf,
    is_mounted: bool,
}

impl Disk {
    pub(crate) fn new(parent: &Path) -> Self {
        let path = parent.join("disk");
        fs::create_dir(&path).expect("the directory is new");
        let is_mounted = HAS_NAMESPACE.load(Relaxed);
        if is_mounted {
            mount("tmpfs", &path, "tmpfs", MountFlags::empty(), c"size=6m").expect("it may mount");
        }
        Self { path, is_mounted }
    }

    pub(crate) fn fill(&self) {
        let mut ballast = File::create(self.path.join("ballast")).expect("a tmpfs has inodes");
        while self.is_mounted && ballast.write_all(&[0; 1 << 16]).is_ok() {}
    }

    pub(crate) fn free(&self) {
        _ = fs::remove_file(self.path.join("ballast"));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        _ = unmount(&self.path, UnmountFlags::DETACH);
    }
}
