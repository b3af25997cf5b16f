// SPDX-License-Identifier: Apache-2.0
//! `larder advise`: estimates the savings at half, twice and four times the cache size.

use std::{path::Path, time::Duration};

use comfy_table::Table;
use larder_client::advice::{CapacityAdvice, Evidence, Savings, SizeAdvice};
use larder_core::ByteSize;
use larder_server::{exit::CliResult, output::Format};
use serde::Serialize;

use super::{
    display::{self, table},
    server,
};

/// One worker's advice, as printed by `--json`.
#[derive(Serialize)]
struct WorkerAdvice<'a> {
    worker: &'a str,
    #[serde(flatten)]
    advice: &'a CapacityAdvice,
}

pub(super) async fn run(state: &Path, format: Format) -> CliResult {
    for report in &server::status(state).await?.workers {
        let worker = report.id.as_str();
        let advice = &report.advice;
        format.print(&WorkerAdvice { worker, advice }, &text(worker, advice))?;
    }
    Ok(())
}

fn text(worker: &str, advice: &CapacityAdvice) -> String {
    let observed = display::duration(Duration::from_secs(advice.observed_s));
    let head = format!(
        "node {worker}: {} reads in {observed}; sampled {} reads, {} segments, sample rate {}",
        advice.reads,
        advice.sampled_reads,
        advice.sampled_segments,
        display::percent(Some(advice.sample_rate)),
    );
    match advice.verdict {
        Evidence::TooLittle => {
            format!("{head}\nnot enough traffic for an estimate; try again later")
        }
        Evidence::Fits => format!(
            "{head}\neverything read so far fits in the cache: a larger one would have saved \
             nothing\n{}",
            sizes(advice)
        ),
        Evidence::Enough => format!("{head}\n{}", sizes(advice)),
    }
}

fn sizes(advice: &CapacityAdvice) -> Table {
    let mut sizes = table([
        "CACHE",
        "SIZE",
        "READS MISSED",
        "BYTES MISSED",
        "REQUESTS SAVED",
        "BYTES SAVED",
        "COST SAVED",
    ]);
    for size in &advice.sizes {
        sizes.add_row([
            name(size),
            ByteSize(size.capacity_bytes).to_string(),
            miss_ratio(size),
            display::percent(Some(size.miss_ratio_by_bytes)),
            size.saved.requests.to_string(),
            bytes(size.saved),
            display::cost(size.saved.cost),
        ]);
    }
    sizes
}

fn name(size: &SizeAdvice) -> String {
    if size.scale == 1.0 { "current".to_owned() } else { format!("× {}", size.scale) }
}

/// Formats the miss ratio, with its standard error if it is an estimate.
fn miss_ratio(size: &SizeAdvice) -> String {
    let ratio = display::percent(Some(size.miss_ratio_by_requests));
    if size.miss_ratio_error == 0.0 {
        return ratio;
    }
    format!("{ratio} ± {:.1}", size.miss_ratio_error * 100.0)
}

fn bytes(saved: Savings) -> String {
    let sign = if saved.bytes < 0 { "-" } else { "" };
    format!("{sign}{}", ByteSize(saved.bytes.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(verdict: Evidence) -> CapacityAdvice {
        let size = |scale: f64, requests: i64| SizeAdvice {
            scale,
            capacity_bytes: (scale * 1e3) as u64 * 1_073_741_824 / 1_000,
            miss_ratio_by_requests: 0.25,
            miss_ratio_error: if scale == 0.5 { 0.012 } else { 0.0 },
            miss_ratio_by_bytes: 0.2,
            saved: Savings { requests, bytes: requests << 20, cost: Some(requests as f64 / 4.0) },
            mounts: Vec::new(),
        };
        CapacityAdvice {
            observed_s: 3_660,
            reads: 9_000,
            sampled_reads: 4_400,
            sampled_segments: 700,
            sample_rate: 0.5,
            verdict,
            sizes: vec![size(0.5, -12), size(1.0, 0), size(2.0, 30)],
            ..CapacityAdvice::default()
        }
    }

    #[test]
    fn table_shows_savings_for_each_size() {
        let text = text("1", &advice(Evidence::Enough));
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let head =
            "node 1: 9000 reads in 1h 1m; sampled 4400 reads, 700 segments, sample rate 50.0%";
        assert_eq!(lines[0], head);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(lines[2]), "× 0.5 512 MiB 25.0% ± 1.2 20.0% -12 -12 MiB -3.00");
        assert_eq!(words(lines[3]), "current 1 GiB 25.0% 20.0% 0 0 B 0.00");
        assert_eq!(words(lines[4]), "× 2 2 GiB 25.0% 20.0% 30 30 MiB 7.50");
    }

    #[test]
    fn low_traffic_prints_a_notice_and_no_table() {
        let text = text("1", &advice(Evidence::TooLittle));
        assert!(text.ends_with("not enough traffic for an estimate; try again later"), "{text}");
        assert_eq!(text.lines().count(), 2);
    }
}
