// SPDX-License-Identifier: Apache-2.0
//! Slot ownership: the current ring, and the previous ring that still includes leaving nodes.

use std::collections::BTreeMap;

use larder_protocol::{
    member::{Member, WorkerId},
    ring::{Ring, SLOT_BITS},
};

/// The current and previous rings for a set of members.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rings {
    pub(crate) current: Ring,
    /// The ring including the leaving nodes, if there are any.
    pub(crate) previous: Option<Ring>,
    /// Each node's share of slots as primary owner, in thousandths.
    pub(crate) shares: BTreeMap<WorkerId, u32>,
}

impl Rings {
    /// Builds the rings. This takes milliseconds for a few nodes, and longer for many.
    pub(crate) fn new(members: &[Member]) -> Self {
        Self::default().with_members(members)
    }

    /// Builds the rings for `members` from the existing rings, which is faster if few members
    /// differ.
    pub(crate) fn with_members(&self, members: &[Member]) -> Self {
        let now = ring_of(&self.current, members.iter().filter(|member| !member.leaves));
        let leaves = members.iter().any(|member| member.leaves);
        let mut shares = now.shares();
        shares.values_mut().for_each(|share| *share = (*share * 1000) >> SLOT_BITS);
        Self { previous: leaves.then(|| ring_of(&now, members.iter())), current: now, shares }
    }
}

/// Builds the ring of `members`. Cache-only nodes own slots only if there is no other node.
fn ring_of<'a>(similar: &Ring, members: impl Iterator<Item = &'a Member> + Clone) -> Ring {
    let has_owner = members.clone().any(|member| !member.is_cache_only());
    similar.with_members(members.filter(|member| !has_owner || !member.is_cache_only()).collect())
}
