// SPDX-License-Identifier: Apache-2.0
//! The attributes that a file system keeps itself: owner, ACLs, extended attributes, and the mode
//! of a directory. A stat omits them; copies fetch and apply them.
//!
//! What Larder may not set is skipped, and the caller finds that by looking again. Permissions are
//! then narrowed, so that the copy has no readers that its source lacks.

use std::os::fd::AsFd;

use base64::{Engine, prelude::BASE64_STANDARD};
use larder_core::{Attribute, Attributes, Key, attribute::field};
use rustix::{
    fs::{
        FileType, Gid, Mode, Uid, XattrFlags, fchmod, fchown, fgetxattr, flistxattr, fsetxattr,
        fstat,
    },
    io::{Errno, Result},
};

use super::{
    directories::DIRECTORY,
    inherit::ATTRIBUTE_MAX,
    root::{LocalRoot, errno_to_error, is_valid_key},
};

/// The setuid and setgid bits.
const SET_ID: u32 = 0o6000;
const CAPABILITIES: &str = "security.capability";
const POSIX_ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];
/// The prefix of Larder's own extended attributes.
const OWN: &str = "user.larder";

/// Returns the attributes of the file `key`, or of the directory if `key` names one.
pub(super) fn of_key(root: &LocalRoot, key: &Key) -> larder_core::Result<Attributes> {
    let failed = |errno| errno_to_error(errno, &root.uri(key.as_str()));
    let path = key.as_str().strip_suffix('/').or(key.is_root().then_some(""));
    let file = match path {
        Some(path) if !path.is_empty() && !is_valid_key(path) => return Err(failed(Errno::NOENT)),
        Some(path) => root.open()?.resolve(path, DIRECTORY).map_err(failed)?,
        None => root.open_file(key)?.file,
    };
    read(file).map_err(failed)
}

/// Returns the attributes of an open file or directory.
pub(super) fn read(file: impl AsFd) -> Result<Attributes> {
    let stat = fstat(&file)?;
    let mut fields = vec![(field::OWNER.to_owned(), format!("{}:{}", stat.st_uid, stat.st_gid))];
    let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    if is_directory {
        fields.push((field::DIRECTORY_MODE.to_owned(), format!("{:04o}", stat.st_mode & 0o7777)));
    }
    let mut is_privileged = !is_directory && stat.st_mode & SET_ID != 0;
    let mut value = Vec::new();
    for name in names(&file)? {
        is_privileged |= name == CAPABILITIES;
        let prefix = match name.split('.').next() {
            Some("system") => field::ACL,
            Some("user" | "trusted") if !name.starts_with(OWN) => field::XATTR,
            // This attribute holds the owners that the FUSE mount shows.
            _ if is_directory && name == OWN => field::XATTR,
            // The system labels each new file itself.
            _ => continue,
        };
        value.resize(ATTRIBUTE_MAX, 0);
        match fgetxattr(&file, &name, &mut value[..]) {
            Ok(length) => {
                fields.push((format!("{prefix}{name}"), BASE64_STANDARD.encode(&value[..length])));
            }
            Err(Errno::NODATA | Errno::OPNOTSUPP) => {}
            Err(errno) => return Err(errno),
        }
    }
    fields.extend(is_privileged.then(|| (field::PRIVILEGES.to_owned(), "yes".to_owned())));
    Ok(Attributes { passed_on: fields, ..Attributes::default() })
}

/// Gives an open file or directory the native attributes in `attributes`, if there are any. A file
/// keeps its mode, unless that has to be narrowed.
pub(super) fn apply(file: impl AsFd, attributes: &Attributes) -> Result<()> {
    let Some((owner, group)) = attributes.field(field::OWNER).and_then(parse_owner) else {
        return Ok(());
    };
    let stat = fstat(&file)?;
    let before = stat.st_mode & 0o7777;
    let mut mode = attributes.directory_mode().map_or(before, u32::from);
    let set = |(name, value): (&str, &str)| {
        let name = name.split_once(':').map_or(name, |(_, name)| name);
        let value = BASE64_STANDARD.decode(value).map_err(|_| Errno::INVAL)?;
        fsetxattr(&file, name, &value, XattrFlags::empty())
    };
    // A snapshot's manifest is input too, so the names are checked again.
    let is_allowed = |(name, _): &(&str, &str)| !name.contains(":security.");
    if attributes.has(Attribute::ExtendedAttributes) {
        // Setting one needs write permission.
        let _ = fchmod(&file, Mode::from_raw_mode(before | 0o200));
        for attribute in attributes.fields(Attribute::ExtendedAttributes).filter(is_allowed) {
            let _ = set(attribute);
        }
    }
    // An ACL that the file has only inherited would admit users whom its source does not.
    for name in POSIX_ACLS {
        if attributes.field(&format!("{}{name}", field::ACL)).is_none() {
            let _ = rustix::fs::fremovexattr(&file, name);
        }
    }
    let acls = attributes.fields(Attribute::Acl).filter(|(name, _)| name.starts_with(field::ACL));
    mode = match acls.filter(is_allowed).map(set).filter(Result::is_err).count() {
        0 => super::acl::real_mode(&file, mode as u16)?.into(),
        _ => mode & !0o077,
    };
    let owner = Uid::from_raw(owner);
    let group = Gid::from_raw(group);
    if (stat.st_uid, stat.st_gid) != (owner.as_raw(), group.as_raw())
        && fchown(&file, Some(owner), Some(group)).is_err()
        && stat.st_gid != group.as_raw()
        && fchown(&file, None, Some(group)).is_err()
    {
        // The file stays in another group, which gets no more than everybody.
        mode &= !0o070 | (mode & 0o007) << 3;
    }
    if fstat(&file)?.st_mode & 0o7777 == mode {
        return Ok(());
    }
    match fchmod(&file, Mode::from_raw_mode(mode)) {
        // The file system has no modes, or the directory belongs to another user.
        Err(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        changed => changed,
    }
}

/// Returns the names of a file's extended attributes, except those that are not UTF-8.
fn names(file: impl AsFd) -> Result<Vec<String>> {
    // Most lists are short. The largest buffer would leave half a MiB with each thread of a job.
    let mut names = vec![0; 512];
    let mut listed = flistxattr(&file, &mut names[..]);
    if listed == Err(Errno::RANGE) {
        names.resize(ATTRIBUTE_MAX, 0);
        listed = flistxattr(&file, &mut names[..]);
    }
    let length = match listed {
        // The file system has none. An rclone mount returns EIO for what it does not implement.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::ACCESS | Errno::PERM | Errno::IO) => 0,
        length => length?,
    };
    let names = names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(names.filter_map(|name| String::from_utf8(name.to_vec()).ok()).collect())
}

fn parse_owner(text: &str) -> Option<(u32, u32)> {
    // The largest id means "unchanged" to the kernel.
    let id = |text: &str| text.parse().ok().filter(|id| *id != u32::MAX);
    let (owner, group) = text.split_once(':')?;
    id(owner).zip(id(group))
}
