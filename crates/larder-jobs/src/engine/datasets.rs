// SPDX-License-Identifier: Apache-2.0
//! Pins and rules, and the report on a dataset.

use std::time::Duration;

use futures::future::try_join_all;
use larder_client::{Caller, Grant, zone::Zone};
use larder_core::{Error, Path, Result, StoreKind, UnixMillis};
use larder_protocol::{
    mounts::MountRecord,
    wire::{
        bill::RevalidationCost,
        dataset::{DatasetReport, PinReport, RuleReport},
        job::{Job, JobKind, JobOptions},
    },
};

use crate::{JobSpec, Jobs, survey::Survey, task::context::user, zones};
use crate::{location::directory::Location, state::pins::is_within};

/// How long the members must stay the same before pinned data is loaded again.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Asks how much of a file or directory is cached.
#[derive(Debug, Clone, Copy)]
pub struct DatasetRequest<'a> {
    /// The file or directory.
    pub path: &'a Path,
    /// The zones to measure. If empty, those of the pins that cover the path, or else all.
    pub zones: &'a [String],
    /// Whether a sample that finds nothing missing is followed by a full count.
    pub confirms: bool,
}

impl Jobs {
    /// Returns the pins in effect.
    pub fn pins(&self) -> Vec<PinReport> {
        self.0.pins.all()
    }

    /// Returns the pins at and above `path`.
    pub fn pins_over(&self, path: &Path) -> Vec<PinReport> {
        self.pins().into_iter().filter(|it| path.is_within(&it.path)).collect()
    }

    fn pins_of_loads(&self) -> Vec<PinReport> {
        self.0.pins.of_loads().into_iter().map(|(pin, _)| pin).collect()
    }

    /// Releases the pins at and below `path`, and returns them.
    ///
    /// Fails if there are none, or if the configuration keeps one.
    pub async fn release_pins(&self, path: &Path) -> Result<Vec<PinReport>> {
        let mut pins = self.pins();
        pins.retain(|it| it.path.parse().is_ok_and(|it| is_within(&it, path)));
        if pins.is_empty() {
            return Err(Error::not_found(format!(
                "there is no pin at or below {path}; see `larder pins`"
            )));
        }
        self.0.pins.release(|it| is_within(it, path)).await?;
        match self.pins().into_iter().find(|it| it.is_rule && pins.contains(it)) {
            Some(kept) => Err(Error::invalid(format!(
                "{} stays pinned by a rule of the configuration; remove its `pin` there, and run \
                 `larder reload`",
                kept.path
            ))),
            None => Ok(pins),
        }
    }

    /// Sets or removes the cluster's rule for `path`.
    pub async fn set_rule(&self, path: &str, rule: Option<&RuleReport>) -> Result<()> {
        // A directory has one rule, whether its path ends with a slash or not.
        let path = path.strip_suffix('/').filter(|it| !it.is_empty()).unwrap_or(path);
        let rule = rule.map(|rule| RuleReport { path: path.to_owned(), ..rule.clone() });
        self.0.pins.set_rule(path, rule.as_ref()).await
    }

    /// Returns the total size of a directory's files. A bounded number of requests finds it, so it
    /// is an estimate if the files are many.
    pub async fn directory_bytes(&self, caller: &Caller, path: &Path) -> Result<u64> {
        Ok(Survey::of(&self.0.filesystem, caller, path).await?.bytes() as u64)
    }

    /// Returns whether a job would find anything in `directory` but its marker. A listing of one
    /// level can show more: in a versioned bucket, MinIO keeps the prefixes of removed files.
    pub async fn has_content(&self, directory: &Path) -> Result<bool> {
        let name = directory.to_string();
        let caller = Grant::internal();
        Location::open(&name, &self.0.filesystem, &caller, &self.0.seams)?.has_content("").await
    }

    /// Reports how much of a file or directory is cached, and what keeps it so.
    pub async fn dataset(
        &self,
        caller: &Caller,
        DatasetRequest { path, zones: named, confirms }: DatasetRequest<'_>,
    ) -> Result<DatasetReport> {
        let filesystem = &self.0.filesystem;
        let survey = Survey::of(filesystem, caller, path).await?;
        zones::check_known(filesystem, &path.mount, named)?;
        let selection = if named.is_empty() { self.pinned_zones(path) } else { named.to_vec() };
        let covered = zones::covered(filesystem, &path.mount, &selection);
        let samples = try_join_all(covered.iter().map(|zone| survey.report(zone))).await?;
        let mut report = zones::combine(&covered, &samples);
        if confirms && report.cached >= 1.0 && report.error > 0.0 {
            let counts = try_join_all(covered.iter().map(|zone| survey.count_all(path, zone)));
            report = zones::combine(&covered, &counts.await?);
        }
        let overlaps =
            |it: &str| it.parse().is_ok_and(|it| is_within(path, &it) || is_within(&it, path));
        let is_covered =
            |job: &Job| covered.iter().any(|it| zones::selects(&job.options.zones, &it.name));
        let mut jobs =
            self.reports().into_iter().filter(|it| !it.state.has_ended() && is_covered(&it.job));
        let loading =
            jobs.find(|it| matches!(&it.job.work, JobKind::Load { path } if overlaps(path)));
        report.loading = loading.map(|it| it.job.id);
        report.pins = self.pins().into_iter().filter(|it| overlaps(&it.path)).collect();
        report.rule = self.rule_of(path).await?;
        let MountRecord { prices, kind, .. } = filesystem.mount(&path.mount)?;
        let file = survey.any_file().filter(|_| kind == StoreKind::Objects);
        report.revalidation = file.and_then(|file| {
            let lifetime = filesystem.lifetime(&file, Duration::ZERO);
            let name = path.to_string();
            RevalidationCost::of_listings(
                report.files,
                lifetime,
                prices,
                name.trim_end_matches('/').to_owned(),
            )
        });
        report.load_cost =
            prices.map(|it| it.cost(report.load_requests as f64, report.load_bytes as f64));
        Ok(report)
    }

    /// Returns the nearest rule at or above `path`, with what it inherits unless a pin replaces it.
    async fn rule_of(&self, path: &Path) -> Result<Option<RuleReport>> {
        let filesystem = &self.0.filesystem;
        let applies = |it: &RuleReport| it.path.starts_with('/') && path.is_within(&it.path);
        let stated = filesystem.report().await?.rules.into_iter().rfind(applies);
        let effective = filesystem.explain(&Caller::larder(), path).await?.rule;
        Ok(stated.map(|stated| effective.filter(|it| it.path == stated.path).unwrap_or(stated)))
    }

    /// Returns the zones of the pins that cover `path`. Empty stands for all zones.
    fn pinned_zones(&self, path: &Path) -> Vec<String> {
        let mut pins = self.pins_of_loads();
        pins.retain(|it| it.path.parse().is_ok_and(|it| is_within(path, &it)));
        zones::union(pins.iter().map(|it| it.zones.as_slice()))
    }

    /// Checks the share of a load that is about to start, and pins its directory if it fits.
    pub(super) async fn prepare_load(&self, Job { work, options, uid, .. }: &Job) -> Result<()> {
        let (JobKind::Load { path }, filesystem) = (work, &self.0.filesystem) else {
            return Ok(());
        };
        if let Some(key) = &options.share
            && !self.has_share(key).await?
        {
            return Err(Error::invalid(format!(
                "{key} has no share; run `larder keys set {key} --share SIZE`"
            )));
        }
        if options.pin_seconds.is_none() || options.table.is_some() {
            return Ok(());
        }
        let mut rest = JobOptions { pin_seconds: None, revision: None, ..options.clone() };
        (rest.bytes_per_second, rest.is_dry_run, rest.window, rest.zones) = Default::default();
        (rest.is_everywhere, rest.share, rest.skips_inner_mounts) = Default::default();
        if rest != JobOptions::default() {
            return Err(Error::invalid("a pin covers a whole directory; omit the filters"));
        }
        let path = filesystem.resolve(&format!("/{}", path.trim_matches('/')))?;
        let caller = user(*uid);
        let bytes = Survey::of(filesystem, &caller, &path).await?.bytes() as u64;
        self.0.pins.check_room(&path, bytes, options)?;
        if options.is_dry_run { Ok(()) } else { self.0.pins.pin(&path, bytes, None, options).await }
    }

    /// Loads the pinned data again after a start or a change of owners, on the lowest node. The
    /// lowest node may not notice a quick restart of another node, so a restarted node checks the
    /// pins itself.
    pub(super) async fn reload_pins(self) {
        let mut peers = self.0.live_peers();
        let mut due =
            self.pins_of_loads().first().map(|_| self.0.clock().elapsed() + SETTLING_TIME);
        // The start or a change of members before this node knew of any pin, as when it joins.
        let mut unaware_at =
            due.is_none().then(|| (self.0.clock().elapsed(), self.0.clock().now()));
        let mut has_just_started = due.is_some();
        loop {
            self.0.clock().tick(SETTLING_TIME / 10).await;
            let now = self.0.clock().elapsed();
            let time = self.0.clock().now();
            if std::mem::replace(&mut peers, self.0.live_peers()) != peers {
                match self.pins_of_loads().is_empty() {
                    true => unaware_at = Some((now, time)),
                    false => due = Some(now + SETTLING_TIME),
                }
            }
            if let Some((_, changed)) =
                unaware_at.take_if(|(noticed, _)| *noticed + SETTLING_TIME <= now)
                && self.has_spreading_pin_from_before(changed)
            {
                due = due.or(Some(now));
            }
            if due.take_if(|it| *it <= now).is_none() {
                continue;
            }
            let is_lowest = peers.iter().all(|it| *it > self.0.id);
            let checks = std::mem::take(&mut has_just_started);
            for spec in self.reloads() {
                if !(is_lowest || checks && self.is_neglected(&spec).await) {
                    continue;
                }
                if let Err(error) = self.start_for(u32::MAX, spec, None).await {
                    tracing::warn!(%error, "failed to load pinned files again");
                    due = due.or(error.is_transient().then_some(now + 6 * SETTLING_TIME));
                }
            }
        }
    }

    /// Returns whether a sample finds files of a reload missing, and no job is loading them.
    async fn is_neglected(&self, reload: &JobSpec) -> bool {
        let JobKind::Load { path } = &reload.work else { return false };
        let Ok(path) = self.0.filesystem.resolve(path) else { return false };
        let request = DatasetRequest { path: &path, zones: &reload.options.zones, confirms: false };
        // Only some columns of a table may be pinned.
        reload.options.table.is_none()
            && self
                .dataset(&Caller::larder(), request)
                .await
                .is_ok_and(|it| it.cached < 1.0 && it.loading.is_none())
    }

    /// Returns whether a pin on every node, or in several zones, has had no load since `time`. A
    /// new node or zone takes over no copy of it, so it depends on the reload.
    fn has_spreading_pin_from_before(&self, time: UnixMillis) -> bool {
        let has_zones = |path: Path| self.0.filesystem.admin().zones(&path.mount).len() > 1;
        let is_loaded = |pin: &PinReport| {
            let is_pin = |path: &str| path.trim_end_matches('/') == pin.path.trim_end_matches('/');
            self.reports().iter().any(|it| {
                it.job.began >= time
                    && matches!(&it.job.work, JobKind::Load { path } if is_pin(path))
            })
        };
        self.pins_of_loads().iter().any(|pin| {
            (pin.is_everywhere || self.0.filesystem.resolve(&pin.path).is_ok_and(has_zones))
                && !is_loaded(pin)
        })
    }

    /// Returns the jobs that load the pinned files again. Each reachable zone gets its own job, so
    /// that a zone that is too small does not stop the others.
    fn reloads(&self) -> Vec<JobSpec> {
        let mut specs = Vec::new();
        for (PinReport { path, .. }, options) in self.0.pins.of_loads() {
            let Some((options, parsed)) = options.zip(self.0.filesystem.resolve(&path).ok()) else {
                continue;
            };
            let mut covered = zones::covered(&self.0.filesystem, &parsed.mount, &options.zones);
            // The pin outlives its team's share.
            let options = JobOptions {
                share: None,
                skips_inner_mounts: self.0.filesystem.nested_mount_points().is_some(),
                ..options
            };
            let spec = JobSpec { options, ..JobSpec::new(JobKind::Load { path }) };
            if covered.len() == 1 && spec.options.zones.is_empty() {
                specs.push(spec);
                continue;
            }
            covered.retain(Zone::is_reachable);
            specs.extend(covered.into_iter().map(|zone| {
                let options = JobOptions { zones: vec![zone.name], ..spec.options.clone() };
                JobSpec { options, ..spec.clone() }
            }));
        }
        specs
    }
}
