// SPDX-License-Identifier: Apache-2.0
//! Splits a job's keys into ranges as they are listed.

use std::collections::VecDeque;

use larder_client::message::ListStart;
use larder_core::Result;
use larder_protocol::wire::job::{JobState, KeyRange};
use parking_lot::Mutex;

use crate::{
    kinds::kind::{FileWork, RangeSource},
    location::directory::Entry,
    select::file_list::FileList,
    state::{
        range_table::{self, Coverage, range_id},
        registry::JobRegistry,
    },
    task::file_task::Task,
};

/// Maximum files per range, equal to the page size of one list request.
const FILES: usize = 1_000;
/// A range ends once it reaches this size, so that a few large files are also spread across nodes.
const BYTES: u64 = 1 << 30;
/// Maximum number of pending ranges. Listing pauses when this many are waiting.
const AHEAD: usize = 2_000;
/// Maximum ranges whose entries are cached to avoid listing them again.
const CACHED_RANGES_MAX: usize = 32;

/// Cached entries of the ranges most recently planned on this node.
#[derive(Debug, Default)]
pub(crate) struct ListedRanges(Mutex<VecDeque<(range_table::RangeId, Vec<Entry>)>>);

impl ListedRanges {
    /// Takes a range's entries out of the cache. Drops earlier ranges too, which are done or
    /// claimed by another node.
    pub(crate) fn take(&self, at: &range_table::RangeId) -> Option<Vec<Entry>> {
        let mut listed = self.0.lock();
        let found = listed.iter().position(|(place, _)| place == at)?;
        listed.drain(..=found).next_back().map(|(_, entries)| entries)
    }

    fn keep(&self, at: range_table::RangeId, entries: Vec<Entry>) {
        let mut listed = self.0.lock();
        if listed.len() < CACHED_RANGES_MAX {
            listed.push_back((at, entries));
        }
    }
}

/// Lists a round's keys, resuming after the last known range, until all are listed or the job stops
/// running.
pub(crate) async fn plan(
    registry: &JobRegistry,
    id: &str,
    round: u8,
    work: &dyn FileWork,
    listed: &ListedRanges,
) -> Result<()> {
    let task = work.task();
    if work.begin_round(round).await? == RangeSource::FirstRound {
        registry.update(id, |known| known.plan_from_first_round(round));
        return Ok(());
    }
    // Entries that are evicted from the range cache are requested again. Where those requests are
    // most of the cost, plan no more ranges than that cache holds.
    let is_lookup_bound = task.file_list.is_some() || task.options.is_metadata_only;
    let ahead = if is_lookup_bound { CACHED_RANGES_MAX / 2 } else { AHEAD };
    let mut skipped = Vec::new();
    let mut changes = registry.changes();
    // The continuation token for the next listing page, and the last planned key at the time the
    // token was issued.
    let mut token: Option<(ListStart, String)> = None;
    loop {
        let known = registry.with_job(id, |known| {
            let open = known.table.pending(round).count();
            let table = &known.table;
            (known.last_change.state, open, table.coverage(round, false), table.next_number(round))
        });
        let Some((JobState::Running, open, Coverage::Key(after), number)) = known else {
            return Ok(());
        };
        if open >= ahead {
            let _ = changes.changed().await;
            continue;
        }
        let ranges = if let Some(file_list) = &task.file_list {
            look_up(task, file_list, after).await?
        } else {
            let start = token.take().filter(|(_, known)| *known == after).map(|(start, _)| start);
            let start = start.unwrap_or_else(|| match after.as_str() {
                "" => ListStart::Beginning,
                after => ListStart::After(after.to_owned()),
            });
            let before = task.from.skipped_names();
            let page = task.from.list_after(&start, &after).await?;
            skipped.extend(task.from.skipped_since(&before, &page, &task.filter));
            token = page.next.zip(Some(page.entries.last().map_or(&after, |it| &it.key).clone()));
            let takes = |entry: &Entry| task.includes(entry);
            let mut ranges = split_page(page.entries, after, token.is_none(), takes);
            // Record skipped names with their page, since the next page may be listed after a
            // restart or by another node. Every listing of a directory reports them again, so
            // deduplicate.
            if let Some((last, _)) = ranges.last_mut().filter(|_| !skipped.is_empty()) {
                let reported =
                    registry.with_job(id, |known| known.table.totals(round).counters.errors);
                skipped
                    .retain(|fault| !reported.iter().flatten().any(|reported| reported == fault));
                last.omitted = std::mem::take(&mut skipped);
            }
            ranges
        };
        let numbers = number..;
        let numbered = ranges.into_iter().zip(numbers).map(|((range, entries), number)| {
            let range = KeyRange { round, number, ..range };
            listed.keep(range_id(&range), entries);
            range
        });
        let numbered: Vec<KeyRange> = numbered.collect();
        registry.update(id, |known| numbered.into_iter().for_each(|it| known.publish(it)));
    }
}

/// Builds the next ranges from an explicit file list.
async fn look_up(
    task: &Task,
    file_list: &FileList,
    after: String,
) -> Result<Vec<(KeyRange, Vec<Entry>)>> {
    let (keys, end) = file_list.next_range(&after, FILES);
    let (entries, left_out) = match task.skips_lookups {
        true => (keys.iter().cloned().map(Entry::unknown).collect(), Vec::new()),
        false => task.from.look_up(keys.to_vec()).await?,
    };
    if file_list.is_sorted() && task.options.named_files_digest.is_some() {
        // Split by size too, so that a few large files are spread across nodes.
        let mut ranges = split_page(entries, after, true, |entry| task.includes(entry));
        let count = ranges.len();
        // The bounds of a range must differ, so an empty rest joins the range before it.
        ranges.pop_if(|(range, _)| count > 1 && Some(&range.after) == end.as_ref());
        if let Some((last, _)) = ranges.last_mut() {
            (last.end, last.omitted) = (end, left_out);
        }
        return Ok(ranges);
    }
    let taken = entries.iter().filter(|entry| task.includes(entry));
    let files = taken.clone().count() as u64;
    let bytes = taken.map(|it| it.status.length).sum();
    Ok(vec![(
        KeyRange { after, end, files, bytes, omitted: left_out, ..KeyRange::default() },
        entries,
    )])
}

/// Splits a page that starts after the key `after` into ranges. The last page's final range is
/// unbounded. Only files selected by the job are counted.
fn split_page(
    entries: Vec<Entry>,
    mut after: String,
    is_last: bool,
    takes: impl Fn(&Entry) -> bool,
) -> Vec<(KeyRange, Vec<Entry>)> {
    let mut ranges = Vec::new();
    let mut pending: Vec<Entry> = Vec::new();
    let mut close = |pending: &mut Vec<Entry>, end: Option<String>| {
        let entries = std::mem::take(pending);
        let next = end.clone().unwrap_or_default();
        let taken = entries.iter().filter(|entry| takes(entry));
        let range = KeyRange {
            after: std::mem::replace(&mut after, next),
            end,
            files: taken.clone().count() as u64,
            bytes: taken.map(|entry| entry.status.length).sum(),
            ..KeyRange::default()
        };
        ranges.push((range, entries));
    };
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.status.length;
        pending.push(entry);
        if pending.len() == FILES || bytes >= BYTES {
            let end = pending.last().map(|last| last.key.clone());
            // Never end a range at the empty key, which belongs to a file with the same name as the
            // job's directory.
            if end.as_deref() != Some("") {
                close(&mut pending, end);
                bytes = 0;
            }
        }
    }
    if is_last {
        close(&mut pending, None);
    } else if let Some(end) = pending.last().map(|last| last.key.clone()) {
        close(&mut pending, Some(end));
    }
    ranges
}
