// SPDX-License-Identifier: Apache-2.0
//! Formats values for human-readable output.

use std::time::Duration;

use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use larder_client::message::RuleReport;
use larder_core::{ByteSize, Freshness, Priority, UnixMillis};
use larder_protocol::wire::bill::RevalidationCost;
use larder_server::output::{self, Format};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Creates a progress bar with a byte count and a message. It is drawn only on a terminal.
pub(super) fn progress_bar(format: Format) -> ProgressBar {
    let is_drawn = format == Format::Text && output::stderr_is_terminal();
    let target = if is_drawn { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let bar = ProgressBar::with_draw_target(Some(0), target);
    let template = "{msg} [{bar:30}] {bytes}/{total_bytes} {bytes_per_sec} {eta}";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("=> "));
    }
    bar
}

/// Creates an empty table with these column headers.
pub(super) fn table<const N: usize>(headers: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headers);
    table
}

/// Formats a number with a noun that has a regular plural, such as `1 file` or `2 files`.
pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a time in UTC, such as `2026-01-31T12:00:00Z`.
pub(super) fn timestamp(at: UnixMillis) -> String {
    let seconds = at.0 / 1000;
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| format!("{} ms", at.0))
}

/// Formats a duration, such as `250ms`, `12s`, `5m 3s`, `2h 1m` or `3d 4h`.
pub(super) fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 if duration.is_zero() => "0s".to_owned(),
        0 => format!("{}ms", duration.as_millis()),
        1..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h {}m", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

/// Formats a cost in the currency of the configured prices, or `-` if no prices are set.
pub(super) fn cost(cost: Option<f64>) -> String {
    match cost {
        None => "-".to_owned(),
        Some(cost) if cost.abs() >= 1.0 || cost == 0.0 => format!("{cost:.2}"),
        Some(cost) => format!("{cost:.6}"),
    }
}

/// Formats what revalidation costs, such as `1920 requests a day, about $0.01 at Amazon's prices`.
pub(super) fn daily_cost(it: &RevalidationCost) -> String {
    let price = if it.cost_per_day < 0.01 {
        "under 0.01".to_owned()
    } else {
        format!("{:.2}", it.cost_per_day)
    };
    let currency = if it.is_at_default_prices { " USD at Amazon's prices" } else { "" };
    format!("{} a day, at a cost of {price}{currency}", count(it.requests_per_day, "request"))
}

/// Returns the advice that ends a cost of revalidation.
pub(super) fn end_of_revalidation(it: &RevalidationCost) -> String {
    let path = shell_word(&sanitize(if it.path.is_empty() { "/" } else { &it.path }));
    if it.has_changed {
        return format!("files in {path} change; a longer freshness there would cost less");
    }
    format!("if its files never change: larder load {path} --freshness immutable")
}

/// Quotes `text` for a shell, if that is necessary.
fn shell_word(text: &str) -> String {
    match text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-=".contains(it)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Formats a ratio as a percentage, or `-` if it is undefined.
pub(super) fn percent(ratio: Option<f64>) -> String {
    ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{:.1}%", ratio * 100.0))
}

/// Formats a mount's freshness setting.
pub(super) fn freshness(rule: Freshness) -> String {
    match rule {
        Freshness::Immutable => "immutable".to_owned(),
        Freshness::MaxAge(age) => duration(age),
        Freshness::Always => "always".to_owned(),
    }
}

/// Formats a rule, such as `/lake/hot: pin 10 GiB, priority high`.
pub(super) fn rule(rule: &RuleReport) -> String {
    format!("{}: {}", rule.path, rule_settings(rule))
}

/// Builds a table of rules, whose last column has the heading `cached`.
pub(super) fn rules(reports: &[RuleReport], cached: &str) -> Table {
    let mut rules = table(["RULE", "SETTINGS", "FOR", "FILES", cached]);
    for rule in reports {
        // Its size is the room for all pins.
        let is_pin = rule.path.starts_with("pinned");
        let usage = |figure: String| if counts_files(rule) { figure } else { "-".to_owned() };
        rules.add_row([
            sanitize(&rule.path),
            if is_pin { "pin".to_owned() } else { rule_settings(rule) },
            if is_pin || rule.is_cluster_wide { "the cluster" } else { "each node" }.to_owned(),
            usage(rule.resident_files.to_string()),
            usage(ByteSize(rule.resident_bytes).to_string()),
        ]);
    }
    rules
}

/// Returns whether the cache counts the files of a rule. If the rule has no say in eviction, they
/// count for the rule above it.
fn counts_files(rule: &RuleReport) -> bool {
    let limits = [rule.pin_bytes, rule.ttl_s, rule.quota_bytes, rule.quota_files];
    limits.iter().any(Option::is_some)
        || rule.names_priority
        || !(rule.inherits && rule.cache)
        || rule.resident_files > 0
}

/// Formats a rule's settings, such as `pin 10 GiB, priority high, ttl 7d 0h, quota 20 GiB, quota 5
/// files`.
pub(super) fn rule_settings(rule: &RuleReport) -> String {
    let write_back = rule.write_back.map(|it| if it { "write-back" } else { "no write-back" });
    if !rule.cache {
        return Vec::from_iter(["never cached"].into_iter().chain(write_back)).join(", ");
    }
    let size = |name: &str, bytes: Option<u64>| bytes.map(|b| format!("{name} {}", ByteSize(b)));
    let parts = [
        size("pin", rule.pin_bytes),
        (rule.priority != Priority::Normal).then(|| format!("priority {}", rule.priority)),
        rule.ttl_s.map(|ttl| format!("ttl {}", duration(Duration::from_secs(ttl)))),
        size("quota", rule.quota_bytes),
        rule.quota_files.map(|files| format!("quota {}", count(files, "file"))),
        rule.freshness.map(|it| format!("freshness {}", freshness(it))),
        rule.stale_if_error_s
            .map(|it| format!("stale if error {}", duration(Duration::from_secs(it)))),
        write_back.map(str::to_owned),
        (!rule.inherits && rule.is_cluster_wide && rule.path.starts_with('/'))
            .then(|| "inherits nothing".to_owned()),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "defaults".to_owned() } else { parts.join(", ") }
}

/// Formats a time in the local time zone, such as `Mar 07 02:14`.
pub(super) fn local_time(at: UnixMillis) -> String {
    let time = jiff::Timestamp::from_millisecond(at.0).unwrap_or_default();
    time.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime("%b %d %H:%M").to_string()
}

/// Formats ` since ` and the local time, or an empty string for `None`.
pub(super) fn since(at: Option<UnixMillis>) -> String {
    at.map(|at| format!(" since {}", local_time(at))).unwrap_or_default()
}

/// Replaces control characters in an untrusted name, so that it cannot inject terminal escapes.
pub(super) fn sanitize(name: &str) -> String {
    name.replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_formatted_for_display() {
        assert_eq!(timestamp(UnixMillis(1_700_000_000_999)), "2023-11-14T22:13:20Z");
        assert_eq!(duration(Duration::from_millis(250)), "250ms");
        assert_eq!(duration(Duration::from_secs(183)), "3m 3s");
        assert_eq!(duration(Duration::from_secs(100_000)), "1d 3h");
        let costs = [None, Some(0.0), Some(-12.345), Some(0.000_42)].map(cost);
        assert_eq!(costs, ["-", "0.00", "-12.35", "0.000420"]);
        assert_eq!([percent(None), percent(Some(0.2345))], ["-", "23.4%"]);
        let mut report = RuleReport {
            is_cluster_wide: false,
            path: "/lake/hot".into(),
            cache: true,
            pin_bytes: Some(10 << 30),
            priority: Priority::High,
            ttl_s: Some(90),
            quota_bytes: None,
            quota_files: Some(5),
            ..RuleReport::default()
        };
        assert_eq!(
            rule(&report),
            "/lake/hot: pin 10 GiB, priority high, ttl 1m 30s, quota 5 files"
        );
        report.cache = false;
        assert_eq!(rule_settings(&report), "never cached");
    }
}
