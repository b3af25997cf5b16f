// SPDX-License-Identifier: Apache-2.0
//! Validates the cluster settings and joins the cluster.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use larder_cluster::{
    Cluster, ClusterKey, ClusterSettings, LocalServices, MountPeers, NodeInfo, PeerFrontEnd,
};
use larder_coordination::UnsavedExchange;
use larder_core::{Clock, Error, Random, Result, StoreKind};
use larder_protocol::member::{Member, WorkerId};
use tokio::task::JoinSet;

use super::{
    caches::ResolvedCache,
    components::ServerComponents,
    peer_routes::{PeerRouteClient, PeerRouteServer},
};
use crate::{
    config::{self, Config},
    state::{StateDirectory, check_state},
    state_location::base_directory,
};

/// The file in the state directory that lists the cluster's members.
const MEMBERS: &str = "members";
/// The file whose modification time is when this node last reached its seeds.
const LAST_CONTACT: &str = "last-contact";
/// The file with the generated cluster key, beside the user's default state directory.
const USER_KEY: &str = "larder.cluster-key";
/// The least time between two passes over the announced directories of all nodes.
const QUEUE_HOLDERS_PAUSE: Duration = Duration::from_secs(1);
/// A shorter expiry would not outlast a few heartbeats.
const EXPIRY_MIN: Duration = Duration::from_secs(5);
/// How long the check before a restart waits for a seed node.
const SEED_WAIT_MAX: Duration = Duration::from_secs(3);

/// A node whose peer listener is bound, but which has not announced itself yet.
pub(super) struct PendingJoin {
    front_end: PeerFrontEnd,
    nodes: Arc<Cluster>,
    about: NodeInfo,
    clock: Clock,
    secret: ClusterKey,
    last_contact_file: PathBuf,
}

/// Binds the peer listener, or returns `None` for a standalone node.
///
/// Fails if the address cannot be bound or is unreachable, the key is missing, or a member of a
/// cluster would run alone.
pub(super) fn join(
    config: &Config,
    id: WorkerId,
    zone: String,
    caches: &[ResolvedCache],
    state: &StateDirectory,
    clock: &Clock,
) -> Result<Option<PendingJoin>> {
    let settings = &config.cluster;
    check_peer_address(settings)?;
    let Some(address) = settings.listen.map(|listen| listen.0) else {
        check_may_run_alone(&state.path(MEMBERS), id)?;
        return Ok(None);
    };
    let capacity_bytes = caches.iter().fold(0_u64, |sum, cache| sum.saturating_add(cache.size.0));
    let weight = if settings.cache_only { 0 } else { larder_cluster::weight_of(capacity_bytes) };
    let join = settings.join.clone().unwrap_or_default();
    let key = key_of(settings)?;
    let front_end = PeerFrontEnd::bind(address, key.clone())?;
    let address = settings.advertise.clone().unwrap_or(front_end.address()?.to_string());
    let me = Member { address, zone, id, weight, ..Member::default() };
    let tls = settings.tls;
    let clock = clock.clone();
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let instance = Random::new().next();
    let about = NodeInfo {
        instance,
        version,
        capacity_bytes,
        now: clock.now(),
        expire_after_s: settings.expire_after.map(|after| after.0.as_secs()),
        ..NodeInfo::default()
    };
    let secret = key.clone();
    let roster_file = state.path(MEMBERS);
    let settings = ClusterSettings { me, join, roster_file, key, tls, clock: clock.clone() };
    let nodes = Cluster::new(settings, about.clone())?;
    let last_contact_file = state.path(LAST_CONTACT);
    Ok(Some(PendingJoin { front_end, nodes, about, clock, secret, last_contact_file }))
}

/// Validates the expiry of members, and that other nodes could connect to the advertised address.
pub(super) fn check(settings: &config::Cluster) -> Result<()> {
    if settings.expire_after.is_some_and(|after| after.0 < EXPIRY_MIN) {
        return Err(Error::invalid("expire_after must be at least 5s; leave it out for no expiry"));
    }
    let Some(advertised) = &settings.advertise else { return Ok(()) };
    let is_reachable = |it: http::uri::Authority| {
        it.port_u16().is_some_and(|port| port > 0) && !matches!(it.host(), "" | "0.0.0.0" | "[::]")
    };
    if advertised.parse().is_ok_and(is_reachable) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "advertise: '{advertised}' is not a HOST:PORT that other nodes can reach"
    )))
}

/// Validates the peer listen address.
///
/// Fails with `Invalid` if other nodes could not reach it, or if other machines could, which
/// lack the generated key.
pub fn check_peer_address(settings: &config::Cluster) -> Result<()> {
    let Some(address) = settings.listen.map(|listen| listen.0) else {
        if settings.join.as_ref().is_none_or(Vec::is_empty) {
            return Ok(());
        }
        return Err(Error::invalid(
            "joining a cluster requires a listen address; use --peer-listen ADDR:PORT with an \
             address of this machine that other nodes can reach",
        ));
    };
    if address.ip().is_unspecified() && settings.advertise.is_none() {
        return Err(Error::invalid(format!(
            "--peer-listen {address}: this address would be advertised to other nodes, which \
             cannot connect to it; use a reachable one, or add --peer-advertise HOST:PORT"
        )));
    }
    if settings.key_file.is_none() && !address.ip().is_loopback() {
        return Err(Error::invalid(format!(
            "--peer-listen {address}: nodes on several machines need a cluster key; generate \
             one with `openssl rand -hex 32 > FILE` and pass it to every node with --cluster-key \
             FILE"
        )));
    }
    Ok(())
}

/// Checks that a seed node would tell a node without mounts those of the cluster. Does not join.
///
/// Fails if there are seeds, and none answers.
pub(super) async fn check_seeds(settings: &config::Cluster, state: &Path) -> Result<()> {
    let Some(listen) = settings.listen else { return Ok(()) };
    let address = settings.advertise.clone().unwrap_or_else(|| listen.0.to_string());
    let settings = ClusterSettings {
        me: Member { address, ..Member::default() },
        join: settings.join.clone().unwrap_or_default(),
        roster_file: state.join(MEMBERS),
        key: key_of(settings)?,
        tls: settings.tls,
        clock: Clock::system(),
    };
    let nodes = Cluster::new(settings, NodeInfo::default())?;
    if !nodes.seeds().is_empty() {
        larder_mounts::wait_for_informed_node(&*nodes, &Clock::system(), SEED_WAIT_MAX).await?;
    }
    Ok(())
}

/// Checks that the node in the directory `state` could start again with `settings`.
pub(super) fn check_next_start(settings: &config::Cluster, state: &Path) -> Result<()> {
    check_peer_address(settings)?;
    if settings.listen.is_some() {
        return key_of(settings).map(drop);
    }
    let id = check_state(state)?.unwrap_or_default();
    check_may_run_alone(&state.join(MEMBERS), id)
}

/// Fails for a member of a cluster. Alone, it would accept keys that the cluster has revoked, serve
/// what was purged, and ignore the others' locks.
fn check_may_run_alone(roster: &Path, id: WorkerId) -> Result<()> {
    if !larder_cluster::is_cluster_member(roster, id) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "this node is a member of a cluster, and without --peer-listen it would miss the \
         cluster's key changes, purges and locks; to rejoin, start it with --peer-listen as \
         before; to leave, do that and run `larder leave`, or run `larder forget {id}` on another \
         node and remove {}",
        roster.display()
    )))
}

/// Returns the configured key, or else the one that is generated for this user.
fn key_of(settings: &config::Cluster) -> Result<ClusterKey> {
    if let Some(file) = &settings.key_file {
        return ClusterKey::read(file);
    }
    let directory = base_directory("XDG_STATE_HOME", ".local/state").ok_or_else(|| {
        Error::invalid(
            "no home directory found for a cluster key; name one with --cluster-key FILE",
        )
    })?;
    ClusterKey::of_user(&directory.join(USER_KEY))
}

impl PendingJoin {
    /// Announces this node and starts reading from peers. Runs until the returned `JoinSet` is
    /// dropped.
    pub(super) fn start(self, components: &ServerComponents) -> (JoinSet<()>, Option<ClusterKey>) {
        let Self { front_end, nodes, about, clock, secret, last_contact_file } = self;
        let ServerComponents {
            worker, filesystem, jobs, key_store, observer, uploads, mounts, ..
        } = components;
        components.cluster.get_or_init(|| Arc::clone(&nodes));
        mounts.set_peers(Arc::clone(&nodes) as _);
        let client = Arc::new(PeerRouteClient(Arc::clone(&nodes)));
        uploads.share(Arc::clone(&client) as _);
        observer.set_peers(client);
        // Clusters without a chosen key share one lock register. Its name must not depend on the
        // generated key, or a node that has generated a new one would overlook the others' locks.
        let chosen_key = Some(&secret).filter(|key| !key.is_generated());
        super::lock_host::connect(components, &nodes, chosen_key);
        components.replicator.set_transport(Arc::clone(&nodes) as _);
        key_store.set_cluster(Arc::clone(&nodes) as _);
        let services = LocalServices {
            filesystem: Arc::clone(filesystem),
            peer_service: Arc::clone(worker) as _,
            replicator: Arc::clone(&components.replicator),
            file_lists: Arc::new(jobs.clone()),
            delegated: Arc::new(PeerRouteServer {
                filesystem: Arc::clone(filesystem),
                stats: Arc::clone(observer),
                uploads: Arc::clone(uploads),
                locks: Arc::clone(&components.locks),
                mounts: Arc::clone(mounts),
                admin: components.admin.clone(),
            }),
        };
        let mut running = JoinSet::new();
        running.spawn(front_end.run(Arc::clone(&nodes), services));
        if let Some(exchange) = components.locks.unsaved_exchange() {
            running.spawn(keep_queue_holders(exchange, Arc::clone(&nodes), clock.clone()));
        }
        if let Some(after) = about.expire_after_s.map(Duration::from_secs) {
            let keys = Arc::clone(key_store);
            running.spawn(Arc::clone(&nodes).expire_members(after, last_contact_file, keys));
        }
        let answering = Arc::clone(worker);
        let mounted = Arc::clone(filesystem);
        // Evaluated on every call, because mounts come and go.
        let shared = move || -> BTreeMap<_, _> {
            let mounts = mounted.mounts();
            let shared =
                mounts.iter().filter(|mount| mount.is_shared && mount.kind != StoreKind::Snapshot);
            shared.map(|mount| (mount.name.clone(), mount.location_id())).collect()
        };
        let endpoints = Arc::clone(&components.endpoints);
        let address = nodes.address().to_owned();
        let cluster = Arc::clone(&nodes);
        endpoints.peers.get_or_init(|| Box::new(move || cluster.s3_urls()));
        let about = move || NodeInfo {
            s3_url: endpoints.s3_url(&address),
            now: clock.now(),
            capacity_bytes: answering.serving_capacity(),
            hit_ratio: answering.hit_ratio(),
            mounts: shared(),
            rules_digest: Some(answering.rules_digest()),
            ..about.clone()
        };
        running.spawn(Arc::clone(&nodes).run(key_store.saved_peer_addresses(), about));
        worker.set_peers(Arc::clone(&nodes) as _);
        running.spawn(worker.keep_peers_consistent());
        jobs.set_peers(Arc::clone(&nodes) as _, &components.replicator);
        running.spawn(Arc::clone(mounts).follow_twin(nodes.watch_twin()));
        running.spawn(Arc::clone(mounts).keep_publishing());
        (running, Some(secret))
    }
}

/// Tells the cluster which nodes have announced queued changes, whenever that changes.
async fn keep_queue_holders(exchange: Arc<UnsavedExchange>, nodes: Arc<Cluster>, clock: Clock) {
    let mut changes = exchange.watch_peer_directories();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        nodes.set_queue_holders(exchange.peer_directories().iter().map(|it| WorkerId(it.node)));
        clock.sleep(QUEUE_HOLDERS_PAUSE).await;
    }
}
