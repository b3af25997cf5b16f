// SPDX-License-Identifier: Apache-2.0
//! Detects locations that contain each other, or a snapshot folder, by their resolved names.

use larder_core::{Error, Result, StoreKind, path::snapshot_folder};

use crate::{
    location::{
        directory::{FILE, Location, is_local},
        local::{canonicalize_existing, shows_snapshot_folder},
    },
    safety::own_directories::mount_path_of,
    task::context::JobContext,
};

/// How one location is nested relative to another.
pub(crate) enum Nesting {
    /// The location equals the other one or is inside it.
    Inside,
    /// The location contains the other one at this relative path.
    Contains(String),
}

/// A directory in the form in which locations are compared.
pub(crate) struct CanonicalLocation {
    /// Tells stores with equal URIs apart: a custom endpoint, or the name of a snapshot's mount.
    pub(crate) endpoint: Option<String>,
    /// The prefix of the URIs of the directory's files.
    pub(crate) uri: String,
}

impl Nesting {
    /// Returns how `second` is nested relative to `first`, judging only by their URIs.
    pub(crate) fn of(first: &CanonicalLocation, second: &CanonicalLocation) -> Option<Self> {
        if first.endpoint != second.endpoint {
            return None;
        }
        let around =
            first.uri.strip_prefix(&second.uri).map(|within| Self::Contains(within.to_owned()));
        second.uri.starts_with(&first.uri).then_some(Self::Inside).or(around)
    }
}

/// Resolves a directory to its canonical location.
pub(crate) async fn canonical_location(
    name: &str,
    context: &JobContext,
) -> Result<CanonicalLocation> {
    // Treat a file like a directory of the same name.
    let name = format!("{}/", name.strip_suffix('/').unwrap_or(name));
    let name = match mount_path_of(&name, context).await {
        Some(shown) if shown == "/" => {
            let message =
                format!("{name} is Larder's mount point; specify a single mount as /MOUNT");
            return Err(Error::invalid(message));
        }
        shown => shown.unwrap_or(name),
    };
    let (endpoint, uri) = if is_local(&name) {
        (None, name)
    } else {
        let path = context.filesystem.resolve(&name)?;
        let record = context.filesystem.mount(&path.mount)?;
        let apart = (record.kind == StoreKind::Snapshot).then(|| record.name.to_string());
        let endpoint =
            apart.or_else(|| Some(record.endpoint.as_ref()?.trim_end_matches('/').to_lowercase()));
        (endpoint, record.store_uri(&path.key))
    };
    let Some(directory) = uri.strip_prefix(FILE) else {
        return Ok(CanonicalLocation { endpoint, uri });
    };
    let directory = canonicalize_existing(directory.as_ref()).await;
    let uri = format!("{FILE}{}/", directory.to_string_lossy().trim_end_matches('/'));
    Ok(CanonicalLocation { endpoint, uri })
}

/// Rejects a copy whose destination overlaps its source, unless it cannot affect the source.
pub(crate) async fn refuse_nesting(
    nesting: &Nesting,
    source: &Location,
    destination: &Location,
    removes_extra: bool,
) -> Result<()> {
    let from = source.name("");
    let to = destination.name("");
    Err(Error::invalid(match nesting {
        Nesting::Inside => format!(
            "destination {to} is the same as or inside source {from}; choose another destination"
        ),
        Nesting::Contains(_) if removes_extra => {
            format!(
                "source {from} is inside destination {to} and would be deleted; choose another \
                 destination"
            )
        }
        Nesting::Contains(within) if source.has_below(within).await? => {
            format!(
                "files in {from}{within} would be copied into the source {from}; move them first"
            )
        }
        Nesting::Contains(_) => return Ok(()),
    }))
}

pub(crate) fn refuse_backup_nesting(backup: &str, other: &str) -> Error {
    Error::invalid(format!("--backup-dir {backup} overlaps {other}; choose a directory outside it"))
}

/// Rejects a location that is, or exposes, a snapshot folder. `uri` is its canonical URI.
pub(crate) async fn refuse_snapshot_folder(name: &str, uri: &str) -> Result<()> {
    let is_mounted = match uri.strip_prefix(FILE) {
        Some(directory) => shows_snapshot_folder(directory.as_ref()).await.map_err(|error| {
            Error::unavailable("failed to read /proc/self/mountinfo").with_source(error)
        })?,
        None => false,
    };
    if snapshot_folder(uri).is_none() && !is_mounted {
        return Ok(());
    }
    let remedy = "use `larder snapshot remove`";
    Err(Error::invalid(format!("{name} contains snapshots, which jobs never remove; {remedy}")))
}
