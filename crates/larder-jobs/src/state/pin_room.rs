// SPDX-License-Identifier: Apache-2.0
//! The room that a new pin has, whether it is of a directory, of a table or of a rule.

use larder_client::{dataset::RoomRequest, zone::Zone};
use larder_core::{ByteSize, Error, Path, Result};
use larder_protocol::wire::{dataset::RuleReport, job::JobOptions};

use super::{
    pin::Pin,
    pins::{Pins, is_within},
};
use crate::{kinds::load::check_room, zones};

impl Pins {
    /// Fails if a load with these `options` can't pin `bytes` at `path`.
    pub(crate) fn check_room(&self, path: &Path, bytes: u64, options: &JobOptions) -> Result<()> {
        let is_everywhere = options.is_everywhere
            || self.pins().values().any(|it| it.is_everywhere() && it.directory == *path);
        check_room(bytes, self.room(path, &options.zones, is_everywhere).as_ref())
    }

    /// Fails if `rule` pins more than before, and that does not fit.
    pub(super) fn check_room_for_rule(&self, rule: &RuleReport) -> Result<()> {
        let earlier = self.all().into_iter().find(|it| it.is_rule && it.path == rule.path);
        let more = rule.pin_bytes.unwrap_or(0).saturating_sub(earlier.map_or(0, |it| it.bytes));
        let path = self.filesystem.resolve(&rule.path).ok().or_else(|| self.any_directory());
        match path.and_then(|it| self.room(&it, &[], false)) {
            Some((room, limit)) if more > room => Err(Error::invalid(format!(
                "rule {}: a further pin of {} does not fit in {limit}, {}; pin less, or release \
                 a pin",
                rule.path,
                ByteSize(more),
                ByteSize(room)
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the least room in the selected zones, and what limits it.
    fn room(&self, path: &Path, selected: &[String], is_everywhere: bool) -> Option<(u64, String)> {
        let covered = zones::covered(&self.filesystem, &path.mount, selected);
        covered.iter().filter_map(|it| self.room_in(path, it, is_everywhere)).min()
    }

    fn room_in(&self, path: &Path, zone: &Zone, is_everywhere: bool) -> Option<(u64, String)> {
        let room = |is_everywhere| {
            let request = RoomRequest { path, key: None, pins: true, is_everywhere, zone: None };
            zones::room_in(&self.filesystem, zone, request)
        };
        let (total, total_limit) = room(false)?;
        let (smallest, node_limit) = room(true)?;
        // A pin on every node takes the same part of the zone's room as of the smallest node's.
        let copies = total.max(1) as f64 / smallest.max(1) as f64;
        let left = total.saturating_sub(self.bytes_beside(path, &zone.name, copies));
        let rule = self.all().into_iter().filter(|it| it.is_rule).max_by_key(|it| it.bytes);
        let beside = rule.map(|it| format!(" beside the rule for {}", it.path)).unwrap_or_default();
        Some(match is_everywhere {
            true => ((left as f64 / copies) as u64, node_limit + &beside),
            false => (left, total_limit + &beside),
        })
    }

    /// Returns the room that a zone's pins take beside one of `path`. A pin on every
    /// node counts as so many `copies`.
    fn bytes_beside(&self, path: &Path, zone: &str, copies: f64) -> u64 {
        let mut pins: Vec<_> = self.pins().into_values().filter(Pin::is_held).collect();
        pins.retain(|it| zones::selects(it.zones(), zone));
        let overlaps =
            |it: &mut Pin| is_within(&it.directory, path) || is_within(path, &it.directory);
        // The pin of `path` has one copy of the files that it shares with these.
        let nested =
            pins.extract_if(.., overlaps).filter(|it| it.is_everywhere() && it.directory != *path);
        let further_copies: f64 = nested.map(|it| it.bytes as f64 * (copies - 1.0)).sum();
        let is_inner =
            |pin: &Pin| pins.iter().any(|it| it != pin && it.directory.covers(&pin.directory));
        let outermost = pins.iter().filter(|it| it.is_everywhere() || !is_inner(it));
        let size = |it: &Pin| it.bytes as f64 * if it.is_everywhere() { copies } else { 1.0 };
        (outermost.map(size).sum::<f64>() + further_copies) as u64
    }
}
