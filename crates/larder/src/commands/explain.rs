// SPDX-License-Identifier: Apache-2.0
//! `larder explain PATH`: shows how much of a file or directory is cached, and why.

use std::{collections::BTreeMap, path::Path, time::Duration};

use larder_client::dataset::DatasetReport;
use larder_client::rights::PolicyDecision;
use larder_core::ByteSize;
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, Format},
};
use serde::Serialize;

use super::{datasets, display, server, single_file::has_entries, waiting_requests};
use larder_control::{ControlError, DatasetBody, ExplainResponse};

use crate::arguments::Explain;

const LISTING_WAIT_MAX: Duration = Duration::from_secs(2);

/// The output of `explain --json`.
#[derive(Serialize)]
struct ExplainOutput<'a> {
    #[serde(flatten)]
    response: &'a ExplainResponse,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_directory: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    dataset: Option<&'a DatasetReport>,
}

pub(super) async fn run(
    state: &Path,
    Explain { path, warm, zones, .. }: &Explain,
    format: Format,
) -> CliResult {
    let response: ExplainResponse = server::get(state, "/v1/explain", &[("path", path)]).await?;
    let explanation = &response.explanation;
    // With a slash, the cached metadata is that of a directory's marker.
    let is_file = explanation.status.is_some() && !path.ends_with('/');
    let is_directory = explanation.path.key.is_root()
        || (!is_file && is_listed_as_directory(state, &explanation.path).await);
    let body = DatasetBody { path: path.clone(), zones: zones.clone() };
    let is_dataset = is_directory || *warm || !zones.is_empty();
    let dataset = if is_dataset { Some(datasets::fetch(state, &body, *warm).await?) } else { None };
    let is_cold = dataset.as_ref().is_some_and(|it| it.cached < 1.0 || it.loading.is_some());
    let verdict = if *warm && is_cold {
        Err(CliError::failed(format!("{path} is not warm")))
    } else {
        Ok(())
    };
    if format == Format::Json {
        let json = ExplainOutput { response: &response, is_directory, dataset: dataset.as_ref() };
        return output::json(&json).and(verdict);
    }
    let print_waiting = || {
        let lines = waiting_requests::details(&response.waiting_requests);
        lines.iter().try_for_each(|line| output::line(&format!("waiting    {line}")))
    };
    if let Some(dataset) = &dataset {
        output::line(&datasets::describe(path, dataset))?;
        return print_waiting().and(verdict);
    }
    let (version, length) = match &explanation.status {
        Some(status) => (status.version.to_string(), status.length.to_string()),
        None => ("unknown".to_owned(), "unknown".to_owned()),
    };
    let age = explanation.age.map_or_else(|| "unknown".to_owned(), display::duration);
    let resident = ByteSize(explanation.resident_bytes);
    let cached = explanation.resident_pages;
    let total = explanation.total_pages;
    let rule = explanation.rule.as_ref().map_or("none".to_owned(), display::rule);
    let lines = [
        format!("path       {}", explanation.path),
        format!("store      {}", explanation.uri),
        format!("owner      node {}", explanation.owner),
        format!("version    {version}"),
        format!("length     {length}"),
        format!("age        {age}"),
        format!("freshness  {}", explanation.freshness),
        format!("cached     {resident} on this node, {cached} of {total} pages"),
        format!("fetches    {} in flight", explanation.fetches),
        format!("rule       {rule}"),
    ];
    output::line(&lines.join("\n"))?;
    if !response.pins.is_empty() {
        output::line(&format!("pinned     {}", datasets::describe_pins(&response.pins)))?;
    }
    explanation.holders.iter().try_for_each(|holder| {
        output::line(&format!("held by    node {}, {}", holder.node, ByteSize(holder.bytes)))
    })?;
    print_waiting()
}

/// Asks the store whether `path` is a directory. Without an answer in time, it warns and returns
/// `false`, so that `explain` also works while the store is unreachable.
async fn is_listed_as_directory(state: &Path, path: &larder_core::Path) -> bool {
    match tokio::time::timeout(LISTING_WAIT_MAX, has_entries(state, path)).await {
        Ok(Ok(is_directory)) => return is_directory,
        Ok(Err(ControlError::Error(error))) if !error.is_transient() => return false,
        Ok(Err(_)) | Err(_) => {}
    }
    output::warning(format!(
        "the store has not answered whether {path} is a directory, so it is shown as a file; see \
         `larder status`"
    ));
    false
}

/// `larder explain --as KEY`: shows which actions a named key may perform on the path.
pub(super) async fn permissions(state: &Path, options: &Explain, format: Format) -> CliResult {
    let query = [
        ("path", Some(&options.path)),
        ("key", options.key.as_ref()),
        ("from", options.from.as_ref()),
    ];
    let query: Vec<_> =
        query.into_iter().filter_map(|(name, value)| Some((name, value?.as_str()))).collect();
    let decisions: BTreeMap<String, PolicyDecision> =
        server::get(state, "/v1/decisions", &query).await?;
    if format == Format::Json {
        return output::json(&decisions);
    }
    decisions.iter().try_for_each(|(action, verdict)| {
        let outcome = match (verdict.allowed, verdict.statement.as_deref()) {
            (_, None) => "denied: no statement allows it".to_owned(),
            (_, Some("store")) => "decided by the store".to_owned(),
            (true, Some(by)) => format!("allowed by statement {by}"),
            (false, Some(by)) => format!("denied by statement {by}"),
        };
        output::line(&format!("{action:16} {outcome}"))
    })
}
