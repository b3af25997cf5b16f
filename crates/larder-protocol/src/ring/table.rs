// SPDX-License-Identifier: Apache-2.0
//! The ring: a precomputed table of each slot's owners, with O(1) lookup.
//!
//! Each slot lists its cheapest members in order. A cost depends only on the member and the slot,
//! so a departing member gives up only its own slots, and a new member takes only the slots it
//! wins. No data moves between the other members.

use std::collections::BTreeMap;

use super::{
    cost::{Cost, RingCandidate, slot_seed},
    key::Slot,
};
use crate::member::{Member, WorkerId};

/// The table has `2^SLOT_BITS` slots.
pub const SLOT_BITS: u32 = 16;
/// The maximum number of owners per slot.
pub const OWNERS_MAX: usize = 3;

/// The assignment of slots to a set of members.
#[derive(Debug, Clone, Default)]
pub struct Ring {
    /// The members, by id.
    contenders: Vec<RingCandidate>,
    /// Owners per slot: `OWNERS_MAX`, or the number of members if that is smaller.
    width: usize,
    owners: Vec<WorkerId>,
}

impl Ring {
    /// Computes the owners of every slot, ignoring duplicate ids. This takes milliseconds for a few
    /// members and seconds for 10,000, so call it once per membership change and never on the
    /// request path.
    pub fn new<'a>(members: impl IntoIterator<Item = &'a Member>) -> Self {
        Self::default().with_members(members.into_iter().collect())
    }

    /// Returns the same as [`Ring::new`], and sooner if few members differ from this ring's.
    #[must_use]
    pub fn with_members(&self, mut members: Vec<&Member>) -> Self {
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        let contenders: Vec<_> =
            members.iter().map(|member| RingCandidate::new(member.id, member.weight)).collect();
        let width = contenders.len().min(OWNERS_MAX);
        let mut owners = Vec::with_capacity(width << SLOT_BITS);
        let (kept, added): (Vec<RingCandidate>, Vec<_>) =
            contenders.iter().partition(|it| self.contenders.binary_search(it).is_ok());
        let find = |id: &WorkerId| Some(kept[kept.binary_search_by_key(id, |it| it.id).ok()?]);
        let mut rivals = Vec::new();
        for (slot, before) in (0..).zip(self.slots()) {
            rivals.clear();
            rivals.extend(before.iter().filter_map(find));
            if rivals.len() < before.len() {
                cheapest(slot_seed(slot), &contenders, &mut owners);
            } else if added.is_empty() {
                owners.extend(before);
            } else {
                // The other members have lost to these owners already.
                rivals.extend(&added);
                cheapest(slot_seed(slot), &rivals, &mut owners);
            }
        }
        Self { contenders, width, owners }
    }

    /// Returns the owners of a slot in order of preference. Empty only if there are no members.
    pub fn owners(&self, slot: Slot) -> &[WorkerId] {
        self.at(usize::from(slot.0))
    }

    /// Returns the number of slots for which each member is the primary owner.
    pub fn shares(&self) -> BTreeMap<WorkerId, u32> {
        let mut shares = BTreeMap::new();
        for first in self.slots().filter_map(|owners| owners.first()) {
            *shares.entry(*first).or_default() += 1;
        }
        shares
    }

    /// Iterates over the owners of each slot, in slot order.
    pub fn slots(&self) -> impl Iterator<Item = &[WorkerId]> {
        (0..1 << SLOT_BITS).map(|slot| self.at(slot))
    }

    fn at(&self, slot: usize) -> &[WorkerId] {
        &self.owners[slot * self.width..(slot + 1) * self.width]
    }
}

/// Returns what [`Ring::owners`] would for the ring of `members`, without building its table. The
/// time is linear in the members, whose ids must be distinct.
pub fn owners_among<'a>(members: impl Iterator<Item = &'a Member>, slot: Slot) -> Vec<WorkerId> {
    let contenders: Vec<_> = members.map(|it| RingCandidate::new(it.id, it.weight)).collect();
    let mut owners = Vec::new();
    cheapest(slot_seed(slot.0.into()), &contenders, &mut owners);
    owners
}

/// Appends the cheapest contenders to `owners`, cheapest first.
fn cheapest(seed: u64, contenders: &[RingCandidate], owners: &mut Vec<WorkerId>) {
    if let [only] = contenders {
        owners.push(only.id);
        return;
    }
    let mut best: [Option<Cost>; OWNERS_MAX] = [None; OWNERS_MAX];
    for contender in contenders {
        let Some(mut cost) = contender.cost_below(seed, best[OWNERS_MAX - 1].as_ref()) else {
            continue;
        };
        for entry in &mut best {
            match entry {
                Some(current) if *current < cost => {}
                Some(current) => std::mem::swap(current, &mut cost),
                None => {
                    *entry = Some(cost);
                    break;
                }
            }
        }
    }
    owners.extend(best.iter().flatten().map(Cost::id));
}
