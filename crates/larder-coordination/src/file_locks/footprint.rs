// SPDX-License-Identifier: Apache-2.0
//! The directories in which a session may have locks. The register has them, so that a rename
//! elsewhere needs no answer from that session or from the arbiter.

use std::collections::BTreeSet;

use larder_core::FileId;
use serde::{Deserialize, Serialize};

use crate::protocol::LockTarget;

/// Each further directory costs a write of the register, so beyond this a session counts as having
/// locks everywhere.
const DIRECTORIES_MAX: usize = 4;

/// A session that the register lists without a footprint may have locks everywhere.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Footprint {
    /// The hashes of their URIs.
    Directories(BTreeSet<u64>),
    #[default]
    Everywhere,
}

impl Footprint {
    pub(crate) const NOWHERE: Self = Self::Directories(BTreeSet::new());

    /// Returns the directory of a file, or the directory that `target` is.
    pub(crate) fn of(target: &LockTarget) -> Self {
        Self::Directories([directory_of(target)].into())
    }

    pub(crate) fn is_everywhere(&self) -> bool {
        *self == Self::Everywhere
    }

    pub(crate) fn covers(&self, target: &LockTarget) -> bool {
        match self {
            Self::Directories(all) => all.contains(&directory_of(target)),
            Self::Everywhere => true,
        }
    }

    pub(crate) fn widen(&mut self, other: &Self) {
        if let (Self::Directories(own), Self::Directories(other)) = (&mut *self, other) {
            own.extend(other);
            if own.len() <= DIRECTORIES_MAX {
                return;
            }
        }
        *self = Self::Everywhere;
    }
}

fn directory_of(target: &LockTarget) -> u64 {
    let (directory, _name) = target.uri.rsplit_once('/').unwrap_or_default();
    FileId::of_uri(directory).0 as u64
}
