// SPDX-License-Identifier: Apache-2.0
//! Serves a reader that goes through a tree in key order, taking every file or every n-th: loads
//! the next files at that stride, and no others.

use std::collections::VecDeque;

use larder_core::Key;
use larder_protocol::wire::message::ListEntry;

use super::{
    evidence::READS_MIN,
    prefetcher::loaded_part,
    run::{Loads, TreeRun, Wanted},
    sample::FileKinds,
    walk::Walk,
};
use crate::resident::disks::UNREAD_DIVISOR;

/// The reads from which the stride is derived, and how many of them must be among the listed files.
const RECENT_READS: usize = 16;
const RECENT_READS_MIN: usize = 8;
/// The reads after which the next files are chosen again.
const READS_PER_STEP: u64 = 2;
/// The reads that allow the first listing page, and each further one, for a tenth of their price.
const READS_FOR_FIRST_PAGE: u64 = 2 * READS_MIN;
const READS_PER_PAGE: u64 = 125;
/// The most files that are loaded ahead of the reader. They are at most half of those it has read.
const FILES_AHEAD_MAX: usize = 64;
/// Their greatest size, however large the eviction policy's window is.
const BYTES_AHEAD_MAX: u64 = 512 << 20;
/// Maximum number of listed files that are kept.
const UPCOMING_MAX: usize = 16_384;

/// The files from the reader's position on, as far as they have been listed.
struct Upcoming {
    files: VecDeque<ListEntry>,
    /// The rest of the listing. The files sort after the key at which it has begun.
    walk: Option<Walk>,
    begun_after: Option<Key>,
    /// The pages that were requested, apart from a first one that the reader had passed.
    pages: u64,
    has_listed: bool,
}

impl TreeRun {
    pub(super) async fn follow_stride(&self) -> Option<()> {
        self.wait_for(|it| it.sample.is_ordered()).await?;
        let _loading = self.announce_loads();
        let mut loads = Loads::default();
        self.load_at_stride(&mut loads).await;
        loads.finish().await;
        None
    }

    async fn load_at_stride(&self, loads: &mut Loads) -> Option<()> {
        let mut upcoming = Upcoming {
            files: VecDeque::new(),
            walk: None,
            begun_after: None,
            pages: 0,
            has_listed: false,
        };
        let mut reads = 0;
        let mut started_to = None;
        loop {
            self.wait_for(|it| it.read.files >= reads + READS_PER_STEP && it.sample.is_ordered())
                .await?;
            let (mut recent, kinds): (Vec<_>, _);
            (reads, recent, kinds) = self.with_tree(|it| {
                (
                    it.read.files,
                    it.sample.latest(RECENT_READS).cloned().collect(),
                    it.sample.kinds(),
                )
            })?;
            recent.sort();
            self.list_upcoming(&mut upcoming, &recent, reads).await?;
            let files_max = FILES_AHEAD_MAX.min(reads as usize / 2);
            for entry in self.next_files(&upcoming.files, &recent, &kinds, files_max) {
                let path = self.path_of(&entry.key);
                let content = self.mount.content(&entry.key, &entry.status);
                if Some(&entry.key) > started_to.as_ref()
                    && !self.is_charged(entry)
                    && !self.shared.has(content)
                {
                    started_to = Some(entry.key.clone());
                    self.start_load(
                        Wanted { path, content, is_for_later: false, directory: None },
                        loads,
                    )
                    .await?;
                }
            }
            // A reader that begins again has its files loaded again.
            started_to.take_if(|_| upcoming.files.is_empty());
        }
    }

    /// Drops the files that the reader has passed, and lists more if it is near their end.
    async fn list_upcoming(
        &self,
        upcoming: &mut Upcoming,
        recent: &[Key],
        reads: u64,
    ) -> Option<()> {
        let first = recent.first()?;
        let last = recent.last()?;
        let has_left = upcoming.files.back().is_none_or(|it| it.key < *first);
        if has_left || upcoming.begun_after.as_ref().is_some_and(|it| last <= it) {
            upcoming.files.clear();
            // Most readers begin at the first page, which all nodes share with their listings.
            upcoming.begun_after = upcoming.has_listed.then(|| first.clone());
            let mut walk = self.walk();
            upcoming.begun_after.iter().for_each(|it| walk.skip_to(it.to_string()));
            upcoming.walk = Some(walk);
        }
        let passed = upcoming.files.partition_point(|it| it.key < *first);
        upcoming.files.drain(..passed);
        let walk = upcoming.walk.as_mut()?;
        if let Some(files) = walk.take_cached(first, UPCOMING_MAX) {
            upcoming.files.extend(files);
        }
        let behind = upcoming.files.partition_point(|it| it.key <= *last);
        let is_near_end = upcoming.files.len() - behind <= behind * FILES_AHEAD_MAX / RECENT_READS;
        let is_paid = reads >= READS_FOR_FIRST_PAGE.max(upcoming.pages * READS_PER_PAGE);
        if is_near_end
            && is_paid
            && walk.needs_request()
            && upcoming.files.len() < UPCOMING_MAX
            && !self.shared.trees.lock().is_followed_above(&self.root)
        {
            let page = walk.next(&self.shared.lister).await.ok()??;
            let is_passed = page.next.is_some() && page.last() < Some(first.as_str());
            upcoming.pages += u64::from(upcoming.has_listed || !is_passed);
            upcoming.has_listed = true;
            upcoming.files.extend(page.entries.iter().cloned());
        }
        Some(())
    }

    /// Returns this node's files that follow the `recent` ones at their stride, if they have one.
    fn next_files<'a>(
        &self,
        upcoming: &'a VecDeque<ListEntry>,
        recent: &[Key],
        kinds: &FileKinds,
        files_max: usize,
    ) -> Vec<&'a ListEntry> {
        let similar = || {
            upcoming.iter().filter(|it| kinds.includes(&it.key, loaded_part(it.status.length).end))
        };
        let is_own = |it: &&ListEntry| self.is_own(&self.path_of(&it.key), it.status.length);
        let passed = similar().take_while(|it| Some(&it.key) <= recent.last());
        let ranks: Vec<_> = passed
            .enumerate()
            .filter(|(_, it)| recent.binary_search(&it.key).is_ok())
            .map(|(rank, _)| rank)
            .collect();
        let Some((first, stride, last)) = stride_of(&ranks) else { return Vec::new() };
        // A sample in key order has a stride of 1 too, but leaves out most files.
        let on_stride = similar().take(last + 1).skip(first).step_by(stride).filter(is_own).count();
        if ranks.len() * 4 < on_stride * 3 {
            return Vec::new();
        }
        let mut room = (self.room.bytes / UNREAD_DIVISOR).min(BYTES_AHEAD_MAX);
        let next = similar().skip(last + stride).step_by(stride).filter(is_own).take(files_max);
        next.take_while(|it| {
            let has_room = room > 0;
            room = room.saturating_sub(loaded_part(it.status.length).end);
            has_room
        })
        .collect()
    }
}

/// Returns the first of these ascending positions, their greatest common distance and the last.
fn stride_of(ranks: &[usize]) -> Option<(usize, usize, usize)> {
    let distances = ranks.windows(2).map(|pair| pair[1] - pair[0]);
    let stride =
        distances.reduce(greatest_common_divisor).filter(|_| ranks.len() >= RECENT_READS_MIN)?;
    Some((*ranks.first()?, stride, *ranks.last()?))
}

fn greatest_common_divisor(one: usize, other: usize) -> usize {
    if other == 0 { one } else { greatest_common_divisor(other, one % other) }
}
