// SPDX-License-Identifier: Apache-2.0
//! Link and rename operations for the FUSE mount. These operate on a symbolic link itself, so its
//! target may be anything. All other operations follow links, and only to targets under the root.

use std::{
    ffi::OsString,
    os::{fd::OwnedFd, unix::ffi::OsStringExt},
};

use larder_core::{
    Error, Key, Ownership, Result,
    link::{EntryOperation, SymlinkEntry},
};
use rustix::{
    fs::{
        AtFlags, Dir, FileType, Gid, OFlags, RenameFlags, Uid, chownat, linkat, readlinkat,
        renameat, renameat_with, statat, symlinkat, unlinkat, utimensat,
    },
    io::Errno,
};

use super::{
    destination::{WriteDestination, split},
    directories::{DIRECTORY, create_explicit},
    native, ownership,
    resolve::OpenRoot,
    root::{Fingerprint, LocalRoot, check_fence, errno_to_error, is_valid_key},
    write::{sync_directory, times},
};

pub(super) fn call(
    root: &LocalRoot,
    key: &Key,
    call: &EntryOperation,
) -> Result<Vec<SymlinkEntry>> {
    let root_dir = root.open()?;
    let uri = root.uri(key.as_str());
    let done = match call {
        EntryOperation::ReadLink => root_dir
            .resolve(split(key.as_str()).0, OFlags::PATH | OFlags::DIRECTORY)
            .map(|parent| link_at(&parent, key).into_iter().collect()),
        EntryOperation::ListLinks => links_in(&root_dir, key),
        EntryOperation::StatDirectory => root_dir
            .resolve(key.as_str(), OFlags::PATH | OFlags::DIRECTORY)
            .and_then(|it| ownership::status(&it))
            .map(|status| vec![SymlinkEntry { key: key.clone(), target: OsString::new(), status }]),
        EntryOperation::SetOwnership(change) if split(key.as_str()).1.is_empty() => root_dir
            .resolve(key.as_str(), DIRECTORY)
            .and_then(|it| ownership::set(&it, *change).and_then(|()| sync_directory(it)))
            .map(|()| Vec::new()),
        EntryOperation::SetXattrs(xattrs) => root_dir
            .resolve(key.as_str(), DIRECTORY)
            .and_then(|it| ownership::set_xattrs(&it, xattrs).and_then(|()| sync_directory(it)))
            .map(|()| Vec::new()),
        EntryOperation::SetTime(_)
        | EntryOperation::SetOwnership(_)
        | EntryOperation::RemoveLink => {
            change(&root_dir, &WriteDestination::resolve_existing(&root_dir, key)?, key, call)
        }
        _ => change(&root_dir, &WriteDestination::resolve_no_follow(&root_dir, key)?, key, call),
    };
    done.map_err(|errno| match errno {
        Errno::NOTEMPTY => Error::not_empty(format!("{uri} is not empty")),
        // The operation crosses file systems, or the file system does not support links.
        Errno::XDEV | Errno::INVAL | Errno::OPNOTSUPP => {
            Error::unsupported(format!("the file system of {uri} does not support this operation"))
        }
        errno => errno_to_error(errno, &uri),
    })
}

fn change(
    root_dir: &OpenRoot<'_>,
    destination: &WriteDestination,
    key: &Key,
    call: &EntryOperation,
) -> Result<Vec<SymlinkEntry>, Errno> {
    let WriteDestination { directory, name, .. } = destination;
    check_fence()?;
    match call {
        EntryOperation::CreateLink(target) => symlinkat(target, directory, name)?,
        EntryOperation::SetTime(time) => {
            utimensat(directory, name, &times(*time), AtFlags::SYMLINK_NOFOLLOW)?
        }
        EntryOperation::SetOwnership(Ownership { uid, gid, .. }) if destination.is_link() => {
            let uid = uid.map(Uid::from_raw);
            let gid = gid.map(Gid::from_raw);
            // Archivers accept this error for a link.
            chownat(directory, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)
                .map_err(|it| if it == Errno::PERM { Errno::OPNOTSUPP } else { it })?
        }
        EntryOperation::RemoveLink if destination.is_link() => {
            unlinkat(directory, name, AtFlags::empty())?
        }
        EntryOperation::SetDirectory(attributes) if !destination.is_link() => {
            native::apply(create_explicit(root_dir, key.as_str())?, attributes)?
        }
        EntryOperation::HardLink(from) => {
            let (parent, from) = open_parent(root_dir, from)?;
            linkat(parent, from, directory, name, AtFlags::empty())?;
        }
        EntryOperation::Rename { from, replaces } => {
            let (parent, from) = open_parent(root_dir, from)?;
            check_fence()?;
            match replaces {
                true => renameat(&parent, from, directory, name)?,
                false => renameat_with(&parent, from, directory, name, RenameFlags::NOREPLACE)?,
            }
            sync_directory(parent)?;
        }
        _ => return Err(Errno::NOENT),
    }
    sync_directory(directory)?;
    Ok(link_at(directory, key).into_iter().collect())
}

/// Opens the parent directory of `key`, and returns it with the file name.
fn open_parent<'a>(root_dir: &OpenRoot<'_>, key: &'a Key) -> Result<(OwnedFd, &'a str), Errno> {
    let (parent, name) =
        split(Some(key.as_str()).filter(|key| is_valid_key(key)).ok_or(Errno::NOENT)?);
    Ok((root_dir.resolve(parent, DIRECTORY)?, name))
}

fn links_in(root_dir: &OpenRoot<'_>, directory: &Key) -> Result<Vec<SymlinkEntry>, Errno> {
    let open = root_dir.resolve(directory.as_str(), DIRECTORY)?;
    let mut links = Vec::new();
    for entry in Dir::read_from(&open)? {
        let entry = entry?;
        if matches!(entry.file_type(), FileType::Symlink | FileType::Unknown)
            && let Ok(name) = entry.file_name().to_str()
            && let Ok(key) = Key::new(&format!("{directory}{name}"))
        {
            links.extend(link_at(&open, &key));
        }
    }
    Ok(links)
}

fn link_at(directory: &OwnedFd, key: &Key) -> Option<SymlinkEntry> {
    let name = split(key.as_str()).1;
    let target = OsString::from_vec(readlinkat(directory, name, Vec::new()).ok()?.into_bytes());
    let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    let mut status = Fingerprint::from_stat(&stat).listing_status();
    ownership::of_link(directory, &stat).apply_to(status.attributes.as_mut()?);
    Some(SymlinkEntry { key: key.clone(), target, status })
}
