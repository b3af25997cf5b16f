// SPDX-License-Identifier: Apache-2.0
//! `larder status --since` and `larder top`: the dashboard's historical statistics, in a terminal.

use std::path::Path;

use larder_core::ByteSize;
use larder_overview::{Overview, TopRow, TrafficStats};
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, Format},
};
use larder_settings::HumanDuration;

use super::{
    display::{self, table},
    server,
};

const INCOMPLETE: &str = "statistics from some nodes are missing; see `larder status`";

pub(super) async fn status(state: &Path, since: &str, format: Format) -> CliResult {
    show(state, since, format, |overview| {
        if overview.findings.is_empty() {
            output::line("All is well.")?;
        }
        for it in &overview.findings {
            let since = display::since(it.since);
            output::line(&format!("{}{since}; run `{}`.", it.what, it.command))?;
        }
        let mut steps = table([
            "FROM",
            "READS, ALL NODES",
            "HITS",
            "STORE REQUESTS",
            "FROM STORE",
            "COST",
            "SAVED",
            "COST AVOIDED",
        ]);
        let busy = overview.steps.iter().filter(|it| it.figures != TrafficStats::default());
        let busy = busy.map(|it| (display::local_time(it.at), it.figures));
        for (from, it) in busy.chain([("all".to_owned(), overview.total)]) {
            steps.add_row([
                from,
                it.reads.to_string(),
                display::percent(it.hit_ratio()),
                it.store_requests.to_string(),
                ByteSize(it.store_bytes).to_string(),
                display::cost(overview.has_prices.then_some(it.cost)),
                ByteSize(it.saved_bytes).to_string(),
                display::cost(overview.has_prices.then_some(it.saved_cost)),
            ]);
        }
        output::line(&steps.to_string()).and_then(|()| print_teams(overview))
    })
    .await
}

pub(super) async fn top(state: &Path, since: &str, format: Format) -> CliResult {
    show(state, since, format, |overview| {
        if overview.prefixes.is_empty() && overview.keys.is_empty() {
            output::message(&format!("larder: nothing was read in the last {since}"));
        } else {
            output::message(&format!(
                "Showing the last {since} on all nodes; use --since for another period, up to 31d."
            ));
        }
        let all = [
            ("PREFIX", &overview.prefixes),
            ("KEY", &overview.keys),
            ("CLIENT", &overview.clients),
            ("KEY AND PREFIX", &overview.readers),
            ("REFUSED", &overview.refusals),
        ];
        all.into_iter()
            .filter(|(_, group)| !group.is_empty())
            .try_for_each(|(head, group)| rows(head, group))?;
        print_teams(overview)
    })
    .await
}

fn print_teams(overview: &Overview) -> CliResult {
    let mut teams = table(["KEY", "CACHED", "HITS", "COST", "READS WAITED FOR"]);
    for key in overview.teams.keys() {
        teams.add_row([display::sanitize(key)].into_iter().chain(team_cells(overview, key)));
    }
    if teams.is_empty() { Ok(()) } else { output::line(&teams.to_string()) }
}

fn rows(head: &str, all: &[TopRow]) -> CliResult {
    let mut rows = table([head, "BYTES MISSED", "READS MISSED", "BYTES", "READS", "REFUSALS"]);
    for TopRow { name, key, counts } in all {
        rows.add_row([
            display::sanitize(format!("{key} {name}").trim_start()),
            ByteSize(counts.missed_bytes).to_string(),
            counts.misses.to_string(),
            ByteSize(counts.bytes).to_string(),
            counts.reads.to_string(),
            counts.refusals.to_string(),
        ]);
    }
    output::line(&format!("{rows}\n"))
}

async fn show(
    state: &Path,
    since: &str,
    format: Format,
    as_text: impl Fn(&Overview) -> CliResult,
) -> CliResult {
    let overview = overview(state, since).await?;
    match format {
        Format::Json => output::json(&overview)?,
        Format::Text => as_text(&overview)?,
    }
    if overview.is_complete {
        return Ok(());
    }
    Err(CliError::failed(INCOMPLETE))
}

async fn overview(state: &Path, since: &str) -> CliResult<Overview> {
    let seconds = since.parse::<HumanDuration>()?.0.as_secs().to_string();
    Ok(server::get(state, "/v1/overview", &[("seconds", &seconds)]).await?)
}

/// Returns the overview for a command that succeeds even if nodes are missing from it.
pub(super) async fn best_effort(state: &Path, since: &str) -> CliResult<Overview> {
    let overview = overview(state, since).await?;
    if !overview.is_complete {
        output::warning(INCOMPLETE);
    }
    Ok(overview)
}

/// Returns the cached bytes, the hit ratio, the cost and the waits of an access key.
pub(super) fn team_cells(overview: &Overview, key: &str) -> [String; 4] {
    let usage = overview.teams.get(key).cloned().unwrap_or_default();
    let mut waits = Vec::from_iter(usage.waited.iter().filter(|(_, seconds)| **seconds >= 0.05));
    waits.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    let waits = waits.iter().map(|(cause, seconds)| format!("{cause} {seconds:.1}s"));
    [
        overview.cached_by(key).map_or("-".to_owned(), |it| ByteSize(it).to_string()),
        display::percent((usage.reads > 0).then(|| 1.0 - usage.misses as f64 / usage.reads as f64)),
        display::cost(overview.has_prices.then_some(usage.cost)),
        waits.reduce(|all, it| format!("{all}, {it}")).unwrap_or("-".to_owned()),
    ]
}
