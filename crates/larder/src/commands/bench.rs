// SPDX-License-Identifier: Apache-2.0
//! `larder bench PATH`: has the server measure its reads, and prints the plan and the results.

use std::path::Path;

use larder_control::{BenchBody, BenchLine, BenchPlan, BenchRow, ControlClient};
use larder_core::{ByteSize, Error};
use larder_server::{
    bench::throughput,
    exit::{CliError, CliResult, Exit},
    output::{self, Format},
};
use tokio::signal::ctrl_c;

use super::{
    display::{count, duration, sanitize, table},
    layout::wrap,
};
use crate::bench_arguments::BenchArgs;

/// The width of an explanation, without its label.
const TEXT_WIDTH: usize = 88;

pub(super) async fn run(state: &Path, options: &BenchArgs, format: Format) -> CliResult {
    let mut rows = Vec::new();
    let outcome = tokio::select! {
        biased;
        _ = ctrl_c() => Err(CliError::new(Exit::Interrupted, match options.write {
            true => "interrupted; the server removes any temporary files once their uploads end",
            false => "interrupted",
        })),
        outcome = follow(state, options, format, &mut rows) => outcome,
    };
    let printed = if rows.is_empty() { Ok(()) } else { print_rows(&rows) };
    outcome.and(printed)
}

/// Starts the run and prints its plan. Rows are printed as JSON, or else added to `rows`.
async fn follow(
    state: &Path,
    options: &BenchArgs,
    format: Format,
    rows: &mut Vec<BenchRow>,
) -> CliResult {
    let body = BenchBody {
        path: options.path.clone(),
        time_ms: u64::try_from(options.time.0.as_millis()).unwrap_or(u64::MAX),
        size_bytes: options.size.0,
        readers: options.readers,
        write: options.write,
        dry_run: options.dry_run,
    };
    let control = ControlClient::connect(state).await?;
    let mut lines = control.post_stream("/v1/bench", &body).await?.lines::<BenchLine>();
    while let Some(line) = lines.next().await? {
        match line {
            BenchLine::Plan(ref plan) => format.print(&line, &describe_plan(plan, options))?,
            BenchLine::Row(_) if format == Format::Json => output::json(&line)?,
            BenchLine::Row(row) => rows.push(row),
            BenchLine::Heartbeat => {}
            BenchLine::End(None) => return Ok(()),
            BenchLine::End(Some(problem)) => return Err(Error::from(problem).into()),
        }
    }
    Err(Error::unavailable("the server ended the measurement early; see its log").into())
}

fn describe_plan(plan: &BenchPlan, options: &BenchArgs) -> String {
    let verb = if options.dry_run { "Would" } else { "Will" };
    let mut lines = vec![
        format!(
            "{verb} read {} in {} of {}, for up to {} a row.",
            ByteSize(plan.sample_bytes),
            count(plan.files, "file"),
            plan.path,
            duration(options.time.0),
        ),
        format!(
            "{verb} fetch at most {} from the store, and add at most {} to the cache.",
            ByteSize(plan.fetch_bytes_max),
            ByteSize(plan.cache_bytes_max),
        ),
        match &plan.write_prefix {
            Some(prefix) => format!(
                "{verb} write at most {} to {prefix}*, and remove it.",
                ByteSize(plan.write_bytes_max)
            ),
            None => format!("{verb} write nothing to the store."),
        },
    ];
    lines.extend(plan.skipped.iter().map(|(mode, reason)| format!("No {mode} row: {reason}.")));
    Vec::from_iter(lines.iter().map(|line| sanitize(line))).join("\n")
}

fn print_rows(rows: &[BenchRow]) -> CliResult {
    let mut results =
        table(["", "THROUGHPUT", "REQUESTS/S", "LATENCY", "DATA", "TIME", "CORES", "LIMIT"]);
    for row in rows {
        results.add_row([
            row.mode.to_string(),
            throughput(row.bytes as f64 / row.seconds),
            format!("{:.0}", row.requests as f64 / row.seconds),
            row.latency_ms.map_or("-".to_owned(), |it| format!("{it:.2}ms")),
            ByteSize(row.bytes).to_string(),
            format!("{:.1}s", row.seconds),
            format!("{:.1}", row.cores_used),
            row.limit.setting.clone().unwrap_or_else(|| row.limit.kind.to_string()),
        ]);
    }
    output::line(&format!("\n{}\n", results.trim_fmt()))?;
    for row in rows {
        let note = row.note.as_deref().unwrap_or_default();
        let text = format!("{} {} {note}", row.limit.evidence, row.limit.remedy);
        let mut label = format!("{}:", row.mode);
        for line in wrap(&sanitize(text.trim_end()), TEXT_WIDTH, usize::MAX) {
            output::line(&format!("{label:8}{line}"))?;
            label.clear();
        }
    }
    Ok(())
}
