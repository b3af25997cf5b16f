// SPDX-License-Identifier: Apache-2.0
//! The content of a `register`.

use serde::{Deserialize, Serialize};

use super::{footprint::Footprint, notices::Notices};
use crate::protocol::Member;

/// Stands for the sessions of a deleted register. It is stored as a suspected session.
pub(crate) const PLACEHOLDER: Member = Member { session: 0, node: 0 };

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Register {
    /// Makes each content unique, because a store's version may be a digest of it.
    pub(crate) nonce: u64,
    /// In the order in which they joined.
    pub(crate) sessions: Vec<Registration>,
    /// From the sessions that have left or were evicted.
    #[serde(default, skip_serializing_if = "Notices::is_empty")]
    pub(crate) notices: Notices,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registration {
    #[serde(flatten)]
    pub(crate) member: Member,
    /// A random number that marks the session as suspected.
    pub(crate) suspicion: Option<u64>,
    #[serde(default, skip_serializing_if = "Footprint::is_everywhere")]
    pub(crate) footprint: Footprint,
}

impl Register {
    /// Returns what an absent register counts as. Its placeholder is marked when it is written.
    pub(crate) fn absent() -> Self {
        let placeholder =
            Registration { member: PLACEHOLDER, suspicion: None, footprint: Footprint::Everywhere };
        Self { sessions: vec![placeholder], ..Self::default() }
    }

    /// Returns a register that is about to be removed, and grants nothing meanwhile.
    pub(crate) fn retired(nonce: u64) -> Self {
        let mut register = Self { nonce, ..Self::absent() };
        register.sessions[0].suspicion = Some(nonce);
        register
    }

    pub(crate) fn lists(&self, member: Member) -> bool {
        self.sessions.iter().any(|it| it.member == member)
    }

    pub(crate) fn footprint_of(&self, member: Member) -> Option<&Footprint> {
        self.sessions.iter().find(|it| it.member == member).map(|it| &it.footprint)
    }

    pub(crate) fn mark_of(&self, member: Member) -> Option<u64> {
        self.sessions.iter().find(|it| it.member == member)?.suspicion
    }
}
