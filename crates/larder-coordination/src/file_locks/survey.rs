// SPDX-License-Identifier: Apache-2.0
//! The survey, by which nodes agree on the `roots` of registers.
//!
//! Before a process relies on a register, it tells every member of that root, and hears of the
//! roots that overlap it. Each side records a root before it speaks, so of two nodes that begin at
//! once, at least one hears of the other. A node that has answered is asked again only about a file
//! that it had locked through an outer register.
//!
//! Locking: the roots are locked before the sessions and their tables, and never across an await.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use larder_core::{Error, Result, TaskKind};

use super::{
    node::NodeLocks,
    register::is_in_use,
    roots::{Blocker, is_above},
};
use crate::{
    environment::Environment,
    protocol::{Domain, KnownRoots, LockTarget, Name, NodeMessage, SurveyReply},
};

/// The surveys of a node that is part of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct Survey {
    pub(crate) node: Arc<NodeLocks>,
    pub(crate) environment: Arc<Environment>,
}

impl Survey {
    /// Returns a node that has locked one of `names` through a register above `root`. Further roots
    /// may be known afterwards.
    ///
    /// Fails if a node that uses such a register does not answer.
    pub(crate) async fn find_outer_holder(
        &self,
        root: &str,
        names: &[Name],
    ) -> Result<Option<u64>> {
        let Environment { host, clock, .. } = &*self.environment;
        let roots = &self.node.roots;
        if roots.lock().learn(root).is_settled() {
            return Ok(None);
        }
        let roster = host.roster();
        roots.lock().learn(root).update_members(roster, host.node());
        let blockers = roots.lock().blockers(root, names);
        self.ask(root, blockers.into_iter().map(Blocker::node).collect()).await;

        let overdue = roots.lock().learn(root).take_overdue(clock.since_boot());
        if !overdue.is_empty() {
            let survey = self.clone();
            let root = root.to_owned();
            TaskKind::Probe.spawn(async move { survey.ask(&root, overdue).await });
        }
        match roots.lock().blockers(root, names).first() {
            None => Ok(None),
            Some(Blocker::Holder(node)) => Ok(Some(*node)),
            Some(Blocker::Unknown(node)) => Err(no_answer(*node, root)),
        }
    }

    /// Looks in the store for the roots between `domain` and `target` that silent nodes use.
    pub(crate) async fn search_store(&self, domain: &Domain, target: &LockTarget) -> Result<()> {
        let roots = &self.node.roots;
        for directory in target.directories_below(domain) {
            if !roots.lock().learn(&domain.root).needs_search(directory) {
                continue;
            }
            if is_in_use(&self.environment, &domain.at(directory)).await? {
                roots.lock().learn(directory);
            } else {
                roots.lock().learn(&domain.root).record_search(directory);
            }
        }
        Ok(())
    }

    /// Asks the nodes that use the register at `root` whether they have locked one of `names`.
    ///
    /// Fails if one of them does not answer.
    pub(crate) async fn is_locked_by_users(
        &self,
        root: &str,
        names: &[Name],
        own_session: u64,
    ) -> Result<bool> {
        let host = &self.environment.host;
        let users = self.node.roots.lock().learn(root).facts.users.clone();
        let mut nodes = host.roster().nodes;
        nodes.push(host.node());
        nodes.retain(|it| users.contains(it));
        self.is_locked_by(nodes, root, names, own_session).await
    }

    /// Asks `nodes` whether they have locked one of `names` through the register at `root`.
    ///
    /// Fails if one of them does not answer.
    pub(crate) async fn is_locked_by(
        &self,
        nodes: Vec<u64>,
        root: &str,
        names: &[Name],
        own_session: u64,
    ) -> Result<bool> {
        let message = &NodeMessage::Locked { root: root.to_owned(), own_session };
        let calls = nodes.into_iter().map(|node| async move {
            let reply = self.environment.call_node::<BTreeSet<Name>>(node, message).await;
            reply.map_err(|cause| no_answer(node, root).with_source(cause))
        });
        let replies: Vec<_> = join_all(calls).await.into_iter().collect::<Result<_>>()?;
        Ok(replies.iter().any(|locked| names.iter().any(|it| locked.contains(it))))
    }

    /// See [`NodeMessage::Locked`].
    pub(crate) fn locked_at(&self, root: &str, except_session: u64) -> Option<BTreeSet<Name>> {
        let sessions = self.node.sessions(|it| it == root);
        let others = sessions.iter().filter(|it| it.id != except_session && !it.has_ended());
        (!self.environment.has_just_restarted())
            .then(|| others.flat_map(|it| it.locked_names()).collect())
    }

    /// See [`NodeMessage::Survey`].
    pub(crate) fn answer(&self, root: &str, known: KnownRoots) -> SurveyReply {
        self.node.roots.lock().merge(known);
        SurveyReply { locked: self.locked_above(root), known: self.known_around(root) }
    }

    async fn ask(&self, root: &str, nodes: Vec<u64>) {
        if nodes.is_empty() {
            return;
        }
        let message =
            &NodeMessage::Survey { root: root.to_owned(), known: self.known_around(root) };
        let calls = nodes.into_iter().map(|node| async move {
            let reply = self.environment.call_node(node, message).await;
            let SurveyReply { known, locked } = reply.unwrap_or_default();
            let mut roots = self.node.roots.lock();
            roots.merge(known);
            roots.learn(root).record(node, locked, self.environment.clock.since_boot());
        });
        join_all(calls).await;
    }

    /// Returns what this node knows of the roots that overlap `root`.
    fn known_around(&self, root: &str) -> KnownRoots {
        let overlapping = self.node.roots.lock().overlapping(root);
        let mut known = KnownRoots::new();
        for uri in &overlapping {
            let is_inner = overlapping.iter().any(|outer| is_above(outer, uri));
            let is_clear = is_inner && self.locked_above(uri).is_some_and(|it| it.is_empty());
            let mut roots = self.node.roots.lock();
            let facts = &mut roots.learn(uri).facts;
            facts.cleared.extend(is_clear.then(|| self.environment.host.node()));
            known.insert(uri.clone(), facts.clone());
        }
        known
    }

    /// Returns the files that this node has locked through registers above `root`, if it can tell.
    fn locked_above(&self, root: &str) -> Option<BTreeSet<Name>> {
        if self.environment.has_just_restarted() {
            return None;
        }
        self.node.roots.lock().learn(root).has_reported = true;
        let mut names = BTreeSet::new();
        for session in self.node.sessions(|outer| is_above(outer, root)) {
            names.extend(session.locked_names());
        }
        Some(names)
    }
}

fn no_answer(node: u64, root: &str) -> Error {
    Error::unavailable(format!(
        "node {node:016x} may hold locks in {root} and does not respond; if it is gone for good, \
         run `larder forget {node:016x}`"
    ))
}
