// SPDX-License-Identifier: Apache-2.0
//! What the FUSE mounts of a node share of their file locks.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use super::{roots::Roots, session::Session};

/// The sessions of a node, and the registers that it knows of.
#[derive(Debug, Default)]
pub(crate) struct NodeLocks {
    pub(crate) roots: Mutex<Roots>,
    sessions: Mutex<BTreeMap<u64, Weak<Session>>>,
}

impl NodeLocks {
    pub(crate) fn add(&self, session: &Arc<Session>) {
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, it| it.strong_count() > 0);
        sessions.insert(session.id, Arc::downgrade(session));
    }

    pub(crate) fn session(&self, id: u64) -> Option<Arc<Session>> {
        self.sessions.lock().get(&id)?.upgrade()
    }

    /// Returns the sessions whose root `selects` accepts.
    pub(crate) fn sessions(&self, selects: impl Fn(&str) -> bool) -> Vec<Arc<Session>> {
        let mut all: Vec<_> = self.sessions.lock().values().filter_map(Weak::upgrade).collect();
        all.retain(|session| session.domain().is_some_and(|it| selects(&it.root)));
        all
    }
}
