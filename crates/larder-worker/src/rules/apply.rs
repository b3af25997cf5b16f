// SPDX-License-Identifier: Apache-2.0
//! Applies rule changes.
//!
//! After a rule change and at startup, cached data is reclassified in the background. Every cached
//! file under the path of an old or new rule is assigned the page store class of the rule that now
//! applies, or is dropped if it must not be cached.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    thread,
};

use larder_core::{
    Clock, ContentId, Error, FileStatus, Freshness, Key, Path, Result, TaskKind, UnixMillis,
};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::{ContentClass, PageStore};
use larder_protocol::{mounts::MountRecord, wire::message::RuleReport};

use super::{
    active::{ActiveRules, RulesRevision},
    freshness::{KnownTables, LogListings},
    pins::PinnedFiles,
    rule::{Rule, RulePath},
    set::{CacheDecision, RuleSet},
};
use crate::{
    metadata::is_trace_key,
    mount::{FreshnessRule, Mount, WorkerMounts},
    peers::PeerRouter,
    resources::Resources,
};

/// Number of files reclassified per batch.
const BATCH_SIZE: usize = 1_000;
/// Maximum number of one-minute waits for the page store to load its index.
const LOAD_WAITS_MAX: u32 = 60;

/// Decides how each file is cached, and applies rule changes to cached data.
#[derive(Debug)]
pub(crate) struct RuleEngine {
    pub(super) active: ActiveRules,
    mounts: Arc<WorkerMounts>,
    router: Arc<PeerRouter>,
    meta: Arc<MetaStore>,
    pub(super) pages: Arc<PageStore>,
    pub(super) clock: Clock,
    pub(super) log_listings: LogListings,
    pub(super) known_tables: KnownTables,
}

impl RuleEngine {
    pub(crate) fn new(
        resources: &Resources,
        router: &Arc<PeerRouter>,
        initial: &Arc<RuleSet>,
    ) -> Arc<Self> {
        resources.mounts.freshness.set(initial.effective().map(freshness_rule), UnixMillis(0));
        Arc::new(Self {
            active: ActiveRules::new(Arc::clone(initial)),
            mounts: Arc::clone(&resources.mounts),
            router: Arc::clone(router),
            meta: Arc::clone(&resources.meta),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            log_listings: LogListings::default(),
            known_tables: KnownTables::default(),
        })
    }

    /// Replaces all path rules. Cached data is reclassified in the background. A rule may name a
    /// mount that is added later.
    pub(crate) fn set_rules(self: &Arc<Self>, rules: Vec<Rule>) -> Result<()> {
        crate::check_rules(&rules)?;
        self.replace_rules(rules, |rule| !rule.is_configured(), None)
    }

    /// Replaces the per-access-key cache quotas.
    pub(crate) fn set_shares(self: &Arc<Self>, shares: Vec<Rule>) -> Result<()> {
        self.replace_rules(shares, |rule| !rule.is_share(), None)
    }

    /// Replaces what commands have set, and reclassifies the files in the `changed` directories.
    pub(crate) fn set_policy(
        self: &Arc<Self>,
        pinned: PinnedFiles,
        changed: &[Path],
    ) -> Result<()> {
        let stays = |it: &Rule| it.is_configured() || it.is_share();
        self.replace_rules(Vec::new(), stays, Some((pinned, changed)))
    }

    /// Checks that a command may set `rule`.
    pub(crate) fn check_addition(&self, rule: Rule) -> Result<()> {
        let mount = rule.path.path().map(|it| self.mount_of(it)).transpose()?.flatten();
        let revalidates_always = mount.is_some_and(|it| it.record.freshness == Freshness::Always);
        if revalidates_always && rule.freshness.is_some_and(|it| it != Freshness::Always) {
            return Err(Error::invalid(format!(
                "the mount of {} revalidates at each open, and no rule extends that; give the \
                 mount another freshness, and set `always` in rules where it is needed",
                rule.path
            )));
        }
        let mut rules = self.current().by_length.clone();
        if rules.extract_if(.., |it| it.path == rule.path).any(|it| it.is_configured()) {
            let remedy = "remove it there and run `larder reload`";
            return Err(Error::invalid(format!(
                "the configuration has a rule for {}; {remedy}",
                rule.path
            )));
        }
        crate::check_rules(&[rules, vec![rule]].concat())
    }

    /// Returns the mount that has `path`, or `None` if the path only leads to mounts.
    fn mount_of(&self, path: &str) -> Result<Option<Arc<Mount>>> {
        let records = Vec::from_iter(self.mounts.all().map(|it| it.record.clone()));
        let points = MountRecord::points(&records);
        let path = points.resolve(path)?;
        let leads_to_mounts = !points.contains(&path.mount) && !points.inside(&path).is_empty();
        (!leads_to_mounts).then(|| self.mounts.get(&path.mount)).transpose()
    }

    fn replace_rules(
        self: &Arc<Self>,
        mut rules: Vec<Rule>,
        stays: fn(&Rule) -> bool,
        pins: Option<(PinnedFiles, &[Path])>,
    ) -> Result<()> {
        let _guard = self.active.update_lock.lock();
        let is_clustered = self.router.cluster().is_some();
        let is_reload = pins.is_none();
        rules.extend(self.active.current().by_length.iter().filter(|rule| stays(rule)).cloned());
        let (pinned, changed) = pins.unwrap_or_else(|| (self.current().pinned.clone(), &[]));
        rules.extend(pinned.rules.iter().cloned());
        // A configured rule overrides that of a command.
        rules.sort_by_key(|it| (it.path.clone(), it.is_cluster_wide));
        rules.dedup_by(|one, other| one.path == other.path);
        let rules = RuleSet::new(rules)?.with_pins(pinned);
        let previous = self.active.replace(&rules, || self.pages.set_classes(rules.classes()))?;
        // Peers have told this node of changes only for as long as the earlier rules required.
        let unknown_until =
            if is_clustered || is_reload { self.clock.steady() } else { UnixMillis(0) };
        self.mounts.freshness.set(rules.effective().map(freshness_rule), unknown_until);
        let moved = rules.pinned.directories.iter().filter(|it| {
            previous
                .pinned
                .directories
                .iter()
                .any(|old| old.path == it.path && old.class != it.class)
        });
        let changed = changed.iter().chain(moved.map(|it| &it.path));
        self.active.extend_pending(changed.filter_map(|it| it.to_string().parse().ok()));
        match previous.by_length == rules.by_length {
            true => self.spawn_reclassification(&[]),
            false => self.spawn_reclassification(&[&previous, &rules]),
        }
    }

    /// Returns the settings and usage of each rule.
    pub(crate) fn rule_reports(&self) -> Vec<RuleReport> {
        let rules = self.active.current();
        let PinnedFiles { rule, names, .. } = &rules.pinned;
        let pinned = (!names.is_empty()).then(|| RuleReport {
            path: format!("{}: {}", self.rule_report(rule).path, names.join(", ")),
            ..self.rule_report(rule)
        });
        rules.by_length.iter().rev().map(|rule| self.rule_report(rule)).chain(pinned).collect()
    }

    pub(crate) fn rule_report(&self, rule: &Rule) -> RuleReport {
        let rules = self.current();
        let mut report = rule.report();
        report.resident_bytes = (rules.pinned_against(rule) as f64 * rules.pinned.fraction) as u64;
        for usage in
            self.pages.class_usage().iter().filter(|it| rules.counts_for(it.class, &rule.path))
        {
            report.resident_bytes += usage.bytes;
            report.resident_files += usage.files;
        }
        if rule.path == RulePath::PINNED_TABLES && !rules.pinned.directories.is_empty() {
            "pinned".clone_into(&mut report.path);
        }
        report
    }

    /// Reclassifies the paths covered by `rules`, and any left over from earlier changes, on a
    /// background thread. The thread exits when the worker is dropped or the rules change again.
    pub(crate) fn spawn_reclassification(self: &Arc<Self>, rules: &[&RuleSet]) -> Result<()> {
        let paths = self.active.add_pending(rules);
        if paths.is_empty() {
            return Ok(());
        }
        let engine = Arc::downgrade(self);
        let revision = self.active.revision();
        let task = move || {
            if let Err(error) = reclassify(&engine, revision, &paths) {
                tracing::warn!(%error, "failed to apply the rules to cached data");
            }
        };
        let task = TaskKind::Maintenance.track_blocking(task);
        let spawned = thread::Builder::new().name("larder-rules".to_owned()).spawn(task);
        let message = "failed to start the thread that applies cache rules";
        spawned.map(drop).map_err(|error| Error::unavailable(message).with_source(error))
    }

    /// Reapplies the rules to a file after one of its pages was cached under rule revision
    /// `revision`, if the rules have changed since. This is needed because the background
    /// reclassification may have visited the file before that page was written.
    pub(crate) fn reapply_rules(&self, path: &Path, content: ContentId, revision: u64) {
        if self.active.revision() == revision {
            return;
        }
        if let Err(error) = self.apply_rules(path, content, &self.active.current()) {
            tracing::warn!(%path, %error, "failed to apply the current rules to a cached file");
        }
    }

    /// Pins the cached pages of a file again that a listing had lacked.
    pub(crate) fn restore_pin(&self, mount: &Mount, path: &Path, status: &FileStatus) {
        let rules = self.current();
        if rules.pinned.names.is_empty() && rules.by_length.iter().all(|it| it.pin.is_none()) {
            return;
        }
        let content = mount.content_id(&path.key, &status.version);
        if self.pages.rule_of(content).is_some_and(|it| it.class == ContentClass::NONE)
            && let CacheDecision::Cache(class) = rules.cache_decision(path, None)
        {
            self.pages.classify(content, class);
        }
    }

    fn apply_rules(&self, path: &Path, content: ContentId, rules: &RuleSet) -> Result<()> {
        let share = self.pages.rule_of(content).and_then(|it| rules.share_in(it.class));
        match rules.cache_decision(path, share) {
            CacheDecision::Cache(class) => self.pages.classify(content, class),
            CacheDecision::Bypass => drop(self.pages.remove(content)?),
        }
        Ok(())
    }

    /// Reclassifies one batch of files following `after`. Returns the last key, or `None` when
    /// done.
    fn reclassify_batch(
        &self,
        mount: &Mount,
        prefix: &str,
        after: Option<&Key>,
    ) -> Result<Option<Key>> {
        let found = self.meta.statuses(&mount.record.name, prefix, after, BATCH_SIZE)?;
        let rules = self.active.current();
        for (key, known) in found.iter().filter(|(key, _)| !is_trace_key(key)) {
            let MetadataEntry { state: PathState::Present(status), .. } = known else { continue };
            let content = mount.content_id(key, &status.version);
            let path = Path::new(mount.record.name.clone(), key.clone());
            self.apply_rules(&path, content, &rules)?;
        }
        Ok(found.last().map(|(key, _)| key.clone()))
    }

    /// Returns the rules currently in effect.
    pub(crate) fn current(&self) -> Arc<RuleSet> {
        self.active.current()
    }

    /// Returns whether a rule excludes `path` from the cache. Takes no lock if there is no such
    /// rule.
    pub(crate) fn bypasses_cache(&self, path: &Path) -> bool {
        self.active.bypasses_cache(path)
    }

    /// Returns the counter of rule changes, for code that must not keep the page store alive.
    pub(crate) fn revision_handle(&self) -> RulesRevision {
        self.active.revision_handle()
    }
}

fn freshness_rule(rule: &Rule) -> FreshnessRule {
    FreshnessRule {
        path: rule.path.path().unwrap_or("/").into(),
        freshness: rule.freshness,
        stale_if_error: rule.stale_if_error,
        since: rule.freshness_since.unwrap_or(UnixMillis(0)),
    }
}

fn reclassify(engine: &Weak<RuleEngine>, revision: u64, paths: &BTreeSet<RulePath>) -> Result<()> {
    let current = || {
        let engine = engine.upgrade()?;
        (engine.active.revision() == revision).then_some(engine)
    };
    for wait in 1.. {
        let Some(engine) = current() else { return Ok(()) };
        match engine.pages.wait_until_loaded() {
            Ok(()) => break,
            Err(error) if wait == LOAD_WAITS_MAX => return Err(error),
            Err(_) => {}
        }
    }
    let Some(engine) = current() else { return Ok(()) };
    let mounts: Vec<Arc<Mount>> = engine.mounts.all().collect();
    drop(engine);
    for path in paths {
        for mount in &mounts {
            let Some(key) = mount.record.name.overlap(path.path().unwrap_or("/")) else { continue };
            let mut after = None;
            loop {
                let Some(engine) = current() else { return Ok(()) };
                after = engine.reclassify_batch(mount, key, after.as_ref())?;
                if after.is_none() {
                    break;
                }
            }
        }
        let Some(engine) = current() else { return Ok(()) };
        engine.active.mark_reclassified(path, revision);
    }
    Ok(())
}
