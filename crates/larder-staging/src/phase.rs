// SPDX-License-Identifier: Apache-2.0
//! The life cycle of a draft.
//!
//! ```text
//! Creating ──► Linked ◄──► Displaced ─────────► Stored
//!    │           │             │
//!    ├───────────┴─────────────┼──► Unlinked ──► Removed
//!    │                         │       │
//!    └─────────────────────────┴───────┴──► Abandoned ──► Discarded
//! ```
//!
//! The phases on the right are *retired*: no program has the draft open, and none can open it.

/// Where a draft is in its life cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It is a new file that no writer has closed yet.
    Creating,
    /// Its path resolves to it, and its changes are uploaded there.
    Linked,
    /// Its path resolves to the file of another writer, but its changes are still uploaded there.
    Displaced,
    /// It was removed or replaced. Programs that have it open can keep using it.
    Unlinked,
    /// It was kept aside instead of being uploaded. Saves fail once it has had more than this many
    /// changes.
    Abandoned(u64),
    /// It has become the stored version at its path.
    Stored,
    /// It was unlinked, and is closed.
    Removed,
    /// It was abandoned, and is closed.
    Discarded,
}

/// What moves a draft to another phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// A writer has closed it.
    Close,
    /// Another writer has replaced or removed its version.
    Displace,
    /// Its version is the current one again.
    Reinstate,
    /// It has lost its name.
    Unlink,
    /// It must not be uploaded; see [`Phase::Abandoned`] for the value.
    Abandon(u64),
    /// It is closed and has nothing to upload.
    Retire,
}

/// A [`Phase`] as the mount journal holds it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PhaseRecord {
    pub(crate) abandoned: Option<u64>,
    pub(crate) is_linked: bool,
    pub(crate) is_retired: bool,
    pub(crate) is_being_created: bool,
    pub(crate) is_displaced: bool,
}

impl Phase {
    /// Makes the transition for `event`, if there is one.
    pub(crate) fn apply(&mut self, event: Event) {
        *self = match (*self, event) {
            (phase, Event::Unlink) if phase.is_linked() && !phase.is_retired() => Self::Unlinked,
            (phase, Event::Abandon(changes)) if !phase.is_abandoned() && !phase.is_retired() => {
                Self::Abandoned(changes)
            }
            (Self::Creating, Event::Close) | (Self::Displaced, Event::Reinstate) => Self::Linked,
            (Self::Creating | Self::Linked, Event::Displace) => Self::Displaced,
            (Self::Creating | Self::Linked | Self::Displaced, Event::Retire) => Self::Stored,
            (Self::Unlinked, Event::Retire) | (Self::Stored, Event::Unlink) => Self::Removed,
            (Self::Abandoned(_), Event::Retire) => Self::Discarded,
            (unchanged, _) => unchanged,
        };
    }

    /// Returns whether the draft's path is still its own.
    pub(crate) fn is_linked(self) -> bool {
        matches!(self, Self::Creating | Self::Linked | Self::Displaced | Self::Stored)
    }

    pub(crate) fn is_abandoned(self) -> bool {
        matches!(self, Self::Abandoned(_) | Self::Discarded)
    }

    pub(crate) fn is_retired(self) -> bool {
        matches!(self, Self::Stored | Self::Removed | Self::Discarded)
    }
}

impl From<Phase> for PhaseRecord {
    fn from(phase: Phase) -> Self {
        let abandoned = match phase {
            Phase::Abandoned(changes) => Some(changes),
            _ => phase.is_abandoned().then_some(u64::MAX),
        };
        let is_linked = phase.is_linked();
        let is_retired = phase.is_retired();
        Self {
            abandoned,
            is_linked,
            is_retired,
            is_being_created: phase == Phase::Creating,
            is_displaced: phase == Phase::Displaced,
        }
    }
}

impl From<PhaseRecord> for Phase {
    fn from(record: PhaseRecord) -> Self {
        let events = [
            (!record.is_being_created).then_some(Event::Close),
            record.is_displaced.then_some(Event::Displace),
            (!record.is_linked).then_some(Event::Unlink),
            record.abandoned.map(Event::Abandon),
            record.is_retired.then_some(Event::Retire),
        ];
        let mut phase = Self::Creating;
        events.into_iter().flatten().for_each(|event| phase.apply(event));
        phase
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reachable_phase_survives_the_journal_and_none_goes_back() {
        let mut phases = vec![Phase::Creating];
        for at in 0..8 {
            let phase = phases[at];
            assert_eq!(Phase::from(PhaseRecord::from(phase)), phase);
            for event in [
                Event::Close,
                Event::Displace,
                Event::Reinstate,
                Event::Unlink,
                Event::Abandon(3),
                Event::Retire,
            ] {
                let mut next = phase;
                next.apply(event);
                assert!(phase.is_linked() || !next.is_linked(), "{phase:?} {event:?}");
                assert!(!phase.is_retired() || next.is_retired(), "{phase:?} {event:?}");
                assert!(!phase.is_abandoned() || next.is_abandoned(), "{phase:?} {event:?}");
                phases.extend(Some(next).filter(|it| !phases.contains(it)));
            }
        }
    }
}
