// SPDX-License-Identifier: Apache-2.0
//! Private directories that have no entry in a manifest: those of a local directory, the markers
//! above the snapshot's directory, and the root of the mount.
//!
//! Each entry below such a directory records its mode and owners. The snapshot serves them as the
//! directory's marker, which a stat finds and no listing shows.

use larder_core::{
    Attributes, ErrorKind, FileStatus, Key, Owners, Ownership, Result, Version, attribute::field,
    link::EntryOperation, path::SNAPSHOTS,
};
use larder_ufs::{
    mount::MountedStore,
    priority::{Priority, Urgency},
};

use crate::manifest::ManifestEntry;

/// The prefix of `DEPTH:NAME` in [`Attributes::passed_on`], for the user metadata of a marker.
const FIELD: &str = "posix-parent-marker:";
/// The user metadata in which a marker has its mode and owners.
const ACCESS: [&str; 4] = ["mode", "uid", "gid", "larderposix"];
/// The object in [`SNAPSHOTS`] that stands in for the marker of a mount's root.
const ROOT_MARKER: &str = "root";
/// `S_IFDIR`.
const DIRECTORY: u32 = 0o040_000;

/// Returns the fields that record the directory `key` at `depth`, which are none unless it is
/// private.
pub(crate) async fn record(
    store: &MountedStore,
    key: &str,
    depth: usize,
) -> Result<Vec<(String, String)>> {
    let marker = match read_marker(store, key).await {
        // The mount shows no mode for such a directory either.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => {
            return Ok(Vec::new());
        }
        marker => marker?,
    };
    if Ownership::of(&marker, Owners::All).mode.is_none_or(|mode| mode & 0o055 == 0o055) {
        return Ok(Vec::new());
    }
    let field = |name| Some((format!("{FIELD}{depth}:{name}"), marker.user_value(name)?.into()));
    Ok(ACCESS.into_iter().filter_map(field).collect())
}

async fn read_marker(store: &MountedStore, key: &str) -> Result<Attributes> {
    if store.is_directory() {
        let stat = EntryOperation::StatDirectory;
        let found = store.namespace_call(Key::from_stored(key)?, stat).await?.pop();
        let found = found.and_then(|it| it.status.attributes).unwrap_or_default();
        let mut marker = Attributes::default();
        Ownership::of(&found, Owners::All).or_native(&found, Owners::All).apply_to(&mut marker);
        return Ok(marker);
    }
    let key = if key.is_empty() { &format!("{SNAPSHOTS}{ROOT_MARKER}") } else { key };
    let store = store.with_priority(&Priority::new(Urgency::Bulk));
    Ok(*store.stat(&Key::from_stored(key)?).await?.attributes.unwrap_or_default())
}

/// Returns the directory whose marker `key` would be.
pub(crate) fn directory_of(key: &Key) -> Option<&str> {
    let key = key.as_str();
    let is_root = key.strip_prefix(SNAPSHOTS) == Some(ROOT_MARKER);
    if is_root { Some("") } else { key.ends_with('/').then_some(key) }
}

/// Returns the marker `key` as `below` has recorded it, if that entry is in its directory.
pub(crate) fn recorded_marker(key: &Key, below: &ManifestEntry) -> Option<ManifestEntry> {
    let directory = directory_of(key).filter(|it| below.key.as_str().starts_with(it))?;
    let depth = directory.matches('/').count();
    let recorded = below.status.attributes.as_ref()?;
    let value = |name: &str| {
        Some((name.to_owned(), recorded.field(&format!("{FIELD}{depth}:{name}"))?.to_owned()))
    };
    let user = ACCESS.into_iter().filter_map(value).collect();
    let mut marker = Attributes { user, ..Attributes::default() };
    if marker.user.is_empty() {
        // Earlier releases recorded only the real mode and owners of a local directory.
        let native = recorded.parent(depth).filter(Attributes::is_private_directory)?;
        let (uid, gid) = native.field(field::OWNER)?.split_once(':')?;
        let mode = native.directory_mode().map(|it| DIRECTORY | u32::from(it));
        Ownership { uid: uid.parse().ok(), gid: gid.parse().ok(), mode, ..Ownership::default() }
            .apply_to(&mut marker);
    }
    let status = FileStatus {
        length: 0,
        version: Version::new("directory"),
        modified: below.status.modified,
        attributes: Some(Box::new(marker)),
        execute_bits: 0,
    };
    Some(ManifestEntry { key: key.clone(), status, kept: None, checksum: None })
}
