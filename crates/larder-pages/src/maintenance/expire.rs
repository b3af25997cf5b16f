// SPDX-License-Identifier: Apache-2.0
//! Enforces class rules in the background: removes expired contents and trims classes whose quota
//! was lowered.
//!
//! This thread only reclaims space. Readers do not depend on it, because an expired content is a
//! miss immediately ([`Catalogue::find_readable`](crate::catalogue::Catalogue::find_readable)).
//!
//! A sweep locks the catalogue for one batch at a time. The thread then sleeps 100 times as long as
//! the sweep took, up to a minute. Once a second, the thread also invalidates all
//! [`GenerationStamp`](larder_core::GenerationStamp) tokens.

use std::time::Duration;

use larder_core::ContentId;

use crate::{
    catalogue::{
        class::{ClassNumber, ExceededQuota},
        segment::EvictionCandidate,
    },
    evict::LaneIndex,
    maintenance::recover,
    state::SharedState,
};

/// The minimum interval between sweeps, and the longest that readers can reuse an extent without a
/// new lookup.
const TICK: Duration = Duration::from_secs(1);
/// Maximum ticks between sweeps, however long a sweep takes.
const SLEEP_TICKS_MAX: u32 = 60;
/// The thread sleeps this many times as long as the last sweep took.
const SLEEP_FACTOR: u32 = 100;
/// Maximum sections or contents dropped per sweep to enforce one quota.
const TRIM_MAX: u32 = 1024;

/// Runs until the store closes.
pub(crate) fn run(shared: &SharedState) {
    let mut ticks_left = 1;
    while !shared.queue.sleep_or_closed(TICK) {
        // Force repeat readers to do a lookup once per tick, so that the eviction policy sees their
        // reads.
        shared.catalogue().generations.invalidate_all();
        ticks_left -= 1;
        if ticks_left == 0 {
            let started = shared.clock.elapsed();
            sweep(shared);
            let took = shared.clock.elapsed().saturating_sub(started);
            ticks_left = ticks(took * SLEEP_FACTOR);
        }
    }
}

fn ticks(time: Duration) -> u32 {
    let ticks = time.as_millis().div_ceil(TICK.as_millis());
    u32::try_from(ticks).map_or(SLEEP_TICKS_MAX, |ticks| ticks.clamp(1, SLEEP_TICKS_MAX))
}

fn sweep(shared: &SharedState) {
    let (any_expires, over) = {
        let catalogue = shared.catalogue();
        if catalogue.loading {
            return;
        }
        (catalogue.classes.any_expires(), catalogue.classes.over_quota())
    };
    over.into_iter().for_each(|(class, over)| trim(shared, class, over));
    if !any_expires {
        return;
    }
    for directory in shared.directory_indexes() {
        let swept = recover::for_each_content(shared, directory, &mut |content| {
            let expired = {
                let catalogue = shared.catalogue();
                catalogue.find(content).is_some_and(|found| catalogue.is_expired(&found))
            };
            if expired {
                let _guard = shared.content_locks.acquire(content);
                remove_if_expired(shared, content);
            }
            Ok(())
        });
        if swept.is_err() {
            return;
        }
        sweep_small(shared, directory);
    }
}

fn sweep_small(shared: &SharedState, directory: LaneIndex) {
    let mut from = 0;
    while !shared.queue.is_closed() && shared.catalogue().directory_mut(directory).accepts_pages() {
        let Some((expired, next)) = shared.catalogue().expired_small(directory, from) else {
            return;
        };
        from = next;
        for page in expired {
            shared.remove_small_page(page);
        }
    }
}

/// Removes a content if it has expired. The caller must hold the content lock.
pub(crate) fn remove_if_expired(shared: &SharedState, content: ContentId) {
    let usable = {
        let mut catalogue = shared.catalogue();
        let found = catalogue.find(content).filter(|found| catalogue.is_expired(found));
        let Some(found) = found else { return };
        catalogue.directory_mut(found.directory).accepts_pages()
    };
    // Skip failed and draining directories. Their contents are dropped when the directory is
    // resumed or drained.
    if usable && let Err(error) = shared.remove_content(content) {
        tracing::warn!(%error, "failed to remove expired content");
    }
}

fn trim(shared: &SharedState, class: ClassNumber, over: ExceededQuota) {
    for _ in 0..TRIM_MAX {
        let still = shared.catalogue().classes.over_quota().contains(&(class, over));
        let dropped = still
            && match over {
                ExceededQuota::Bytes => shared.evict_from_class(class, None),
                ExceededQuota::Files => drop_one_file(shared, class, None),
            };
        if !dropped || shared.queue.is_closed() {
            return;
        }
    }
}

/// Removes one entire content of the class, chosen by the eviction policy, to make space in the
/// file quota for `incoming`. Removes nothing and returns `true` if `incoming` has been cached in
/// the meantime. Returns `false` if there is nothing to remove.
pub(crate) fn drop_one_file(
    shared: &SharedState,
    class: ClassNumber,
    incoming: Option<ContentId>,
) -> bool {
    let mut catalogue = shared.catalogue();
    if incoming.is_some_and(|incoming| catalogue.find(incoming).is_some()) {
        return true;
    }
    let key = match catalogue.class_candidate(class, None) {
        None => return false,
        Some(EvictionCandidate::Small(number)) => {
            let content = catalogue.content_of_small(number);
            let freeing = catalogue.evict_single_slot(number);
            drop(catalogue);
            freeing.into_iter().for_each(|freeing| shared.free_evicted_slot(freeing));
            // Also remove the file's other page.
            shared.remove_small(content);
            return true;
        }
        Some(EvictionCandidate::Section(key, _)) => key,
    };
    drop(catalogue);
    let _guard = shared.content_locks.acquire(key.content);
    let removed = shared.remove_content(key.content);
    if let Err(error) = &removed {
        tracing::warn!(%error, "failed to remove content to enforce a file quota");
    }
    removed.is_ok()
}
