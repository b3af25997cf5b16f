// SPDX-License-Identifier: Apache-2.0
//! What the kernel's mount table says about key mounts and the volumes that are bound from them.
//! Nothing here accesses a mount.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use larder_fuse::{MountLine, mount_table};
use rustix::mount::{UnmountFlags, unmount};

use crate::status::{Code, Status};

/// The end of the name of the directory that holds the key mounts.
const SUFFIX: &str = "-volumes";

/// What is mounted on a volume's target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetState {
    Unmounted,
    Published {
        is_writable: bool,
    },
    /// A volume whose directory was removed, or was missing for a moment. Running containers may
    /// still use it, but no container can start with it.
    Deleted,
    /// A volume whose source is gone, because the server and the keeper ended together.
    Dead,
}

/// Returns the directory with the key mounts of the server whose main mount is at `mountpoint`. It
/// is a sibling, so that it propagates wherever the main mount does.
pub(crate) fn key_mounts_directory(mountpoint: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([mountpoint.file_name().unwrap_or_default(), SUFFIX.as_ref()]);
    mountpoint.with_file_name(name)
}

fn is_key_mount(line: &MountLine) -> bool {
    let directory = line.point.parent().and_then(Path::file_name).map(|it| it.as_encoded_bytes());
    line.is_larder()
        && directory.is_some_and(|it| it.starts_with(b".") && it.ends_with(SUFFIX.as_bytes()))
}

/// Returns `target` as the mount table spells it.
fn resolve(target: &Path) -> PathBuf {
    let parent = target.parent().and_then(|it| it.canonicalize().ok());
    parent.zip(target.file_name()).map_or_else(|| target.to_owned(), |(it, name)| it.join(name))
}

fn check_is_ours(line: &MountLine) -> Result<(), Status> {
    if line.is_larder() {
        return Ok(());
    }
    Err(Code::FailedPrecondition.because(format!(
        "another file system ({}) is mounted on {}; unmount it on the node",
        line.kind,
        line.point.display()
    )))
}

pub(crate) fn state_of(table: &[MountLine], target: &Path) -> Result<TargetState, Status> {
    let target = resolve(target);
    let Some(line) = table.iter().rfind(|line| line.point == target) else {
        return Ok(TargetState::Unmounted);
    };
    check_is_ours(line)?;
    let is_source = |it: &MountLine| is_key_mount(it) && it.device_number() == line.device_number();
    Ok(match table.iter().any(is_source) {
        true if line.is_deleted => TargetState::Deleted,
        true => TargetState::Published { is_writable: line.is_writable },
        false => TargetState::Dead,
    })
}

/// Returns the Larder path of the volume on `target`, if there is one.
pub(crate) fn bound_path(table: &[MountLine], target: &Path) -> Option<String> {
    let target = resolve(target);
    let line = table.iter().rfind(|line| line.point == target).filter(|it| it.is_larder())?;
    Some(format!("{}/", line.root.to_str()?))
}

/// Returns the device numbers of the Larder mounts that are mounted anywhere but at their source.
pub(crate) fn devices_in_use(table: &[MountLine]) -> Vec<u64> {
    let others = table.iter().filter(|it| it.is_larder() && !is_key_mount(it));
    others.filter_map(MountLine::device_number).collect()
}

/// Detaches the Larder mounts that are stacked on `target`.
pub(crate) fn detach_all_at(target: &Path) -> Result<(), Status> {
    let target = resolve(target);
    while let Some(line) = mount_table()?.iter().rfind(|line| line.point == target) {
        check_is_ours(line)?;
        unmount(&target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).map_err(|errno| {
            Code::Internal.because(format!("cannot unmount {}: {errno}", target.display()))
        })?;
    }
    Ok(())
}

/// Returns the key mounts of the server whose main mount is at `mountpoint`.
fn key_mounts(mountpoint: &Path) -> Vec<MountLine> {
    let directory = key_mounts_directory(mountpoint);
    let table = mount_table().unwrap_or_default().into_iter();
    table.filter(|it| it.is_larder() && it.point.parent() == Some(&directory)).collect()
}

/// Detaches a mount and removes its empty mount point.
fn remove(line: &MountLine) {
    match detach_all_at(&line.point) {
        Ok(()) => drop(fs::remove_dir(&line.point)),
        Err(Status { message, .. }) => {
            tracing::warn!(target: "larder::csi::mount_table", "{message}")
        }
    }
}

/// Detaches the key mounts of the server whose main mount is at `mountpoint`, except those at
/// `spared`.
pub fn detach_key_mounts(mountpoint: &Path, spared: &[PathBuf]) {
    key_mounts(mountpoint).iter().filter(|it| !spared.contains(&it.point)).for_each(remove);
}

/// Detaches the binds that the kubelet has made for the `subPath`s of the volume at `target`. It
/// makes them again when a container starts, but fails on a dead one.
pub(crate) fn detach_sub_paths(target: &Path) -> Result<(), Status> {
    // POD/volumes/PLUGIN/NAME/mount
    let target = resolve(target);
    let name = target.parent().and_then(Path::file_name);
    let pod = target.ancestors().nth(4);
    let Some((name, pod)) = name.zip(pod) else { return Ok(()) };
    let binds = pod.join("volume-subpaths").join(name);
    let table = mount_table()?;
    let mut lines = table.iter().filter(|it| it.is_larder() && it.point.starts_with(&binds));
    lines.try_for_each(|line| detach_all_at(&line.point))
}

#[cfg(test)]
mod tests {
    use larder_fuse::parse_mount_table;
    use rustix::fs::makedev;

    use super::*;

    /// A server with the keys `a` (device 0:51) and `idle`, and the volumes of several pods.
    const TABLE: &str = "\
        1 1 8:1 / / rw - ext4 /dev/sda rw\n\
        2 1 0:50 / /node/mnt rw - fuse.larder larder rw\n\
        3 1 0:51 / /node/.mnt-volumes/key-a rw - fuse.larder larder rw\n\
        4 1 0:52 / /node/.mnt-volumes/key-idle rw - fuse.larder larder rw\n\
        5 1 0:51 /lake /pods/writable rw - fuse.larder larder rw\n\
        6 1 0:51 /lake /pods/read\\040only ro - fuse.larder larder rw\n\
        7 1 0:51 /lake/x//deleted /pods/deleted rw - fuse.larder larder rw\n\
        8 1 0:40 /lake /pods/dead rw - fuse.larder larder rw\n\
        9 1 0:50 /lake /pods/of-main-mount rw - fuse.larder larder rw\n\
        10 1 0:40 /lake /pods/stacked ro - fuse.larder larder rw\n\
        11 10 0:51 /lake /pods/stacked rw - fuse.larder larder rw\n\
        12 1 0:51 /lake /pods/covered rw - fuse.larder larder rw\n\
        13 12 0:60 / /pods/covered rw - tmpfs tmpfs rw\n\
        14 1 0:40 / /node/.mnt-volumes/key-foreign rw - tmpfs tmpfs rw\n";

    fn state(target: &str) -> Result<TargetState, Status> {
        state_of(&parse_mount_table(TABLE.as_bytes()), Path::new(target))
    }

    #[test]
    fn the_topmost_mount_and_its_source_decide_a_targets_state() {
        for (target, expected) in [
            ("/pods/none", TargetState::Unmounted),
            ("/pods/writable", TargetState::Published { is_writable: true }),
            ("/pods/read only", TargetState::Published { is_writable: false }),
            ("/pods/stacked", TargetState::Published { is_writable: true }),
            ("/pods/deleted", TargetState::Deleted),
            ("/pods/dead", TargetState::Dead),
            ("/pods/of-main-mount", TargetState::Dead),
        ] {
            assert_eq!(state(target).unwrap(), expected, "{target}");
        }
    }

    #[test]
    fn another_file_system_on_the_target_is_refused() {
        let Status { code, message } = state("/pods/covered").unwrap_err();
        assert_eq!(code, Code::FailedPrecondition);
        assert!(message.contains("(tmpfs)"), "{message}");
    }

    #[test]
    fn a_target_is_found_through_a_symlink_in_its_parent() {
        let directory = tempfile::tempdir().unwrap();
        let real = directory.path().canonicalize().unwrap();
        std::os::unix::fs::symlink(&real, real.join("link")).unwrap();
        let table = TABLE.replace("/pods", real.to_str().unwrap());
        let state = state_of(&parse_mount_table(table.as_bytes()), &real.join("link/dead"));
        assert_eq!(state.unwrap(), TargetState::Dead);
    }

    #[test]
    fn a_key_mount_is_in_use_only_if_it_is_bound_elsewhere() {
        let devices = devices_in_use(&parse_mount_table(TABLE.as_bytes()));
        let is_used = |minor| devices.contains(&makedev(0, minor));
        assert_eq!([51, 52, 60].map(is_used), [true, false, false]);
    }
}
