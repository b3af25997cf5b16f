// SPDX-License-Identifier: Apache-2.0
//! `larder rules`, and the rule that `larder load --freshness` sets.

use std::path::Path;

use larder_client::dataset::RuleReport;
use larder_control::PathBody;
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};
use larder_worker::RulePath;

use super::{display, history, server};
use crate::cache_arguments::{FreshnessArgs, RuleArgs, RuleSetting, RulesCommand};

/// A rule that a command has changed.
pub(super) struct RuleChange {
    rule: RuleReport,
    /// What a command had set for its path before.
    before: Option<RuleReport>,
}

pub(super) async fn run(state: &Path, change: Option<RulesCommand>, format: Format) -> CliResult {
    match change {
        Some(RulesCommand::Set(it)) => _ = edit(state, &it.path, |rule| apply(&it, rule)).await?,
        Some(RulesCommand::Remove(it)) => remove(state, &it.path).await?,
        None => {}
    }
    let rules = history::best_effort(state, "1m").await?.rules;
    match format {
        Format::Json => rules.iter().try_for_each(output::json),
        Format::Text => output::line(&display::rules(&rules, "CACHED, ALL NODES").to_string()),
    }
}

/// Sets these settings, if any, in the rule for a directory.
pub(super) async fn set_freshness(
    state: &Path,
    path: &str,
    settings: FreshnessArgs,
) -> CliResult<Option<RuleChange>> {
    if settings.freshness.is_none() && settings.stale_if_error.is_none() {
        return Ok(None);
    }
    let change = edit(state, path, |rule| apply_freshness(settings, rule)).await?;
    output::message(&format!("larder: set the rule {}", display::rule(&change.rule)));
    Ok(Some(change))
}

impl RuleChange {
    pub(super) async fn undo(self, state: &Path) -> CliResult {
        let path = &self.rule.path;
        output::message(&format!(
            "larder: undid the change to the rule {}",
            display::sanitize(path)
        ));
        match self.before {
            Some(rule) => Ok(server::post(state, "/v1/rules", &rule).await?),
            None => remove(state, path).await,
        }
    }
}

/// Changes the rule for `path`, which keeps its other settings.
async fn edit(
    state: &Path,
    path: &str,
    change: impl FnOnce(&mut RuleReport),
) -> CliResult<RuleChange> {
    let path = path.parse::<RulePath>()?.to_string();
    let mut rules = server::status(state).await?.workers.into_iter().flat_map(|it| it.rules);
    let before = rules.find(|it| it.path == path);
    let before = before.map(|it| RuleReport { resident_bytes: 0, resident_files: 0, ..it });
    let new = || RuleReport { path, cache: true, inherits: true, ..RuleReport::default() };
    let mut rule = before.clone().unwrap_or_else(new);
    change(&mut rule);
    server::post::<()>(state, "/v1/rules", &rule).await?;
    Ok(RuleChange { rule, before: before.filter(|it| it.is_cluster_wide) })
}

async fn remove(state: &Path, path: &str) -> CliResult {
    let path = path.parse::<RulePath>()?.to_string();
    Ok(server::post(state, "/v1/rules/remove", &PathBody { path }).await?)
}

fn apply(arguments: &RuleArgs, rule: &mut RuleReport) {
    arguments.unset.iter().for_each(|it| unset(*it, rule));
    rule.cache &= !arguments.no_cache;
    rule.inherits &= !arguments.no_inherit;
    rule.pin_bytes = arguments.pin.map(|size| size.0).or(rule.pin_bytes);
    rule.quota_bytes = arguments.quota.map(|size| size.0).or(rule.quota_bytes);
    rule.ttl_s = arguments.ttl.map(|ttl| ttl.0.as_secs()).or(rule.ttl_s);
    if let Some(priority) = arguments.priority.as_deref() {
        rule.priority = serde_json::from_value(priority.into()).unwrap_or_default();
        rule.names_priority = true;
    }
    if arguments.write_back || arguments.no_write_back {
        rule.write_back = Some(arguments.write_back);
    }
    apply_freshness(arguments.metadata, rule);
}

fn apply_freshness(settings: FreshnessArgs, rule: &mut RuleReport) {
    rule.freshness = settings.freshness.map(|freshness| freshness.0).or(rule.freshness);
    rule.stale_if_error_s =
        settings.stale_if_error.map(|limit| limit.0.as_secs()).or(rule.stale_if_error_s);
}

fn unset(setting: RuleSetting, rule: &mut RuleReport) {
    match setting {
        RuleSetting::Quota => (rule.quota_bytes, rule.quota_files) = (None, None),
        RuleSetting::Pin => rule.pin_bytes = None,
        RuleSetting::Priority => (rule.priority, rule.names_priority) = Default::default(),
        RuleSetting::Ttl => rule.ttl_s = None,
        RuleSetting::NoCache => rule.cache = true,
        RuleSetting::Freshness => rule.freshness = None,
        RuleSetting::StaleIfError => rule.stale_if_error_s = None,
        RuleSetting::WriteBack => rule.write_back = None,
        RuleSetting::NoInherit => rule.inherits = true,
    }
}
