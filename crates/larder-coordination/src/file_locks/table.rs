// SPDX-License-Identifier: Apache-2.0
//! The locks of one session's programs, and the tokens that allow them. No I/O.
//!
//! A change is in the mount journal before any other session can learn of it.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use larder_staging::{
    journal_field,
    mount_journal::{JournalField, MountJournal, RecordKind, Slot},
};

use super::span::Span;
use crate::protocol::Name;

/// Maximum number of locks of one session. All of them must fit in one report.
const LOCKS_MAX: usize = 50_000;
/// Above this many files with tokens, the unused tokens are dropped.
const TOKEN_FILES_MAX: usize = 50_000;
/// Marks a shadow in the journal. No process has this id.
const SHADOW_PROCESS: u32 = u32::MAX;

/// A lock that a program holds or asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lock {
    /// What is locked.
    pub span: Span,
    /// The kernel's id of the descriptor table or the open file that owns it.
    pub owner: u64,
    /// The inode number. One name can have had several, which then share their locks.
    pub inode: u64,
    /// The handle through which it was taken.
    pub handle: u64,
    /// The process that took the lock, or zero if the process is not known.
    pub process: u32,
    /// The process that has opened its handle.
    pub opener: u32,
    /// Whether this mount has removed the file, so that a new one of its name is free here.
    pub is_unlinked: bool,
    /// Whether it keeps other nodes from all fcntl(2) locks while this one has any on the file.
    pub is_monopoly: bool,
    /// Whether it is a [`Lock::shadow`].
    pub is_shadow: bool,
}

/// A [`Lock`] as the journal holds it.
struct LockRecord {
    span: Span,
    owner: u64,
    inode: u64,
    handle: u64,
    /// [`SHADOW_PROCESS`] for a shadow.
    process: u32,
    opener: u32,
    is_unlinked: bool,
    is_monopoly: bool,
}

journal_field!(struct LockRecord {
    span, owner, inode, handle, process, opener, is_unlinked, is_monopoly,
});

impl JournalField for Lock {
    fn encode(&self, out: &mut Vec<u8>) {
        let Self { span, owner, inode, handle, opener, is_unlinked, is_monopoly, .. } = *self;
        let process = if self.is_shadow { SHADOW_PROCESS } else { self.process };
        LockRecord { span, owner, inode, handle, process, opener, is_unlinked, is_monopoly }
            .encode(out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let LockRecord { span, owner, inode, handle, process, opener, is_unlinked, is_monopoly } =
            LockRecord::decode(input)?;
        let is_shadow = false;
        let lock = Self {
            span,
            owner,
            inode,
            handle,
            process,
            opener,
            is_unlinked,
            is_monopoly,
            is_shadow,
        };
        Some(if process == SHADOW_PROCESS { lock.shadow() } else { lock })
    }
}

#[derive(Debug, Default)]
pub(crate) struct FileLockTable {
    journal: MountJournal,
    session: u64,
    held: BTreeMap<Name, HeldLocks>,
    count: usize,
    tokens: HashMap<Name, FileTokens>,
}

/// The locks that programs hold on one file.
#[derive(Debug, Default)]
struct HeldLocks {
    locks: Vec<Lock>,
    /// The record of `locks` in the mount journal.
    slot: Slot,
}

/// The tokens on one file. Every held lock counts as a token too.
#[derive(Debug, Default)]
pub(crate) struct FileTokens {
    pub(crate) spans: Vec<Span>,
    /// The request in progress, which holds `turn`.
    pub(crate) pending: Option<PendingRequest>,
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// Since when another session has wanted a span that was in use.
    wanted: Option<Duration>,
}

/// A request for a token that has not been answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingRequest {
    pub(crate) ticket: u64,
    pub(crate) span: Span,
}

impl Lock {
    /// Returns a lock of `span` that belongs to no known program.
    pub fn of(span: Span) -> Self {
        Self {
            span,
            owner: 0,
            inode: 0,
            handle: 0,
            process: 0,
            opener: 0,
            is_unlinked: false,
            is_monopoly: false,
            is_shadow: false,
        }
    }

    /// Returns a copy that only keeps other nodes from a name, and is released with this lock.
    pub fn shadow(self) -> Self {
        Self {
            process: 0,
            opener: 0,
            is_unlinked: true,
            is_monopoly: false,
            is_shadow: true,
            ..self
        }
    }

    /// Returns whether setting or releasing `other` changes this lock.
    pub fn is_changed_by(&self, other: &Self) -> bool {
        (self.owner, self.inode) == (other.owner, other.inode) && self.span.overlaps(other.span)
    }

    /// Returns the token that the lock needs.
    pub(crate) fn token(&self) -> Span {
        if self.is_monopoly { Span::WHOLE } else { self.span }
    }
}

impl FileLockTable {
    pub(crate) fn new(journal: MountJournal, session: u64) -> Self {
        Self { journal, session, ..Self::default() }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Name, Lock)> {
        self.held.iter().flat_map(|(name, held)| held.locks.iter().map(|it| (*name, *it)))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.count >= LOCKS_MAX
    }

    /// Returns a lock of another owner that prevents `lock`.
    pub(crate) fn conflict(&self, name: Name, lock: &Lock) -> Option<Lock> {
        let is_same = |it: &Lock| it.inode == lock.inode || !(it.is_unlinked || lock.is_unlinked);
        let mut others = self.of(name).filter(|it| it.owner != lock.owner && is_same(it));
        others.find(|it| it.span.conflicts_with(lock.span)).copied()
    }

    pub(crate) fn has_token(&self, name: Name, span: Span) -> bool {
        let cached = self.tokens.get(&name).into_iter().flat_map(|it| &it.spans).copied();
        cached.chain(self.of(name).map(Lock::token)).any(|it| it.covers(span))
    }

    pub(crate) fn tokens(&mut self, name: Name) -> &mut FileTokens {
        if self.tokens.len() > TOKEN_FILES_MAX {
            self.tokens.retain(|_, it| Arc::strong_count(&it.turn) > 1);
        }
        self.tokens.entry(name).or_default()
    }

    /// Returns since when another session has waited for a file that is free now.
    pub(crate) fn take_wanted(&mut self, name: Name) -> Option<Duration> {
        self.tokens.get_mut(&name).filter(|_| !self.held.contains_key(&name))?.wanted.take()
    }

    /// Drops the unused tokens on a file, and returns the others. A grant that is on its way
    /// counts as used.
    pub(crate) fn recall(&mut self, name: Name, granted: u64, now: Duration) -> Vec<(Name, Span)> {
        let mut kept: Vec<_> = self.of(name).map(|it| (name, it.token())).collect();
        let tokens = self.tokens(name);
        kept.extend(tokens.pending.filter(|it| it.ticket <= granted).map(|it| (name, it.span)));
        tokens.spans.clear();
        tokens.wanted = tokens.wanted.or(Some(now)).filter(|_| !kept.is_empty());
        kept
    }

    /// Drops all unused tokens and requests, and returns what is locked.
    pub(crate) fn report(&mut self) -> Vec<(Name, Span)> {
        self.tokens.values_mut().for_each(|it| (it.spans, it.pending) = (Vec::new(), None));
        self.all().map(|(name, it)| (name, it.token())).collect()
    }

    /// Sets a lock. It replaces its owner's locks in that range, and joins adjacent ones.
    pub(crate) fn insert(&mut self, name: Name, mut lock: Lock) {
        self.update(name, |locks| {
            lock.is_monopoly |= !lock.span.is_flock && locks.iter().any(|it| it.is_monopoly);
            cut(locks, &lock);
            locks.retain(|it| {
                let start = it.span.start;
                let end = it.span.end;
                let is_adjacent = (start == lock.span.end || end == lock.span.start)
                    && *it == Lock { span: Span { start, end, ..lock.span }, ..lock };
                if is_adjacent {
                    (lock.span.start, lock.span.end) =
                        (start.min(lock.span.start), end.max(lock.span.end));
                }
                !is_adjacent
            });
            locks.push(lock);
        });
    }

    /// Changes the locks of a file, in a way that needs no token.
    pub(crate) fn update(&mut self, name: Name, change: impl FnOnce(&mut Vec<Lock>)) {
        let HeldLocks { mut locks, slot: _replaced } = self.held.remove(&name).unwrap_or_default();
        self.count -= locks.len();
        change(&mut locks);
        self.count += locks.len();
        if !locks.is_empty() {
            let slot =
                self.journal.put(RecordKind::Locks, self.session ^ name, self.session, |out| {
                    locks.encode(out)
                });
            self.held.insert(name, HeldLocks { locks, slot });
        }
    }

    fn of(&self, name: Name) -> impl Iterator<Item = &Lock> {
        self.held.get(&name).into_iter().flat_map(|held| &held.locks)
    }
}

/// Removes the range of `gone` from the locks of its owner.
pub(crate) fn cut(locks: &mut Vec<Lock>, gone: &Lock) {
    let cut: Vec<_> = locks.extract_if(.., |it| it.is_changed_by(gone)).collect();
    locks.extend(
        cut.into_iter()
            .flat_map(|it| it.span.without(gone.span).map(move |span| Lock { span, ..it })),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Domain, MountId};

    #[test]
    fn packed_journal_records_still_decode() {
        let mount =
            MountId { name: larder_core::MountName::new("lake").unwrap(), location: "id".into() };
        let packed = b"\x01\x04lake\x02id";
        assert_eq!(JournalField::decode(&mut &packed[..]), Some(Some(mount.clone())));
        let domain = Domain { mount, endpoint: Some("e".into()), root: "s3://b/".into() };
        assert_eq!(Domain::decode(&mut &b"\x04lake\x02id\x01\x01e\x07s3://b/"[..]), Some(domain));
        let lock = Lock {
            span: Span { is_flock: false, is_exclusive: true, start: 2, end: 3 },
            owner: 4,
            inode: 5,
            handle: 6,
            process: 7,
            opener: 8,
            is_unlinked: true,
            is_monopoly: false,
            is_shadow: false,
        };
        assert_eq!(Vec::decode(&mut &[1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 1, 0][..]), Some(vec![lock]));
        let no_process = [0xff, 0xff, 0xff, 0xff, 0x0f];
        let shadow = [&[0, 1, 2, 3, 4, 5, 6][..], &no_process, &no_process, &[1, 0]].concat();
        assert_eq!(Lock::decode(&mut &shadow[..]), Some(lock.shadow()));
    }

    #[test]
    fn a_recall_keeps_the_grant_that_it_has_overtaken() {
        let mut table = FileLockTable::default();
        table.tokens(1).pending = Some(PendingRequest { ticket: 5, span: Span::WHOLE });
        assert_eq!(table.recall(1, 4, Duration::ZERO), []);
        assert_eq!(table.recall(1, 5, Duration::ZERO), [(1, Span::WHOLE)]);
    }

    #[test]
    fn a_report_gives_up_unused_tokens_and_the_grants_on_their_way() {
        let mut table = FileLockTable::default();
        table.tokens(1).spans.push(Span::WHOLE);
        table.tokens(1).pending = Some(PendingRequest { ticket: 5, span: Span::WHOLE });
        assert_eq!(table.report(), []);
        assert!(!table.has_token(1, Span::WHOLE) && table.tokens(1).pending.is_none());
    }
}
