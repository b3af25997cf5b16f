// SPDX-License-Identifier: Apache-2.0
//! Protects readers from concurrent eviction.
//!
//! A *pin* prevents the eviction of a segment or small file during a read. A *generation* counter
//! lets a reader that holds no pin detect an eviction afterwards.

use std::{ops::Range, sync::Arc};

use larder_core::{ContentId, GenerationStamp, page::EXTENT_PAGES};
use parking_lot::Mutex;

use crate::{
    catalogue::{
        Catalogue,
        class::ClassNumber,
        segment::{PinTarget, PinnedSegment},
    },
    content::AccessKind,
    evict::{LaneIndex, LoadKind},
    fill::FillQueue,
    index::IndexKey,
    page_set::PageSet,
    state::SharedState,
};

/// Protects a segment or small file from eviction until dropped.
pub(crate) struct Pin {
    catalogue: Arc<Mutex<Catalogue>>,
    queue: Arc<FillQueue>,
    target: PinTarget,
}

impl Pin {
    /// Takes ownership of a pin already acquired in the catalogue.
    pub(crate) fn new(shared: &SharedState, target: PinTarget) -> Self {
        Self { catalogue: Arc::clone(&shared.catalogue), queue: Arc::clone(&shared.queue), target }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let vacated = self.catalogue.lock().unpin(self.target);
        if let Some(directory) = vacated {
            self.queue.sweep(directory);
        }
    }
}

impl Catalogue {
    /// Pins a segment if any page of `wanted` is resident, and records the access if it is a read.
    /// The returned pages are widened to extent boundaries, because adjacent pages are likely to be
    /// read next.
    pub(crate) fn pin(
        &mut self,
        key: IndexKey,
        wanted: Range<u32>,
        access: AccessKind,
    ) -> Option<PinnedSegment> {
        let slot = self.slot_of(key)?;
        let read = self.pages_in(slot).within(wanted.clone());
        if read.is_empty() {
            return None;
        }
        let start = wanted.start / EXTENT_PAGES * EXTENT_PAGES;
        let pinned = self.pin_untracked(key, start..wanted.end.next_multiple_of(EXTENT_PAGES))?;
        if access != AccessKind::Peek {
            self.reads += 1;
            self.update_time();
            match access {
                AccessKind::Read => self.policy_handle(slot).touch(&mut self.policy, &read),
                _ => self.policy_handle(slot).touch_first(&mut self.policy, &read),
            }
            self.mark_if_loading(slot, &read);
        }
        Some(pinned)
    }

    /// Pins a segment if any page of `wanted` is resident, without recording an access.
    pub(crate) fn pin_untracked(
        &mut self,
        key: IndexKey,
        wanted: Range<u32>,
    ) -> Option<PinnedSegment> {
        let slot = self.slot_of(key)?;
        let pages = self.pages_in(slot).within(wanted);
        if pages.is_empty() {
            return None;
        }
        let segment = &mut self.segments[slot as usize];
        segment.pins += 1;
        let directory = self.residents[segment.resident as usize].directory;
        Some(PinnedSegment { slot, directory, pages })
    }

    /// Gives resident `pages` the priority of loaded data, if their content is being loaded.
    pub(crate) fn mark_if_loading(&mut self, slot: u32, pages: &PageSet) {
        if let Some(kind) = self.load_of(self.key_of(slot).content) {
            self.policy_handle(slot).mark_loaded(&mut self.policy, pages, kind);
        }
    }

    /// Returns the strongest reason for which `content` is being loaded.
    pub(crate) fn load_of(&self, content: ContentId) -> Option<LoadKind> {
        let mut kinds = [LoadKind::Requested, LoadKind::Predicted].into_iter();
        kinds.find(|kind| self.loads.contains(&(content, *kind)))
    }

    /// Tells the eviction policy the time.
    pub(crate) fn update_time(&mut self) {
        self.policy.set_time(self.clock.elapsed());
    }

    /// Releases one pin. If that leaves a small file's slot ready to be freed, returns its
    /// directory.
    pub(crate) fn unpin(&mut self, target: PinTarget) -> Option<LaneIndex> {
        let slot = match target {
            PinTarget::Segment(slot) => slot,
            PinTarget::Small(number) => return self.unpin_small(number),
        };
        let segment = &mut self.segments[slot as usize];
        segment.pins -= 1;
        let resident = segment.resident;
        let is_leaving = segment.pins == 0 && !self.is_listed(slot);
        if is_leaving {
            self.free_segment(slot);
            self.release_removed(resident);
        }
        None
    }

    /// Returns a token with which a reader can check, after unpinning, that the content's data is
    /// still at the same location on disk. Returns `None` if the content has a TTL or the store is
    /// closing.
    pub(crate) fn validity(
        &self,
        content: ContentId,
        class: ClassNumber,
    ) -> Option<GenerationStamp> {
        let lasts = self.classes.rule(class).ttl.is_none() && !self.closing;
        lasts.then(|| self.generations.current(content.0 as u64))
    }

    /// Invalidates the content's `GenerationStamp` tokens. Call this before removing any part of
    /// the content.
    pub(crate) fn invalidate_readers(&self, content: ContentId) {
        self.generations.invalidate(content.0 as u64);
    }

    /// Returns whether a reader has pinned any segment of `content`.
    pub(crate) fn is_pinned(&self, content: ContentId) -> bool {
        self.segments(content).into_iter().any(|(segment, _)| {
            let slot = self.slot_of(IndexKey { content, segment });
            slot.is_some_and(|slot| self.segments[slot as usize].pins > 0)
        })
    }
}
