// SPDX-License-Identifier: Apache-2.0
//! Decides which nodes work on a job. There is no coordinator: an idle node claims unstarted ranges
//! (`range_table`), including those of nodes it considers dead.

use std::{collections::BTreeMap, time::Duration};

use larder_client::MountRecord;
use larder_core::{Error, MountName, Result, SnapshotName};
use larder_protocol::{
    member::WorkerId,
    wire::job::{Job, JobKind, JobOptions, Voter},
};

use crate::{
    engine::scheduler::Scheduler,
    kinds::{self, kind::Properties},
    location::directory::{FILE, is_local},
    state::rounds::ZONE_REVISION,
};

impl Scheduler {
    /// Returns the reachable peers.
    pub(crate) fn live_peers(&self) -> Vec<WorkerId> {
        self.peers.get().map(|peers| peers.reachable()).unwrap_or_default()
    }

    /// Returns the processes of the peers that own data, unless they are away for over `grace`.
    pub(crate) fn serving_peers(&self, grace: Duration) -> Vec<Voter> {
        let Some(peers) = self.peers.get() else { return Vec::new() };
        let serving = peers.serving(grace);
        peers
            .voters()
            .into_iter()
            .filter(|it| it.instance != 0 && serving.contains(&it.node))
            .collect()
    }

    /// Splits each mount's rate limits between this node and the peers running jobs on it.
    pub(crate) fn share_budgets(&self, present: &[WorkerId]) {
        let at_work = self.registry.active_nodes();
        self.seams.budgets.set_active_peers(|mount| {
            let nodes = at_work.get(mount).into_iter().flatten();
            nodes.map(|node| u32::from(*node != self.id && present.contains(node))).sum()
        });
    }

    /// Returns the nodes that may run a job, including this one, in the same order on every node.
    pub(crate) fn candidate_nodes(&self, job: &Job) -> Vec<WorkerId> {
        let peers = self.peers.get().filter(|_| !job.is_local);
        let mut nodes = peers.map(|peers| peers.reachable()).unwrap_or_default();
        nodes.push(self.id);
        nodes.sort();
        nodes.dedup();
        // Put the originating node first, so that a small job runs there.
        let first = nodes.iter().position(|node| *node == job.node).unwrap_or(0);
        nodes.rotate_left(first);
        nodes
    }

    /// Returns whether this node is the job's planner, which lists its keys. The planner is the
    /// node that started the job or, if that node is gone, the first node working on the job.
    pub(crate) fn is_planner(&self, job: &Job, nodes: &[WorkerId]) -> bool {
        if nodes.contains(&job.node) {
            return job.node == self.id;
        }
        let at_work = self
            .registry
            .with_job(&job.id, |tracked| tracked.table.active_nodes())
            .unwrap_or_default();
        !nodes.iter().take_while(|node| **node != self.id).any(|node| at_work.contains(node))
    }

    /// Returns whether this node can run a job: it supports the job's revision, and the job's mount
    /// names refer to the same stores here.
    pub(crate) fn can_run(&self, job: &Job) -> bool {
        let is_same = |(name, location): (&MountName, &String)| {
            self.filesystem
                .mount(name)
                .is_ok_and(|mount| mount.is_shared && mount.location_id() == *location)
        };
        let is_understood = job.options.revision.is_none_or(|revision| revision <= ZONE_REVISION);
        let is_shared = !job.is_local && !kinds::of(&job.work).properties().is_node_bound;
        job.node == self.id || (is_shared && is_understood && job.places.iter().all(is_same))
    }

    /// Rejects a job if one of its mounts now refers to a different store under the same name.
    pub(crate) fn check_mounts(&self, job: &Job) -> Result<()> {
        let (_, paths) = job.work.command_line();
        let names = paths.into_iter().chain(job.options.backup_dir.as_deref());
        let has_moved = |name: &&str| {
            let mount = self.filesystem.resolve(name).ok().filter(|_| !is_local(name));
            let mount = mount.and_then(|it| self.filesystem.mount(&it.mount).ok());
            // A node mounts a snapshot only when it needs it.
            let has_snapshot = job.places.keys().any(|it| SnapshotName::parse(it).is_ok());
            mount.is_some_and(|it| !job.places.contains_key(&it.name) && !has_snapshot)
        };
        if let Some(name) = names.into_iter().find(has_moved).filter(|_| !job.places.is_empty()) {
            let problem = format!("{name} is in another mount than when the job started");
            return Err(Error::invalid(problem + "; start a new job"));
        }
        let is_other = |(name, location): &(&MountName, &String)| {
            self.filesystem.mount(name).is_ok_and(|mount| mount.location_id() != **location)
        };
        job.places.iter().find(is_other).map_or(Ok(()), |(name, _)| {
            Err(Error::invalid(format!(
                "mount {name} refers to a different location than when the job started; start a \
                 new job"
            )))
        })
    }

    /// Returns the store location of each mount that a job uses, and whether only this node can run
    /// it.
    pub(crate) fn resolve_mounts(
        &self,
        work: &JobKind,
        options: &JobOptions,
    ) -> Result<(BTreeMap<MountName, String>, bool)> {
        let Properties { is_node_bound, needs_mounts, .. } = kinds::of(work).properties();
        let (_, paths) = work.command_line();
        let names = paths.into_iter().chain(options.backup_dir.as_deref());
        let mut places = BTreeMap::new();
        let mut is_alone = is_node_bound;
        for name in names {
            if is_local(name) {
                is_alone = true;
                continue;
            }
            let path = self.filesystem.resolve(name)?;
            let hinted = |error: Error| match needs_mounts {
                true => error,
                false => {
                    let hint = format!("for a local path, use {FILE}{name}");
                    Error::new(error.kind(), format!("{error}; {hint}"))
                }
            };
            let mount: MountRecord = self.filesystem.mount(&path.mount).map_err(hinted)?;
            is_alone |= !mount.is_shared;
            places.insert(path.mount, mount.location_id());
        }
        Ok((places, is_alone))
    }
}
