// SPDX-License-Identifier: Apache-2.0
//! Forgets the members that have been silent for a set time, and tells a node that it may be one.
//!
//! A node cannot tell its peers' death from its own isolation, and under autoscaling the dead can
//! outnumber the living, so a majority of the members decides nothing. The seeds do: the cluster is
//! where a new node would join. A node is *connected* while most of its seed addresses answer, or
//! if it has no seeds. Two sides of a partition cannot both be connected.
//!
//! - A node that has not been connected for the expiry time is *cut off*, and stops honouring keys.
//! - A node that has stayed connected for longer forgets those that nobody has heard meanwhile.
//!
//! So a member is cut off, or dead, before key changes stop waiting for it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use larder_client::rights::ReplicatedKeyStore;
use larder_core::{UnixMillis, unblock};
use larder_protocol::member::WorkerId;
use parking_lot::Mutex;

use crate::{heartbeats::HEARTBEAT_INTERVAL, members::Membership, nodes::Cluster};

/// The seeds are probed ten times in the expiry time, and at least this often.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Allows for the time that a node takes to notice that it is cut off, or that a probe has failed.
const MARGIN: Duration = Duration::from_secs(5);

/// The expiry of members, and this node's own standing.
#[derive(Debug)]
struct Expiry {
    after: Duration,
    /// An empty file, whose modification time carries `connected_at` across restarts.
    file: PathBuf,
    /// By the wall clock, which also runs while the machine is suspended or switched off.
    connected_at: Mutex<UnixMillis>,
}

/// Since when each member has been silent while this node was connected. It does no I/O.
#[derive(Debug, Default)]
struct Silences(BTreeMap<WorkerId, Duration>);

impl Expiry {
    /// Restores when this node was last connected. A node without a record starts its time `now`.
    fn open(after: Duration, file: PathBuf, now: UnixMillis) -> Self {
        let modified = fs::metadata(&file).and_then(|it| it.modified());
        let connected_at = modified.map(UnixMillis::from_system_time).unwrap_or_else(|_| {
            save(&file, now);
            now
        });
        Self { after, file, connected_at: Mutex::new(connected_at.min(now)) }
    }

    /// Returns whether the cluster may have forgotten this node.
    fn is_cut_off(&self, now: UnixMillis) -> bool {
        self.disconnected_for(now) > self.after
    }

    fn disconnected_for(&self, now: UnixMillis) -> Duration {
        now.since(*self.connected_at.lock())
    }

    fn probe_interval(&self) -> Duration {
        (self.after / 10).clamp(HEARTBEAT_INTERVAL, PROBE_INTERVAL_MAX)
    }
}

impl Cluster {
    /// Suspends the keys at once if this node is cut off. Returns the task that expires members
    /// `after` that time, and keeps the suspension up to date. `file` records the last connection.
    pub fn expire_members(
        self: Arc<Self>,
        after: Duration,
        file: PathBuf,
        keys: Arc<ReplicatedKeyStore>,
    ) -> impl Future<Output = ()> {
        let now = self.settings.clock.now();
        let expiry = Expiry::open(after, file, now);
        keys.rights().set_suspended(expiry.is_cut_off(now));
        async move {
            tokio::join!(self.stay_connected(&expiry, &keys), self.watch_silences(&expiry, &keys));
        }
    }

    async fn stay_connected(&self, expiry: &Expiry, keys: &ReplicatedKeyStore) {
        let clock = &self.settings.clock;
        loop {
            let began = clock.now();
            if !self.reaches_seeds().await {
                clock.sleep(HEARTBEAT_INTERVAL).await;
                continue;
            }
            if expiry.is_cut_off(clock.now()) {
                keys.rights().set_suspended(true);
            }
            // A node without seeds is the cluster, and has nobody to catch up with.
            if keys.rights().is_suspended()
                && !self.settings.join.is_empty()
                && !keys.fetch_changes().await
            {
                clock.sleep(HEARTBEAT_INTERVAL).await;
                continue;
            }
            *expiry.connected_at.lock() = began;
            keys.rights().set_suspended(false);
            let file = expiry.file.clone();
            let _ = unblock(move || save(&file, began)).await;
            clock.sleep(expiry.probe_interval()).await;
        }
    }

    async fn watch_silences(&self, expiry: &Expiry, keys: &ReplicatedKeyStore) {
        let clock = &self.settings.clock;
        let mut silences = Silences::default();
        loop {
            if expiry.is_cut_off(clock.now()) {
                keys.rights().set_suspended(true);
            }
            let disconnected_for = expiry.disconnected_for(clock.now());
            let is_connected = disconnected_for <= expiry.probe_interval() + MARGIN;
            let warning =
                (!is_connected).then(|| self.disconnection_warning(expiry, disconnected_for));
            self.members_mut().disconnection = warning;
            if !is_connected {
                silences = Silences::default();
            }
            let expired = silences.expired(&self.members(), clock.elapsed(), expiry.after);
            for &node in &expired {
                self.members_mut().forget(node);
                tracing::info!(%node, "removed an expired node from the cluster");
                self.roster_file.changed.notify_one();
            }
            clock.sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Returns whether most seed addresses answer. A name that does not resolve counts as one that
    /// does not.
    async fn reaches_seeds(&self) -> bool {
        let own = &self.settings.me.address;
        let mut seeds = Vec::new();
        let mut unresolved = 0;
        for name in &self.settings.join {
            let found = Vec::from_iter(tokio::net::lookup_host(name).await.into_iter().flatten());
            // The addresses of the other family lead to the same nodes.
            let has_ipv4 = found.iter().any(|it| it.is_ipv4()) && !own.starts_with('[');
            let found = Vec::from_iter(found.iter().filter(|it| it.is_ipv4() == has_ipv4));
            unresolved += usize::from(found.is_empty());
            seeds.extend(found.iter().map(ToString::to_string));
        }
        seeds.sort();
        seeds.dedup();
        let probes =
            seeds.iter().map(|seed| async move { seed == own || self.heartbeat(seed).await });
        let answered = join_all(probes).await.into_iter().filter(|it| *it).count();
        self.settings.join.is_empty() || 2 * answered > seeds.len() + unresolved
    }

    fn disconnection_warning(&self, expiry: &Expiry, disconnected_for: Duration) -> String {
        let consequence = match expiry.after.checked_sub(disconnected_for) {
            Some(left) => format!("will refuse named keys in {} s", left.as_secs()),
            None => "refuses named keys, renames and removals".to_owned(),
        };
        format!(
            "it can't reach most of its join addresses ({}), so it {consequence}; repair the \
             network, or let `join` name nodes that are running",
            self.settings.join.join(", ")
        )
    }
}

impl Silences {
    /// Records which members have been heard from, and returns those that have expired.
    fn expired(&mut self, members: &Membership, now: Duration, after: Duration) -> Vec<WorkerId> {
        let others = members.roster.records().filter(|it| it.is_member() && it.id != members.me.id);
        let silent_since = |id: WorkerId| {
            let (direct, reported) = members.last_contact(id);
            let before = self.0.get(&id).copied().unwrap_or(now);
            (id, direct.max(reported).map_or(before, |heard| heard.max(before)))
        };
        self.0 = others.map(|it| silent_since(it.id)).collect();
        // A twentieth allows for the rates of the clocks.
        let limit = after + after / 20 + MARGIN + members.heartbeat_lag();
        let expired = self.0.iter().filter(|(_, since)| now.saturating_sub(**since) > limit);
        expired.map(|(id, _)| *id).collect()
    }
}

/// If this fails, the next start finds an earlier time, which is safe.
fn save(file: &Path, time: UnixMillis) {
    let opened = File::options().write(true).create(true).truncate(false).open(file);
    if let Err(error) = opened.and_then(|it| it.set_modified(time.to_system_time())) {
        tracing::debug!(%error, file = %file.display(), "cannot record the last contact");
    }
}

#[cfg(test)]
mod tests {
    use larder_protocol::member::Member;

    use super::*;
    use crate::wire::NodeInfo;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn member(id: u64) -> Member {
        Member { id: WorkerId(id), address: format!("10.0.0.{id}:1"), ..Member::default() }
    }

    #[test]
    fn only_a_member_that_nobody_has_heard_expires() {
        let mut members = Membership::new(member(1), NodeInfo::default());
        for id in [2, 3] {
            members.roster.observe(&member(id), id, UnixMillis(0));
        }
        let mut silences = Silences::default();
        assert_eq!(silences.expired(&members, 5 * HOUR, HOUR), [], "the time starts now");
        members.reported.insert(WorkerId(3), 5 * HOUR + HOUR / 2);
        assert_eq!(silences.expired(&members, 6 * HOUR, HOUR), [], "they may still honour keys");
        members.reported.clear();
        assert_eq!(silences.expired(&members, 6 * HOUR + HOUR / 10, HOUR), [WorkerId(2)]);
    }

    #[test]
    fn a_restart_does_not_renew_the_time() {
        let directory = tempfile::tempdir().unwrap();
        let at = |hours: i64| UnixMillis(1_700_000_000_000 + hours * 3_600_000);
        let open = |now| Expiry::open(2 * HOUR, directory.path().join("contact"), now);
        assert!(!open(at(0)).is_cut_off(at(0)));
        assert!(!open(at(1)).is_cut_off(at(1)));
        assert!(open(at(3)).is_cut_off(at(3)));
    }
}
