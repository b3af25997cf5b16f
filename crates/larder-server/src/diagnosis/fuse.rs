// SPDX-License-Identifier: Apache-2.0
//! Checks FUSE and the mount point. An existing mount is never accessed, because it could hang.

use std::{
    fs,
    path::{Path, PathBuf},
};

use larder_control::{Check, Verdict};
use larder_core::Owners;
use larder_fuse::{MountLoss, MountWatch, is_placeholder};

use crate::{config::Config, machine::mounted_at};

/// Checks whether FUSE is available on this machine.
pub fn availability(config: &Config) -> Check {
    let subject = "fuse";
    let wanted = config.fuse.mountpoint.is_some();
    let verdict = if wanted { Verdict::Fail } else { Verdict::Warn };
    if !Path::new("/dev/fuse").exists() {
        let message = "/dev/fuse does not exist; load the module (modprobe fuse) or pass the \
                     device to the container";
        return Check::new(verdict, subject, message);
    }
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&paths).any(|path| path.join("fusermount3").exists());
    if !found && !rustix::process::geteuid().is_root() {
        let message = "fusermount3 is missing; install the fuse3 package";
        return Check::new(verdict, subject, message);
    }
    let owners = match config.fuse.owners {
        _ if !config.fuse.allow_other => "",
        Some(Owners::Larder) => "; the owners that s3fs or rclone wrote need fuse.owners = \"all\"",
        Some(Owners::All) | None => "",
        Some(Owners::Off) => "; chown is ignored, because fuse.owners is \"off\"",
    };
    Check::new(Verdict::Ok, subject, format!("/dev/fuse is available{owners}"))
}

/// Warns if this process can't see enough of the programs that write on its mount.
pub fn process_access(config: &Config) -> Option<Check> {
    let point = canonicalize_parent(config.fuse.mountpoint.as_deref()?);
    let warning = larder_fuse::process_access_warning(&point, config.fuse.allow_other)?;
    Some(Check::new(Verdict::Warn, "fuse", warning))
}

/// Checks that programs still reach the mount of this process.
pub(crate) fn served_mount(mount: &MountWatch) -> Check {
    let shown = mount.mountpoint().display();
    let message = match mount.loss() {
        None => {
            return Check::new(Verdict::Ok, "fuse", format!("{shown} is served by this larder"));
        }
        Some(MountLoss::Unmounted) if mount.is_connected() => format!(
            "{shown} was unmounted, but is still in use; run `larder restart` when it has no open \
             files or bind mounts left, because those would fail"
        ),
        Some(MountLoss::Unmounted) => format!("{shown} was unmounted; run `larder restart`"),
        Some(MountLoss::Aborted) => {
            format!("the FUSE connection of {shown} was aborted; run `larder restart`")
        }
        Some(MountLoss::Covered(by)) => {
            format!("{shown} is hidden by another mount; run `umount {}`", by.display())
        }
    };
    Check::new(Verdict::Fail, "fuse", message)
}

/// Reports the files that were written to `point` while nothing was mounted.
pub fn strays(point: &Path) -> Vec<Check> {
    let describe = |directory: PathBuf| {
        let message = format!(
            "{} holds files that were written while Larder was not mounted, and are in no store; \
             copy them to the mount, and remove that directory",
            directory.display()
        );
        Check::new(Verdict::Fail, "writes", message)
    };
    larder_fuse::stray_directories(point).into_iter().map(describe).collect()
}

/// Checks that a server could mount on `point`.
pub fn free_mountpoint(point: &Path) -> Check {
    let subject = "fuse";
    let absolute = canonicalize_parent(point);
    let shown = absolute.display();
    let message = if let Some(kind) = mounted_at(&absolute) {
        format!("{shown} is already a mount point ({kind}); unmount it or choose another directory")
    } else {
        match fs::read_dir(&absolute)
            .map(|mut entries| entries.any(|it| !it.is_ok_and(|it| is_placeholder(&it))))
        {
            Ok(false) => {
                let finding = format!("{shown} is an empty directory");
                return Check::new(Verdict::Ok, subject, finding);
            }
            Ok(true) => format!("{shown} is not empty; choose an empty directory"),
            Err(error) => format!("cannot mount on {shown} ({error}); create the directory"),
        }
    };
    Check::new(Verdict::Fail, subject, message)
}

/// Returns the absolute path with symbolic links resolved, except in the last component, which
/// could be a hung mount.
pub fn canonicalize_parent(point: &Path) -> PathBuf {
    let absolute = std::path::absolute(point).unwrap_or_else(|_| point.to_owned());
    let beside = absolute.parent().and_then(|parent| parent.canonicalize().ok());
    match (beside, absolute.file_name()) {
        (Some(beside), Some(name)) => beside.join(name),
        _ => absolute,
    }
}
