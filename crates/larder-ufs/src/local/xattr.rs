// SPDX-License-Identifier: Apache-2.0
//! Stores object attributes (content type, encodings, user metadata) with a local file.
//!
//! All attributes are stored as JSON in a single extended attribute, so a stat costs one extra
//! system call. The extended attribute is omitted if the file has only a mode and an mtime, or if
//! the file system does not support it.
//!
//! Another program may rewrite the file in place and leave outdated attributes behind. To detect
//! this, the JSON records the file's mtime and length. If those no longer match the file, only the
//! content type, the owners and the FUSE mount's extended attributes are trusted.

use std::{collections::BTreeMap, os::fd::AsFd};

use larder_core::{Attributes, FileStatus, Owners, Ownership, PosixMetadata, Xattrs};
use rustix::{
    fs::{FileType, Mode, Stat, XattrFlags, fchmod, fgetxattr, fremovexattr, fsetxattr, fstat},
    io::{Errno, Result},
};
use serde::{Deserialize, Serialize};

use super::{
    acl::granted_permissions,
    fingerprint::{Fingerprint, has_full_stat},
    inherit::displayed_mode,
};

pub(super) const NAME: &[u8] = b"user.larder";
/// Maximum size of the attribute. S3 allows 8 KiB of headers; ext4 has one block for all attributes
/// of a file.
const LENGTH_MAX: usize = 8 << 10;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredAttributes {
    of: String,
    headers: BTreeMap<String, String>,
    user: Vec<(String, String)>,
    /// The real permissions of a directory when its mode was recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    permissions: Option<u16>,
}

/// Returns the metadata of an open file, including attributes. The mode is included only if it
/// differs from the default.
pub(super) fn status(file: impl AsFd, fingerprint: &Fingerprint) -> FileStatus {
    let mut attributes = read(&file, fingerprint);
    let has_mode = attributes.user_value("mode").is_some();
    let permissions = Some(granted_permissions(file, fingerprint.permissions))
        .filter(|it| has_mode || displayed_mode((*it).into()) != u32::from(*it));
    PosixMetadata { permissions, modified: None }.apply_to(&mut attributes);
    fingerprint.foreign_owners().report_as_native(&mut attributes);
    FileStatus { attributes: Some(Box::new(attributes)), ..fingerprint.listing_status() }
}

pub(super) fn read(file: impl AsFd, fingerprint: &Fingerprint) -> Attributes {
    let mut value = [0; LENGTH_MAX];
    let mut attributes = Attributes::default();
    let Ok(length) = fgetxattr(file, NAME, &mut value[..]) else { return attributes };
    let mut stored: StoredAttributes = serde_json::from_slice(&value[..length]).unwrap_or_default();
    for (name, header) in attributes.headers_mut() {
        *header = stored.headers.remove(name);
    }
    attributes.user = stored.user;
    if stored.of != fingerprint.content_stamp() {
        let owners = Ownership::of(&attributes, Owners::Larder);
        let xattrs = Xattrs::of(&attributes);
        attributes = Attributes { content_type: attributes.content_type, ..Attributes::default() };
        owners.apply_to(&mut attributes);
        xattrs.apply_to(&mut attributes);
    }
    // A right that the real directory has lost since is lost on the mount too.
    let revoked = stored.permissions.map_or(0, |it| u32::from(it & !fingerprint.permissions));
    if revoked != 0 {
        let mode = Ownership::of(&attributes, Owners::Larder).mode.map(|it| it & !revoked);
        Ownership { mode, ..Ownership::default() }.apply_to(&mut attributes);
    }
    attributes
}

/// Stores `attributes` on a new file, whose content and mtime must already be final.
pub(super) fn write(file: impl AsFd, attributes: &Attributes) -> Result<()> {
    let stat = fstat(&file)?;
    let Some(value) = encode(&stat, attributes)? else { return Ok(()) };
    unless_unsupported(fsetxattr(file, NAME, &value, XattrFlags::empty()), &stat)
}

/// Replaces the attributes of an existing file.
pub(super) fn replace(file: impl AsFd, attributes: &Attributes) -> Result<()> {
    // That needs write permission, which the file's owner can take for a moment.
    let mode = Mode::from_raw_mode(fstat(&file)?.st_mode);
    let is_widened = !mode.contains(Mode::WUSR) && fchmod(&file, mode | Mode::WUSR).is_ok();
    update(&file, attributes).and(if is_widened { fchmod(&file, mode) } else { Ok(()) })
}

/// Like [`replace`], with the permissions as they are. After an error, the old attributes remain.
pub(super) fn update(file: impl AsFd, attributes: &Attributes) -> Result<()> {
    let stat = fstat(&file)?;
    let value = encode(&stat, attributes)?;
    let updated = match &value {
        Some(value) => fsetxattr(&file, NAME, value, XattrFlags::empty()),
        None => fremovexattr(&file, NAME),
    };
    let recorded = || Xattrs::of(&read(&file, &Fingerprint::from_stat(&stat)));
    match updated {
        // A program waits for the result of such a change.
        Err(Errno::PERM | Errno::ACCESS) if recorded() != Xattrs::of(attributes) => updated,
        // Most files have no attribute to remove.
        Err(_) if value.is_none() => Ok(()),
        _ => unless_unsupported(updated, &stat),
    }
}

/// Returns the value of the attribute for the file with `stat`, unless the file needs none.
fn encode(stat: &Stat, attributes: &Attributes) -> Result<Option<Vec<u8>>> {
    let mut attributes = attributes.clone();
    let headers = attributes.headers_mut().into_iter();
    let headers: BTreeMap<_, _> =
        headers.filter_map(|(name, value)| Some((name.to_owned(), value.take()?))).collect();
    // The file has the permissions itself, but never the upper bits.
    let has_upper_bits = Ownership::of(&attributes, Owners::Larder).mode.is_some();
    let mut user = attributes.user;
    user.retain(|(name, _)| has_upper_bits || name != "mode");
    if headers.is_empty() && user.iter().all(|(name, _)| name == "mtime") {
        return Ok(None);
    }
    let fingerprint = Fingerprint::from_stat(stat);
    let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    let permissions = is_directory.then_some(fingerprint.permissions);
    let stored = StoredAttributes { of: fingerprint.content_stamp(), headers, user, permissions };
    let value = serde_json::to_vec(&stored).expect("plain values");
    if value.len() > LENGTH_MAX { Err(Errno::TOOBIG) } else { Ok(Some(value)) }
}

/// Ignores the errors which say that the file with `stat` can't have the attribute.
fn unless_unsupported(written: Result<()>, stat: &Stat) -> Result<()> {
    match written {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::ACCESS) => Ok(()),
        // Treat EIO as "unsupported" here, because an rclone mount returns it for calls that it
        // does not implement.
        Err(Errno::IO) if !has_full_stat(stat.st_dev) => Ok(()),
        written => written,
    }
}
