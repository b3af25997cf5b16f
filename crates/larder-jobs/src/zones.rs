// SPDX-License-Identifier: Apache-2.0
//! The zones that a load, a pin or a report covers. Each zone caches its own copy of the files.
//!
//! A selection is a list of zone names, and the empty list selects all zones, also future ones. It
//! is resolved at each use, because zones appear and vanish with their nodes.

use larder_client::{
    Filesystem,
    dataset::{DatasetReport, RoomRequest},
    zone::{Zone, ZoneReport},
};
use larder_core::{Error, MountName, Result};

/// Returns the selected zones, at least one. A selected zone that has vanished is unreachable.
pub(crate) fn covered(
    filesystem: &Filesystem,
    mount: &MountName,
    selection: &[String],
) -> Vec<Zone> {
    let mut zones = filesystem.admin().zones(mount);
    if zones.is_empty() && (selection.is_empty() || !is_shared(filesystem, mount)) {
        return vec![Zone { is_local: true, ..Zone::default() }];
    }
    zones.retain(|zone| selects(selection, &zone.name));
    for name in selection {
        if zones.iter().all(|zone| zone.name != *name) {
            zones.push(Zone { name: name.clone(), ..Zone::default() });
        }
    }
    zones
}

/// Fails with `Invalid` if the selection names a zone that does not cache the mount.
pub(crate) fn check_known(
    filesystem: &Filesystem,
    mount: &MountName,
    selection: &[String],
) -> Result<()> {
    let zones = filesystem.admin().zones(mount);
    let is_unknown = |name: &&String| zones.iter().all(|zone| zone.name != **name);
    let Some(unknown) = selection.iter().find(is_unknown) else { return Ok(()) };
    let known: Vec<_> = zones.iter().map(|zone| format!("'{}'", zone.name)).collect();
    let hint = if !filesystem.mount(mount)?.is_shared {
        format!("mount '{mount}' is private to this node, so omit --zone")
    } else if known.is_empty() {
        "no node of a cluster has a zone, so omit --zone".to_owned()
    } else {
        format!("the zones are {}", known.join(", "))
    };
    Err(Error::invalid(format!("there is no zone '{unknown}'; {hint}")))
}

/// Returns whether a selection includes this node. Every selection includes a node that has not
/// joined its cluster yet, so that a restart does not release pinned pages.
pub(crate) fn selects_local(
    filesystem: &Filesystem,
    mount: &MountName,
    selection: &[String],
) -> bool {
    let zones = filesystem.admin().zones(mount);
    zones.iter().find(|zone| zone.is_local).is_none_or(|zone| selects(selection, &zone.name))
}

pub(crate) fn selects(selection: &[String], name: &str) -> bool {
    selection.is_empty() || selection.iter().any(|it| it == name)
}

/// Returns the selection that includes all of `selections`, or all zones if there are none.
pub(crate) fn union<'a>(selections: impl IntoIterator<Item = &'a [String]>) -> Vec<String> {
    let mut names = Vec::new();
    for selection in selections {
        if selection.is_empty() {
            return Vec::new();
        }
        names.extend_from_slice(selection);
    }
    names.sort();
    names.dedup();
    names
}

/// Returns the most that a zone can keep, and what limits that. `None` if there is no known limit.
pub(crate) fn room_in(
    filesystem: &Filesystem,
    zone: &Zone,
    request: RoomRequest<'_>,
) -> Option<(u64, String)> {
    let request = RoomRequest { zone: (!zone.is_local).then_some(zone), ..request };
    let (bytes, limit) = filesystem.admin().room(request).filter(|_| zone.is_reachable())?;
    Some((
        bytes,
        if is_implicit(zone) { limit } else { format!("{limit} in zone '{}'", zone.name) },
    ))
}

/// Combines the reports of the zones on one directory. The coldest zone decides `cached`.
pub(crate) fn combine(zones: &[Zone], reports: &[DatasetReport]) -> DatasetReport {
    let coldest = reports.iter().min_by(|one, other| one.cached.total_cmp(&other.cached));
    let describe = |(zone, report): (&Zone, &DatasetReport)| ZoneReport {
        name: zone.name.clone(),
        is_reachable: zone.is_reachable(),
        cached: report.cached,
        load_bytes: report.load_bytes,
    };
    DatasetReport {
        error: reports.iter().map(|it| it.error).fold(0.0, f64::max),
        load_requests: reports.iter().map(|it| it.load_requests).sum(),
        load_bytes: reports.iter().map(|it| it.load_bytes).sum(),
        zones: zones
            .iter()
            .zip(reports)
            .filter(|(zone, _)| !is_implicit(zone))
            .map(describe)
            .collect(),
        ..coldest.cloned().unwrap_or_default()
    }
}

/// Returns whether `zone` stands for a cluster without zones, or for a single node.
fn is_implicit(zone: &Zone) -> bool {
    *zone == Zone { is_local: true, ..Zone::default() }
}

fn is_shared(filesystem: &Filesystem, mount: &MountName) -> bool {
    filesystem.mount(mount).is_ok_and(|mount| mount.is_shared)
}
