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
#[derive(Debug, Clone, Copy)]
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

pub(crate) fn state_of(target: &Path) -> Result<TargetState, Status> {
    let (table, target) = (mount_table()?, resolve(target));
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

/// Returns the device numbers of the Larder mounts that are mounted anywhere but at their source.
pub(crate) fn devices_in_use() -> Result<Vec<u64>, Status> {
    let others = mount_table()?.into_iter().filter(|it| it.is_larder() && !is_key_mount(it));
    Ok(others.filter_map(|line| line.device_number()).collect())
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

/// Detaches the main mount at `mountpoint`, the key mounts and their volumes.
pub(crate) fn detach_everything(mountpoint: &Path) {
    let devices: Vec<_> = key_mounts(mountpoint).iter().map(MountLine::device_number).collect();
    let table = mount_table().unwrap_or_default();
    table.iter().rev().filter(|line| devices.contains(&line.device_number())).for_each(remove);
    larder_fuse::detach_mount(mountpoint);
}
