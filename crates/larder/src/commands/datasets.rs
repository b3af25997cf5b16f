// SPDX-License-Identifier: Apache-2.0
//! `larder pins`, and what `larder explain` says of a directory.

use std::path::Path;

use larder_client::{
    dataset::{DatasetReport, PinReport},
    zone::ZoneReport,
};
use larder_control::{DatasetBody, PathBody};
use larder_core::ByteSize;
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};

use super::{display, server};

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
    let cost = it.load_cost.map(|it| format!(", at a cost of {}", display::cost(Some(it))));
    let requests = display::count(it.load_requests, "request") + &cost.unwrap_or_default();
    let mut lines = vec![
        format!("path       {path}"),
        format!("size       {about}{}, {}", display::count(it.files, "file"), ByteSize(it.bytes)),
        format!("cached     {} in {place}{sample}", cached_percent(it.cached)),
        format!("pinned     {}", describe_pins(&it.pins)),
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
        let mut pins: Vec<PinReport> =
            server::post(state, "/v1/pins/release", &PathBody { path }).await?;
        pins.dedup_by(|one, other| one.path == other.path);
        return pins.iter().try_for_each(|it| format.print(it, &format!("released {}", it.path)));
    }
    let pins: Vec<PinReport> = server::get(state, "/v1/pins", &[]).await?;
    if pins.is_empty() {
        output::message("larder: nothing is pinned; see `larder load --pin`");
    }
    pins.iter().try_for_each(|it| format.print(it, &describe_pin(it)))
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

pub(super) fn describe_pins(pins: &[PinReport]) -> String {
    let all = pins.iter().map(describe_pin).reduce(|all, it| format!("{all}; {it}"));
    all.unwrap_or_else(|| "no; `larder load --pin` would do that".to_owned())
}

fn describe_pin(pin: &PinReport) -> String {
    let PinReport { path, is_table, is_rule, bytes, until, zones, is_everywhere, share } = pin;
    let path = display::sanitize(path);
    if *is_rule {
        return format!("{path}, up to {}, by its rule", ByteSize(*bytes));
    }
    let kind = if *is_table { " (a table)" } else { "" };
    let size = if *bytes > 0 { format!(", {},", ByteSize(*bytes)) } else { String::new() };
    let until = until.map_or("it is released".into(), display::timestamp);
    let names: Vec<_> = zones.iter().map(|it| format!("'{}'", display::sanitize(it))).collect();
    let zones = match names.as_slice() {
        [] => String::new(),
        [name] => format!(" in zone {name}"),
        names => format!(" in zones {}", names.join(", ")),
    };
    let nodes = if *is_everywhere { " on every node" } else { "" };
    let team = share.as_ref().map(|it| format!(" for {}", display::sanitize(it)));
    format!("{path}{kind}{}{nodes}{zones}{size} until {until}", team.unwrap_or_default())
}
