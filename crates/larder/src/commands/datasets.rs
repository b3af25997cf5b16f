// SPDX-License-Identifier: Apache-2.0
//! `larder pins`, `larder rules`, and what `larder explain` says of a directory.

use std::path::Path;

use larder_client::{
    dataset::{DatasetReport, PinReport, RuleReport},
    zone::ZoneReport,
};
use larder_control::{DatasetBody, PathBody, StatusDocument};
use larder_core::ByteSize;
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};
use larder_worker::RulePath;

use super::{display, history, server};
use crate::cache_arguments::{FreshnessArgs, RulesCommand};

pub(super) async fn fetch(
    state: &Path,
    body: &DatasetBody,
    warm: bool,
) -> CliResult<DatasetReport> {
    let route = if warm { "/v1/dataset/confirm" } else { "/v1/dataset" };
    Ok(server::post_long_running(state, route, body).await?)
}

pub(super) fn describe(path: &str, it: &DatasetReport) -> String {
    let about = if it.is_size_estimated { "about " } else { "" };
    let error = display::percent(Some(it.error));
    let sample = match it.error > 0.0 {
        true => format!(", ± {error} by a sample of {} files", it.checked_files),
        false => String::new(),
    };
    let place = match it.zones.as_slice() {
        [] => "the cluster",
        [_] => "the zone",
        _ => "the coldest zone",
    };
    let pins = it.pins.iter().map(describe_pin).reduce(|all, it| format!("{all}; {it}"));
    let pins = pins.as_deref().unwrap_or("no; `larder load --pin` would do that");
    let cost = it.load_cost.map(|it| format!(", at a cost of {}", display::cost(Some(it))));
    let requests = display::count(it.load_requests, "request") + &cost.unwrap_or_default();
    let mut lines = vec![
        format!("path       {path}"),
        format!("size       {about}{}, {}", display::count(it.files, "file"), ByteSize(it.bytes)),
        format!("cached     {} in {place}{sample}", cached_percent(it.cached)),
        format!("pinned     {pins}"),
        format!("rule       {}", it.rule.as_ref().map_or("none".to_owned(), display::rule)),
        format!("to load    {} in {requests}", ByteSize(it.load_bytes)),
    ];
    lines.extend(it.zones.iter().map(describe_zone));
    if let Some(cost) = &it.revalidation {
        lines.push(format!(
            "freshness  {} while all of it is being read",
            display::daily_cost(cost)
        ));
        lines.push(format!("           {}", display::end_of_revalidation(cost)));
    }
    lines.extend(it.loading.iter().map(|id| format!("loading    job {id}")));
    lines.join("\n")
}

pub(super) async fn pins(state: &Path, release: Option<String>, format: Format) -> CliResult {
    if let Some(path) = release {
        let pins: Vec<PinReport> =
            server::post(state, "/v1/pins/release", &PathBody { path }).await?;
        return pins.iter().try_for_each(|it| format.print(it, &format!("released {}", it.path)));
    }
    let pins: Vec<PinReport> = server::get(state, "/v1/pins", &[]).await?;
    if pins.is_empty() {
        output::message("larder: nothing is pinned; see `larder load --pin`");
    }
    pins.iter().try_for_each(|it| format.print(it, &describe_pin(it)))
}

pub(super) async fn rules(state: &Path, change: Option<RulesCommand>, format: Format) -> CliResult {
    let normalize = |path: &str| path.parse::<RulePath>().map(|it| it.to_string());
    match change {
        Some(RulesCommand::Set(it)) => {
            let rule = RuleReport {
                path: normalize(&it.path)?,
                cache: !it.no_cache,
                pin_bytes: it.pin.map(|size| size.0),
                quota_bytes: it.quota.map(|size| size.0),
                names_priority: it.priority.is_some(),
                priority: serde_json::from_value(it.priority.into()).unwrap_or_default(),
                freshness: it.metadata.freshness.map(|freshness| freshness.0),
                stale_if_error_s: it.metadata.stale_if_error.map(|limit| limit.0.as_secs()),
                write_back: (it.write_back || it.no_write_back).then_some(it.write_back),
                inherits: !it.no_inherit,
                ttl_s: it.ttl.map(|ttl| ttl.0.as_secs()),
                ..RuleReport::default()
            };
            server::post::<()>(state, "/v1/rules", &rule).await?;
        }
        Some(RulesCommand::Remove(it)) => {
            server::post(state, "/v1/rules/remove", &PathBody { path: normalize(&it.path)? })
                .await?
        }
        None => {}
    }
    let rules = history::best_effort(state, "1m").await?.rules;
    match format {
        Format::Json => rules.iter().try_for_each(output::json),
        Format::Text => output::line(&display::rules(&rules, "CACHED, ALL NODES").to_string()),
    }
}

/// Rounds down, so that 100% means that nothing is missing.
fn cached_percent(fraction: f64) -> String {
    display::percent(Some((fraction * 1e3).floor() / 1e3))
}

fn describe_zone(ZoneReport { name, is_reachable, cached, load_bytes }: &ZoneReport) -> String {
    let state = match is_reachable {
        true => format!("{} cached, {} to load", cached_percent(*cached), ByteSize(*load_bytes)),
        false => "unreachable".to_owned(),
    };
    format!("zone       '{}': {state}", display::sanitize(name))
}

/// A rule that a command has changed, and what it was before.
pub(super) struct RuleChange {
    path: String,
    before: Option<RuleReport>,
}

impl RuleChange {
    pub(super) async fn undo(self, state: &Path) -> CliResult {
        let Self { path, before } = self;
        output::message(&format!(
            "larder: undid the change to the rule {}",
            display::sanitize(&path)
        ));
        match before {
            Some(rule) => server::post::<()>(state, "/v1/rules", &rule).await?,
            None => server::post(state, "/v1/rules/remove", &PathBody { path }).await?,
        }
        Ok(())
    }
}

/// Sets these settings, if any, in the rule for a directory, and keeps its others.
pub(super) async fn set_freshness(
    state: &Path,
    path: &str,
    FreshnessArgs { freshness, stale_if_error }: FreshnessArgs,
) -> CliResult<Option<RuleChange>> {
    if freshness.is_none() && stale_if_error.is_none() {
        return Ok(None);
    }
    let path = path.parse::<RulePath>()?.to_string();
    let status: StatusDocument = server::get(state, "/v1/status", &[]).await?;
    let mut rules = status.workers.into_iter().flat_map(|it| it.rules);
    let before = rules.find(|it| it.path == path);
    let before = before.map(|it| RuleReport { resident_bytes: 0, resident_files: 0, ..it });
    let new =
        || RuleReport { path: path.clone(), cache: true, inherits: true, ..RuleReport::default() };
    let mut rule = before.clone().unwrap_or_else(new);
    rule.freshness = freshness.map(|freshness| freshness.0).or(rule.freshness);
    rule.stale_if_error_s = stale_if_error.map(|limit| limit.0.as_secs()).or(rule.stale_if_error_s);
    server::post::<()>(state, "/v1/rules", &rule).await?;
    output::message(&format!("larder: set the rule {}", display::rule(&rule)));
    Ok(Some(RuleChange { path, before: before.filter(|it| it.is_cluster_wide) }))
}

fn describe_pin(PinReport { path, is_table, bytes, until, zones }: &PinReport) -> String {
    let path = display::sanitize(path);
    let kind = if *is_table { " (a table)" } else { "" };
    let size = if *bytes > 0 { format!(", {},", ByteSize(*bytes)) } else { String::new() };
    let until = until.map_or("it is released".into(), display::timestamp);
    let names: Vec<_> = zones.iter().map(|it| format!("'{}'", display::sanitize(it))).collect();
    let zones = match names.as_slice() {
        [] => String::new(),
        [name] => format!(" in zone {name}"),
        names => format!(" in zones {}", names.join(", ")),
    };
    format!("{path}{kind}{zones}{size} until {until}")
}
