// SPDX-License-Identifier: Apache-2.0
//! The pinned directories and tables, and the rules that commands have set, as a replicated map.
//!
//! The entry of a table only names a snapshot. Each node resolves the snapshot to files by itself,
//! from metadata that the cluster has cached. The node's worker then pins the files that the node
//! owns. A released pin keeps its entry, so that a restarting node knows where to look for pages
//! that are still marked.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::FutureExt;
use larder_client::dataset::RoomRequest;
use larder_client::{Caller, Filesystem, FrontEndKind, Grant, Principal, directory};
use larder_core::{ByteSize, Error, Key, Path, Result, UnixMillis, unblock};
use larder_protocol::{
    member::WorkerId,
    wire::{
        dataset::{PinReport, RuleReport},
        job::JobOptions,
        table::{CachePolicy, PinPolicy, TableFile},
    },
};
use larder_replication::{Edit, Replica, ReplicatedMap, Replicator};
use larder_tables::{Snapshot, SnapshotRef, TableReader};
use serde_json::json;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::pin::Pin;
use crate::zones;

/// The name of the map, and of its file in the state directory.
const MAP: &str = "pins";
/// How often to check whether the members of the cluster, and so the owners of files, have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait before a table that could not be read is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The pins that this node has applied.
#[derive(Debug, Default)]
struct AppliedPins {
    tables: BTreeMap<String, AppliedPin>,
    /// The directories that the worker has yet to reclassify.
    changed: BTreeSet<Path>,
    /// `None` if the worker needs them again, because the members have changed.
    rules: Option<Vec<RuleReport>>,
}

#[derive(Debug)]
struct AppliedPin {
    pin: Pin,
    files: Arc<[TableFile]>,
    /// When to resolve the snapshot again, after a failure.
    retry_at: Option<Duration>,
}

/// This node's copy of the map.
#[derive(Debug)]
pub(crate) struct Pins {
    id: WorkerId,
    map: Arc<ReplicatedMap>,
    pub(super) filesystem: Arc<Filesystem>,
    replicator: OnceLock<Arc<Replicator>>,
    applied: tokio::sync::Mutex<AppliedPins>,
}

impl Pins {
    pub(crate) fn open(
        id: WorkerId,
        state: &std::path::Path,
        filesystem: &Arc<Filesystem>,
    ) -> Result<Arc<Self>> {
        let map = ReplicatedMap::open(MAP, state.join(MAP), filesystem.clock().clone())?;
        let filesystem = Arc::clone(filesystem);
        let replicator = OnceLock::new();
        let this = Arc::new(Self { id, map, filesystem, replicator, applied: Default::default() });
        let weak = Arc::downgrade(&this);
        this.map.set_applier(move || {
            let this = weak.upgrade();
            let stopping = || Error::unavailable("the node is stopping");
            async move { this.ok_or_else(stopping)?.apply().await }.boxed()
        });
        Ok(this)
    }

    pub(crate) fn replicate(&self, replicator: &Arc<Replicator>) {
        self.replicator.get_or_init(|| Arc::clone(replicator));
        replicator.register(&self.map);
    }

    /// Pins a directory, or only a snapshot of the table there, in place of its earlier pin.
    pub(crate) async fn pin(
        &self,
        directory: &Path,
        bytes: u64,
        snapshot: Option<&Snapshot>,
        options: &JobOptions,
    ) -> Result<()> {
        let mount = self.filesystem.mount(&directory.mount)?;
        let files = snapshot.map(files_of).unwrap_or_default();
        let JobOptions {
            mut table,
            bytes_per_second,
            pin_seconds,
            zones,
            is_everywhere,
            share,
            ..
        } = options.clone();
        if let Some((table, Snapshot { reference, .. })) = table.as_mut().zip(snapshot) {
            (table.pin, table.delta_version) = (None, reference.delta_version);
            table.metadata_file = Some(reference.path.to_string());
        }
        let end = |seconds: u64| {
            self.filesystem.clock().now().0.saturating_add_unsigned(seconds.saturating_mul(1_000))
        };
        let mut digest = Xxh3::new();
        files.iter().for_each(|file| digest.update(file.path.key.as_str().as_bytes()));
        let mut pin = Pin {
            directory: directory.clone(),
            reload: Some(JobOptions {
                table,
                bytes_per_second,
                zones,
                is_everywhere,
                share,
                ..JobOptions::default()
            }),
            until: pin_seconds.filter(|it| *it > 0).map(end).map(UnixMillis),
            location: mount.location_id(),
            node: (!mount.is_shared).then_some(self.id),
            snapshot: snapshot.map(|it| it.reference.clone()),
            digest: digest.digest(),
            bytes: files.iter().fold(bytes, |sum, it| sum + it.length),
        };
        let key = key_of(&json!([pin.directory, pin.location, pin.node]).to_string());
        {
            let mut applied = self.applied.lock().await;
            // Somebody else may rely on the earlier pin, so only a release shortens or narrows it.
            if let Some(earlier) = self.pins().get(&key).filter(|it| it.is_held()) {
                pin.until = pin.until.zip(earlier.until).map(|(new, old)| new.max(old));
                let zones = zones::union([pin.zones(), earlier.zones()]);
                let is_everywhere = is_everywhere || earlier.is_everywhere();
                let share = pin
                    .share()
                    .or(earlier.share().filter(|it| self.share_bytes(it).is_some()))
                    .map(str::to_owned);
                pin.reload = pin.reload.map(|it| JobOptions { zones, is_everywhere, share, ..it });
            }
            self.check_share(&key, &pin)?;
            if self.pins().get(&key) == Some(&pin) {
                return Ok(());
            }
            self.map.edit(&key, Edit::Put(json!(pin)))?;
            applied.insert(key.clone(), AppliedPin { pin, files, retry_at: None });
        }
        self.confirm(&[key]).await
    }

    fn share_bytes(&self, team: &str) -> Option<u64> {
        let rules = self.filesystem.admin().rules();
        let share = rules.iter().find(|it| it.path.strip_prefix("key ") == Some(team))?;
        share.quota_bytes.filter(|_| share.is_cluster_wide)
    }

    /// Fails if `pin`, in place of the entry `key`, would make a team's pins exceed its share.
    fn check_share(&self, key: &str, pin: &Pin) -> Result<()> {
        let Some(team) = pin.share() else { return Ok(()) };
        let Some(share) = self.share_bytes(team) else {
            return Err(Error::invalid(format!(
                "{team} has no share; run `larder keys set {team} --share SIZE`"
            )));
        };
        let mut others = self.pins();
        others.retain(|other, it| other != key && it.share() == Some(team));
        let left = others.values().map(|it| it.bytes).fold(share, u64::saturating_sub);
        if pin.bytes > left {
            return Err(Error::invalid(format!(
                "{} of files do not fit in the {} that pins leave of the share of {team}; release \
                 a pin, or raise the share",
                ByteSize(pin.bytes),
                ByteSize(left)
            )));
        }
        Ok(())
    }

    /// Returns the pins in effect, whether a load or a rule has made them.
    pub(crate) fn all(&self) -> Vec<PinReport> {
        let of_rules = self.filesystem.admin().rules().into_iter().filter_map(|rule| {
            let bytes = rule.pin_bytes.filter(|it| *it > 0 && rule.cache)?;
            Some(PinReport { path: rule.path, is_rule: true, bytes, ..PinReport::default() })
        });
        let mut pins =
            Vec::from_iter(self.of_loads().into_iter().map(|(pin, _)| pin).chain(of_rules));
        pins.sort_by(|one, other| one.path.cmp(&other.path));
        pins
    }

    /// Returns the pins that loads have made, each with the options that load its files again.
    pub(crate) fn of_loads(&self) -> Vec<(PinReport, Option<JobOptions>)> {
        let describe = |pin: Pin| {
            let report = PinReport {
                path: pin.directory.to_string(),
                is_table: pin.snapshot.is_some(),
                is_rule: false,
                bytes: pin.bytes,
                until: pin.until,
                zones: pin.zones().to_vec(),
                is_everywhere: pin.is_everywhere(),
                share: pin.share().map(str::to_owned),
            };
            (report, pin.reload)
        };
        self.pins().into_values().filter(Pin::is_held).map(describe).collect()
    }

    /// Sets or removes the rule for `path`.
    pub(crate) async fn set_rule(&self, path: &str, rule: Option<&RuleReport>) -> Result<()> {
        let overlaps = |pin: &Pin| {
            pin.is_held()
                && path.parse().map_or(true, |it| {
                    is_within(&pin.directory, &it) || is_within(&it, &pin.directory)
                })
        };
        match rule {
            Some(rule) if !rule.cache && self.pins().values().any(overlaps) => {
                return Err(Error::invalid(format!("{path} has pinned files; see `larder pins`")));
            }
            Some(rule) => {
                self.filesystem.admin().check_rule(rule)?;
                self.check_room_for_rule(rule)?;
            }
            None if self.rules().iter().any(|it| it.path == path) => {}
            None => {
                return Err(Error::not_found(format!(
                    "no command has set a rule for {path}; see `larder rules`"
                )));
            }
        }
        let rule = rule.map(|it| self.with_freshness_time(it));
        self.map.edit(&key_of(path), rule.map_or(Edit::Remove, |it| Edit::Put(json!(it))))?;
        self.confirm(&[key_of(path)]).await
    }

    /// Makes every node revalidate, once, the files of the freshness rules that overlap `path`.
    pub(crate) async fn renew_freshness(&self, path: &Path) -> Result<()> {
        let overlaps = |rule: &RuleReport| {
            rule.path.parse().map_or(true, |it| is_within(path, &it) || is_within(&it, path))
        };
        let now = self.filesystem.clock().now();
        let mut keys = Vec::new();
        for rule in self.rules().into_iter().filter(|it| it.freshness.is_some() && overlaps(it)) {
            let key = key_of(&rule.path);
            let renewed = RuleReport { freshness_since: Some(now), ..rule };
            self.map.edit(&key, Edit::Put(json!(renewed)))?;
            keys.push(key);
        }
        if keys.is_empty() { Ok(()) } else { self.confirm(&keys).await }
    }

    /// Records since when a rule has had its freshness. Setting the same one again changes nothing.
    fn with_freshness_time(&self, rule: &RuleReport) -> RuleReport {
        let same = self
            .rules()
            .into_iter()
            .find(|it| (&it.path, it.freshness) == (&rule.path, rule.freshness));
        let since = same.and_then(|it| it.freshness_since).unwrap_or(self.filesystem.clock().now());
        RuleReport { freshness_since: rule.freshness.map(|_| since), ..rule.clone() }
    }

    /// Releases the pins whose directories match, except those of the configuration. Their files
    /// stay cached until they are evicted.
    pub(crate) async fn release(&self, is_match: impl Fn(&Path) -> bool) -> Result<()> {
        let mut keys = Vec::new();
        for (key, pin) in self.pins() {
            if pin.is_held() && is_match(&pin.directory) {
                self.map.edit(&key, Edit::Put(json!(pin.released())))?;
                keys.push(key);
            }
        }
        for rule in self.rules() {
            if rule.pin_bytes.is_some_and(|it| it > 0)
                && rule.path.parse().is_ok_and(|it| is_match(&it))
            {
                let key = key_of(&rule.path);
                self.map.edit(&key, Edit::Put(json!(RuleReport { pin_bytes: None, ..rule })))?;
                keys.push(key);
            }
        }
        if keys.is_empty() { Ok(()) } else { self.confirm(&keys).await }
    }

    /// Removes the entries that name anything at or below `path`.
    pub(crate) async fn purge(&self, path: &Path) -> Result<()> {
        for (key, pin) in self.pins() {
            if is_within(&pin.directory, path)
                || pin.snapshot.is_some_and(|it| path.covers(&it.path))
            {
                self.map.edit(&key, Edit::Remove)?;
            }
        }
        self.map.save().await
    }

    /// Keeps the worker's pins in line with the map and with `peers`, until the future is dropped.
    pub(crate) async fn run(&self, peers: impl Fn() -> Vec<WorkerId>) {
        let mut changes = self.map.changes();
        let mut applied_with = None;
        loop {
            if let Err(error) = self.apply().await {
                tracing::warn!(%error, "failed to apply pins and rules");
            }
            // Wait after reading the members and capacities, so that the ring has followed them.
            let root = self.any_directory();
            let room = |path| {
                self.filesystem.admin().room(RoomRequest {
                    path,
                    key: None,
                    pins: true,
                    is_everywhere: false,
                    zone: None,
                })
            };
            let members = Some((peers(), root.as_ref().and_then(room)));
            if self.filesystem.clock().timeout(POLL_INTERVAL, changes.changed()).await.is_some() {
                continue;
            }
            if std::mem::replace(&mut applied_with, members) != applied_with {
                let AppliedPins { tables, changed, rules } = &mut *self.applied.lock().await;
                changed.extend(rules.take().iter().flatten().filter_map(|it| it.path.parse().ok()));
                changed.extend(tables.values().flat_map(AppliedPin::directories));
            }
        }
    }

    /// Returns a directory by which to ask for the room of the whole cache.
    pub(super) fn any_directory(&self) -> Option<Path> {
        let mounts = self.filesystem.mounts();
        mounts.iter().max_by_key(|it| it.is_shared).map(|it| directory::root(it.name.clone()))
    }

    /// Saves and applies entries here and on the reachable peers. The others catch up later.
    async fn confirm(&self, keys: &[String]) -> Result<()> {
        match self.replicator.get() {
            Some(replicator) => replicator.confirm(MAP, keys, None).await.local.map(drop),
            None => self.map.commit(None).await.map(drop),
        }
    }

    /// Returns the entries that apply to this node.
    pub(super) fn pins(&self) -> BTreeMap<String, Pin> {
        let applies = |pin: &Pin| {
            let mount = self.filesystem.mount(&pin.directory.mount);
            pin.node.is_none_or(|node| node == self.id)
                && mount.is_ok_and(|mount| mount.location_id() == pin.location)
        };
        let entries = self.map.snapshot();
        let pins = entries.iter().filter_map(|(key, entry)| Some((key.clone(), entry.parse()?)));
        let has_ended = |pin: &Pin| pin.until.is_some_and(|it| it <= self.filesystem.clock().now());
        let current = |(key, pin)| (key, if has_ended(&pin) { pin.released() } else { pin });
        pins.filter(|(_, pin)| applies(pin)).map(current).collect()
    }

    /// Returns whether a pin protects files in this node's zone.
    fn is_in_zone(&self, pin: &Pin) -> bool {
        zones::selects_local(&self.filesystem, &pin.directory.mount, pin.zones())
    }

    fn rules(&self) -> Vec<RuleReport> {
        self.map.snapshot().iter().filter_map(|(_, entry)| entry.parse()).collect()
    }

    async fn apply(&self) -> Result<()> {
        let mut applied = self.applied.lock().await;
        let pins = self.pins();
        let now = self.filesystem.clock().elapsed();
        let AppliedPins { tables, changed, .. } = &mut *applied;
        let removed = tables.extract_if(.., |key, _| !pins.contains_key(key));
        changed.extend(removed.flat_map(|(_, it)| it.directories()));
        for (key, pin) in pins {
            let known = applied.tables.get(&key);
            if known.is_some_and(|it| it.pin == pin && it.retry_at.is_none_or(|at| now < at)) {
                continue;
            }
            let before = known.map(|it| Arc::clone(&it.files)).unwrap_or_default();
            match self.resolve(&pin).await {
                Ok(files) => applied.insert(key, AppliedPin { pin, files, retry_at: None }),
                Err(error) => {
                    tracing::warn!(table = %pin.directory, %error, "failed to read a pinned table");
                    let retry_at = Some(now + RETRY_DELAY);
                    applied.tables.insert(key, AppliedPin { pin, files: before, retry_at });
                }
            }
        }
        let rules = self.rules();
        if applied.changed.is_empty() && applied.rules.as_ref() == Some(&rules) {
            return Ok(());
        }
        let here =
            applied.tables.values().filter(|it| it.pin.is_held() && self.is_in_zone(&it.pin));
        let pins = here.map(AppliedPin::policy).collect();
        let changed = applied.changed.iter().cloned().collect();
        let pinned = CachePolicy { pins, rules: rules.clone(), changed };
        let filesystem = Arc::clone(&self.filesystem);
        unblock(move || filesystem.admin().set_cache_policy(pinned)).await??;
        applied.changed.clear();
        applied.rules = Some(rules);
        Ok(())
    }

    /// Returns the files of a pin's snapshot, or of the table's latest snapshot if the pinned
    /// snapshot has expired.
    async fn resolve(&self, pin: &Pin) -> Result<Arc<[TableFile]>> {
        let Some(wanted) = &pin.snapshot else { return Ok(Arc::default()) };
        let caller = Caller::new(FrontEndKind::Control, Principal::User(u32::MAX));
        let reader = TableReader::new(Arc::clone(&self.filesystem), Grant::deferred(caller));
        let latest = SnapshotRef { path: pin.directory.clone(), delta_version: None, ..*wanted };
        match reader.snapshot(wanted).await {
            Err(error) if !error.is_transient() => Ok(files_of(&reader.snapshot(&latest).await?)),
            found => Ok(files_of(&found?)),
        }
    }
}

impl AppliedPins {
    fn insert(&mut self, key: String, applied: AppliedPin) {
        self.changed.extend(applied.directories());
        let before = self.tables.insert(key, applied);
        self.changed.extend(before.iter().flat_map(AppliedPin::directories));
    }
}

impl AppliedPin {
    fn policy(&self) -> PinPolicy {
        PinPolicy {
            directory: self.pin.directory.clone(),
            table_files: self.pin.snapshot.as_ref().map(|_| Arc::clone(&self.files)),
            bytes: self.pin.bytes,
            is_everywhere: self.pin.is_everywhere(),
            share: self.pin.share().map(str::to_owned),
        }
    }

    /// Returns the table's directory, and those of its files that are elsewhere.
    fn directories(&self) -> BTreeSet<Path> {
        let outside = self.files.iter().filter(|file| !self.pin.directory.covers(&file.path));
        let parents = outside.filter_map(|TableFile { path, .. }| {
            let parent = path.key.as_str().rsplit_once('/').map_or("", |(parent, _)| parent);
            Some(Path::new(path.mount.clone(), Key::new(parent).ok()?))
        });
        parents.chain([self.pin.directory.clone()]).collect()
    }
}

fn files_of(snapshot: &Snapshot) -> Arc<[TableFile]> {
    snapshot.whole_files.iter().chain(&snapshot.parquet_files).cloned().collect()
}

/// Keys are hashes, so that a tombstone holds no name.
fn key_of(name: &str) -> String {
    format!("{:032x}", xxh3_128(name.as_bytes()))
}

/// Returns whether `pinned` is `directory` or below it, with or without a final slash.
pub(crate) fn is_within(pinned: &Path, directory: &Path) -> bool {
    let directory = directory.to_string();
    pinned.is_within(&directory) || directory == format!("{pinned}/")
}
