// SPDX-License-Identifier: Apache-2.0
//! Compares the attributes of two files or objects, as their stores report them.
//!
//! A local file has its own mode and mtime. An object stores them only as user metadata; its
//! `Last-Modified` cannot be set, so it is never compared.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use larder_core::{
    Attribute, Attributes, FileStatus, PosixMetadata,
    attribute::{Distance, Route, StoreFamily},
    identity,
};

use crate::{Fingerprint, adapter::rest::encode_path};

/// The default content types that stores assign when the writer specifies none.
const GENERIC_TYPES: [&str; 2] = ["application/octet-stream", "binary/octet-stream"];
/// The coarsest timestamp resolution of common archive formats and file systems.
const DATE_RESOLUTION: Duration = Duration::from_secs(2);

/// Returns whether `status` describes a local file rather than an object.
pub fn is_file(status: &FileStatus) -> bool {
    Fingerprint::parse(&status.version).is_some()
}

/// Returns the permissions of a local file, or the permissions in an object's metadata. A local
/// file's metadata includes its mode only if it differs from the default.
pub fn permissions(status: &FileStatus) -> Option<u16> {
    posix(status).permissions.or(is_file(status).then(|| 0o644 | status.execute_permissions()))
}

/// Returns the names of the metadata fields of `key` that differ between `old` and `new`. Both must
/// include their attributes.
pub fn differences(key: &str, old: &FileStatus, new: &FileStatus) -> Vec<String> {
    let are_objects = !is_file(old) && !is_file(new);
    let mut names = Vec::new();
    if !are_objects {
        if permissions(old).zip(permissions(new)).is_some_and(|(old, new)| old != new) {
            names.push("mode".to_owned());
        }
        // Skip the remaining comparisons for a directory: it has no headers, and its mtime changes
        // whenever a file is added or removed.
        if key.ends_with('/') {
            return names;
        }
        if mtime(old).zip(mtime(new)).is_some_and(|(old, new)| !is_same_date(old, new)) {
            names.push("mtime".to_owned());
        }
    }
    let [mut old, mut new] =
        [old, new].map(|it| it.attributes.as_deref().cloned().unwrap_or_default());
    if is_same_type(key, old.content_type.as_deref(), new.content_type.as_deref()) {
        new.content_type.clone_from(&old.content_type);
    }
    let headers = old.headers_mut().into_iter().zip(new.headers_mut());
    names.extend(headers.filter(|(old, new)| old != new).map(|((name, _), _)| name.to_owned()));
    let class = |it: &Attributes| it.storage_class.clone().filter(|class| class != "STANDARD");
    if are_objects && class(&old) != class(&new) {
        names.push("storage-class".to_owned());
    }
    if are_objects && old.website_redirect != new.website_redirect {
        names.push("website-redirect-location".to_owned());
    }
    if are_objects && old.is_missing_in(Attribute::Encryption, &new) {
        names.push(Attribute::Encryption.to_string());
    }
    let [old, new] = [old, new].map(|it| {
        let user = it.user.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value));
        user.filter(|(name, _)| are_objects || (name != "mode" && name != "mtime"))
            .filter(|(name, _)| name != identity::FIELD)
            .collect::<BTreeSet<_>>()
    });
    let user: BTreeSet<_> = old.symmetric_difference(&new).map(|(name, _)| name).collect();
    names.extend(user.into_iter().map(|name| format!("metadata {name}")));
    names
}

/// Returns the kinds of header and user metadata of which `copy`, named `key`, lacks a value that
/// `wanted` has.
pub fn missing_metadata(key: &str, wanted: &Attributes, copy: &Attributes) -> Vec<Attribute> {
    let [mut wanted, mut copy] = [wanted.clone(), copy.clone()];
    // Stores respell media types, and a type that was never chosen cannot be lost.
    for kind in [&mut wanted.content_type, &mut copy.content_type] {
        *kind = kind.take().map(|it| it.to_ascii_lowercase().replace(' ', ""));
        kind.take_if(|it| GENERIC_TYPES.contains(&it.as_str()));
    }
    if is_same_type(key, wanted.content_type.as_deref(), copy.content_type.as_deref()) {
        wanted.content_type = None;
    }
    let headers = wanted.headers_mut().into_iter().zip(copy.headers_mut());
    let headers = headers.filter(|((_, wanted), (_, found))| wanted.is_some() && wanted != found);
    let mut kinds: Vec<_> = headers
        .map(|((name, _), _)| match name {
            "expires" => Attribute::Expires,
            _ => Attribute::ContentHeaders,
        })
        .collect();
    kinds.dedup();
    // Azure turns `-` in a name into `_`.
    let [wanted_user, found_user] = [&wanted, &copy].map(|it| {
        let user = it.user_metadata(Attribute::UserMetadata);
        let user = user.map(|(name, it)| (name.to_ascii_lowercase().replace('-', "_"), it));
        user.collect::<BTreeSet<_>>()
    });
    if !wanted_user.is_subset(&found_user) {
        kinds.push(Attribute::UserMetadata);
    }
    if wanted.website_redirect.is_some() && wanted.website_redirect != copy.website_redirect {
        kinds.push(Attribute::Redirect);
    }
    kinds
}

/// Returns the kinds of header and user metadata of which `copy` has a value that its source has
/// lost. That shows only where both stores add the same values by themselves.
pub fn surplus_metadata(
    key: &str,
    route: &Route,
    wanted: &Attributes,
    copy: &Attributes,
) -> Vec<Attribute> {
    // A local file inherits its owners from the file that it replaces.
    let mut own = copy.clone();
    own.user.retain(|(name, _)| {
        route.to != StoreFamily::Directory || !matches!(name.as_str(), "uid" | "gid")
    });
    let mut kinds = missing_metadata(key, &own, wanted);
    if route.distance == Distance::OtherStore || route.from != StoreFamily::S3 {
        let holds_all = !matches!(route.from, StoreFamily::Directory | StoreFamily::Plain);
        kinds.retain(|kind| *kind == Attribute::UserMetadata && holds_all);
    } else if copy.has(Attribute::Tags) && !wanted.has(Attribute::Tags) {
        kinds.push(Attribute::Tags);
    }
    kinds
}

/// Converts a document with a `TagSet`, as S3 and Azure return it, to `x-amz-tagging` format.
pub(crate) fn encode_tags(root: &larder_xml::Element) -> Option<String> {
    let tags = root.all("TagSet").flat_map(|set| set.all("Tag")).map(|tag| {
        let part = |name| encode_path(tag.text(name).unwrap_or_default());
        format!("{}={}", part("Key"), part("Value"))
    });
    Some(tags.collect::<Vec<_>>().join("&")).filter(|tags| !tags.is_empty())
}

/// Returns the mtime of a local file, or the one in an object's metadata.
pub fn mtime(status: &FileStatus) -> Option<SystemTime> {
    match Fingerprint::parse(&status.version) {
        Some(fingerprint) => fingerprint.modified().or(Some(status.modified.to_system_time())),
        None => posix(status).modified,
    }
}

/// Returns whether two timestamps are equal, allowing for rounding by tar, zip or FAT.
pub fn is_same_date(one: SystemTime, other: SystemTime) -> bool {
    let is_whole = |date: SystemTime| {
        date.duration_since(UNIX_EPOCH).unwrap_or_else(|it| it.duration()).subsec_nanos() == 0
    };
    let apart = one.duration_since(other).unwrap_or_else(|it| it.duration());
    one == other || (is_whole(one) != is_whole(other) && apart < DATE_RESOLUTION)
}

fn posix(status: &FileStatus) -> PosixMetadata {
    status.attributes.as_deref().map(PosixMetadata::from_attributes).unwrap_or_default()
}

/// Compares content types. A missing type matches a generic type, or the type guessed from the file
/// name, because a file that is written without a type gets one of these two types.
fn is_same_type(key: &str, old: Option<&str>, new: Option<&str>) -> bool {
    match (old, new) {
        (Some(named), None) | (None, Some(named)) => {
            GENERIC_TYPES.contains(&named) || mime_guess::from_path(key).first_raw() == Some(named)
        }
        _ => old == new,
    }
}

#[cfg(test)]
mod tests {
    use larder_core::{UnixMillis, Version};

    use super::*;

    /// Versions of files with an mtime of 1 s, 1.5 s and 2 s after the epoch.
    const WHOLE: &str = "3b9aca00-1-1";
    const HALF: &str = "59682f00-1-2";
    const LATER: &str = "77359400-1-3";

    fn status(version: &str, content_type: Option<&str>, user: &[(&str, &str)]) -> FileStatus {
        let user = user.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let content_type = content_type.map(str::to_owned);
        let attributes = Some(Box::new(Attributes { content_type, user, ..Attributes::default() }));
        let version = Version::new(version);
        let modified = UnixMillis(0);
        FileStatus { length: 1, version, modified, attributes, execute_bits: 0 }
    }

    #[test]
    fn only_explicitly_set_metadata_differs() {
        let html = Some("text/html");
        let generic = Some("binary/octet-stream");
        let secret = [("mode", "0100600")];
        let dated = [("mtime", "1")];
        for (old, new, expected) in [
            (status("a", html, &[]), status("b", generic, &[]), "content-type"),
            (status("a", None, &[]), status("a", html, &[]), ""),
            (status("a", None, &[("A", "1")]), status("a", None, &[("a", "1")]), ""),
            (status("a", None, &[]), status("a", None, &dated), "metadata mtime"),
            (status(WHOLE, None, &[]), status("a", generic, &dated), ""),
            (status(LATER, None, &[]), status("a", None, &dated), "mtime"),
            (status(WHOLE, None, &secret), status("a", None, &[]), ""),
            (status(WHOLE, None, &secret), status(HALF, None, &[]), "mode"),
            (status(WHOLE, None, &[]), status(LATER, None, &[]), "mtime"),
        ] {
            assert_eq!(differences("a.html", &old, &new).join(", "), expected, "{old:?} {new:?}");
        }
        assert!(differences("d/", &status(WHOLE, None, &[]), &status(LATER, None, &[])).is_empty());
    }
}
