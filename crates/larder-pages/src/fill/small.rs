// SPDX-License-Identifier: Apache-2.0
//! Writes small files into slabs in batches.
//!
//! The data of adjacent slots is written with one call, and their slot entries with a second call.
//! Only then do the files become visible to readers.
//!
//! A reused slot keeps its old entry until the new entry is written. A crash between the two writes
//! is safe, because the old entry's checksum does not match the new data.

use std::{fs::File, io};

use larder_core::{PageIndex, Random};

use super::{
    QueuedPage,
    placement::{self, FillAbort, reject},
};
use crate::{
    NewPage, PutOutcome, PutRejection,
    catalogue::segment::EvictionCandidate,
    content::IncomingData,
    disks::backing,
    evict::LaneIndex,
    slab::{
        self, CompactAdmission, ENTRY_BYTES, PublishOutcome, SizeClass, SlabAllocation, SlabFile,
        SlabHeader, SlotAllocation, SlotEntry, SlotId, SmallPage,
    },
    state::SharedState,
};

/// Maximum evictions for one slot.
const EVICTIONS_MAX: u32 = 4096;
/// Maximum placement attempts when a content is changed concurrently.
const PLACEMENT_ATTEMPTS_MAX: u32 = 4;
/// Zeros that pad each slot, so that adjacent slots can be written in one call.
static PADDING: [u8; 8192] = [0; 8192];

/// A reserved slot, released on drop unless a file was published in it.
struct SlotReservation<'a> {
    shared: &'a SharedState,
    number: SlotId,
    listed: bool,
    quota: placement::ClassReservation<'a>,
}

impl Drop for SlotReservation<'_> {
    fn drop(&mut self) {
        if !self.listed {
            let freeing = self.shared.catalogue().release_slot(self.number);
            self.shared.free_slots(freeing);
        }
    }
}

/// The result of finding a slot for a small file.
enum SlotPlacement<'a> {
    /// A slot was reserved for the file.
    Reserved(SlotReservation<'a>),
    /// The file is already cached.
    AlreadyCached,
}

/// A queued page with its reserved slot and the slab entry to write.
struct PlacedPage<'a> {
    slot: SlotReservation<'a>,
    entry: SlotEntry,
    queued: QueuedPage,
}

/// Writes small files into a directory, retrying any whose slab was removed in the meantime.
pub(super) fn fill(shared: &SharedState, directory: LaneIndex, mut files: Vec<QueuedPage>) {
    for _ in 0..PLACEMENT_ATTEMPTS_MAX {
        files = place_and_write(shared, directory, files);
        if files.is_empty() {
            return;
        }
    }
    files.into_iter().for_each(|queued| reject(shared, queued, PutRejection::DiskFault));
}

/// Places and writes `files`. Returns those to retry because their slab was removed.
fn place_and_write(
    shared: &SharedState,
    directory: LaneIndex,
    files: Vec<QueuedPage>,
) -> Vec<QueuedPage> {
    let mut placed: Vec<PlacedPage<'_>> = Vec::with_capacity(files.len());
    let mut retry = Vec::new();
    for queued in files {
        let mut slot = place(shared, directory, &queued.page);
        // The quota may be used up by earlier files of this batch. Write those first, so that they
        // become evictable.
        if matches!(slot, Err(FillAbort::Rejected(PutRejection::QuotaFull))) && !placed.is_empty() {
            retry.extend(write_all(shared, std::mem::take(&mut placed)));
            slot = place(shared, directory, &queued.page);
        }
        match slot {
            Ok(SlotPlacement::Reserved(slot)) => {
                placed.push(PlacedPage { slot, entry: entry(shared, &queued.page), queued })
            }
            Ok(SlotPlacement::AlreadyCached) => queued.complete(PutOutcome::Cached),
            Err(FillAbort::Rejected(reason)) => reject(shared, queued, reason),
            Err(FillAbort::OtherDirectory(home)) => placement::enqueue(shared, home, queued),
        }
    }
    retry.extend(write_all(shared, placed));
    retry
}

/// Writes files that have reserved slots. Returns those to retry because their slab was removed.
fn write_all(shared: &SharedState, mut placed: Vec<PlacedPage<'_>>) -> Vec<QueuedPage> {
    placed.sort_unstable_by_key(|placed| placed.slot.number);
    let mut opened = None;
    let mut retry = Vec::new();
    let mut run: Vec<PlacedPage<'_>> = Vec::new();
    for next in placed {
        if run.last().is_some_and(|last| !follows(last.slot.number, next.slot.number)) {
            retry.extend(write_and_publish(shared, std::mem::take(&mut run), &mut opened));
        }
        run.push(next);
    }
    retry.extend(write_and_publish(shared, run, &mut opened));
    retry
}

fn follows(before: SlotId, next: SlotId) -> bool {
    before.slab() == next.slab() && before.slot() + 1 == next.slot()
}

/// Reserves a slot for a page in `directory`, removing any conflicting entry.
fn place<'a>(
    shared: &'a SharedState,
    directory: LaneIndex,
    page: &NewPage,
) -> Result<SlotPlacement<'a>, FillAbort> {
    let class = SizeClass::for_length(page.bytes.length()).ok_or(PutRejection::Invalid)?;
    for _ in 0..PLACEMENT_ATTEMPTS_MAX {
        match find_existing(shared, directory, page)? {
            ExistingPage::Cached => return Ok(SlotPlacement::AlreadyCached),
            ExistingPage::Conflicting => remove_conflicting(shared, page),
            ExistingPage::Absent => {
                let bytes = class.slot_bytes();
                let is_file = page.index == PageIndex(0);
                let quota = placement::reserve_class(shared, page.class, bytes, is_file)?;
                let number = reserve(shared, directory, class, page)?;
                let slot = SlotReservation { shared, number, listed: false, quota };
                return Ok(SlotPlacement::Reserved(slot));
            }
        }
    }
    Err(PutRejection::NoSpace.into())
}

/// The state of a page in the catalogue before it is written.
enum ExistingPage {
    Cached,
    /// The content is cached with another length, or is unreadable.
    Conflicting,
    /// The page is not cached.
    Absent,
}

fn find_existing(
    shared: &SharedState,
    directory: LaneIndex,
    page: &NewPage,
) -> Result<ExistingPage, FillAbort> {
    let content = page.content;
    let small = SmallPage::new(page.content, page.index);
    let catalogue = shared.catalogue();
    if catalogue.small_readable(small, page.bytes.length()).is_some() {
        return Ok(ExistingPage::Cached);
    }
    match placement::current_directory(&catalogue, content) {
        Some(home) if home != directory => return Err(FillAbort::OtherDirectory(home)),
        _ => {}
    }
    if catalogue.small_page(small).is_some() || catalogue.find(content).is_some() {
        return Ok(ExistingPage::Conflicting);
    }
    placement::stay_or_choose(shared, &catalogue, content, directory).map(|()| ExistingPage::Absent)
}

/// Removes the cached data that conflicts with `page`; the newer data wins.
fn remove_conflicting(shared: &SharedState, page: &NewPage) {
    let _guard = shared.content_locks.acquire(page.content);
    let is_faulty = {
        let mut catalogue = shared.catalogue();
        let found = catalogue.find(page.content);
        found.map(|found| catalogue.directory_mut(found.directory).fault.is_some())
    };
    let Some(is_faulty) = is_faulty else {
        shared.remove_small_page(SmallPage::new(page.content, page.index));
        return;
    };
    if is_faulty {
        shared.abandon_content(page.content);
    } else if let Err(error) = shared.remove_content(page.content) {
        tracing::warn!(%error, "failed to remove conflicting cached content");
    }
}

/// Reserves a slot in a directory, evicting just enough.
fn reserve(
    shared: &SharedState,
    directory: LaneIndex,
    class: SizeClass,
    page: &NewPage,
) -> Result<SlotId, PutRejection> {
    for _ in 0..EVICTIONS_MAX {
        let mut catalogue = shared.catalogue();
        let guess = catalogue.class_if_guessed(page.content, page.class);
        let incoming = IncomingData { ownership: page.ownership, growing: None, guess };
        let taken = {
            if !catalogue.directory_mut(directory).accepts_pages() {
                return Err(PutRejection::DiskFault);
            }
            match catalogue.memory_eviction_target() {
                None => catalogue.allocate_slot(directory, class),
                Some(fullest) if fullest == directory => SlotAllocation::NoSpace(0),
                Some(fullest) => {
                    drop(catalogue);
                    if !shared.evict_one(fullest, incoming) {
                        return Err(PutRejection::NoSpace);
                    }
                    continue;
                }
            }
        };
        drop(catalogue);
        let taken = match taken {
            SlotAllocation::NoSlab => create_slab(shared, directory, class)?,
            taken => taken,
        };
        match taken {
            SlotAllocation::Slot(number) => return Ok(number),
            SlotAllocation::NoSpace(cost) => {
                if let Some(number) = make_space(shared, directory, class, incoming, cost)? {
                    return Ok(number);
                }
            }
            SlotAllocation::NoSlab => return Err(PutRejection::NoSpace),
        }
    }
    Err(PutRejection::NoSpace)
}

/// Evicts the next victim. If it is a small file of the same size class, returns its slot for
/// reuse.
fn make_space(
    shared: &SharedState,
    directory: LaneIndex,
    class: SizeClass,
    incoming: IncomingData,
    cost: u64,
) -> Result<Option<SlotId>, PutRejection> {
    let mut catalogue = shared.catalogue();
    if !catalogue.directory_mut(directory).quota.can_make_space(cost) {
        return Err(PutRejection::NoSpace);
    }
    let candidate = catalogue.candidate(directory, incoming).ok_or(PutRejection::NoSpace)?;
    if let EvictionCandidate::Small(number) = candidate
        && catalogue.slab_file(number.slab()).header.class == class
    {
        catalogue.reuse_small(number);
        shared.metrics.pages_evicted.inc();
        return Ok(Some(number));
    }
    drop(catalogue);
    shared.evict(candidate, Some(directory));
    Ok(None)
}

/// Creates a slab and reserves its first slot, unless another thread has just created one with a
/// free slot.
fn create_slab(
    shared: &SharedState,
    directory: LaneIndex,
    class: SizeClass,
) -> Result<SlotAllocation, PutRejection> {
    let _creation_guard = shared.directories[usize::from(directory.0)].slab_creation.lock();
    let header = SlabHeader { class, random: Random::new().next() };
    let new = {
        let mut catalogue = shared.catalogue();
        // Check the directory again: it may have been drained while this thread waited for the slab
        // creation lock.
        if !catalogue.directory_mut(directory).accepts_pages() {
            return Err(PutRejection::DiskFault);
        }
        match catalogue.allocate_slot(directory, class) {
            SlotAllocation::NoSlab => {}
            taken => return Ok(taken),
        }
        match catalogue.begin_slab(directory, header) {
            SlabAllocation::New(new) => new,
            SlabAllocation::NoSpace(cost) => return Ok(SlotAllocation::NoSpace(cost)),
        }
    };
    let created = slab::create(shared.root(directory), new.name, &header);
    let number = shared.catalogue().finish_slab(new, created.is_ok());
    match (created, number) {
        (Ok(()), Some(number)) => Ok(SlotAllocation::Slot(number)),
        (Ok(()), None) => {
            // The catalogue rejected the new slab because there are too many slabs, so delete its
            // file.
            if let Err(error) = slab::unlink(shared.root(directory), new.name) {
                shared.fail_directory(directory, &error);
            }
            Err(PutRejection::NoSpace)
        }
        (Err(error), _) => {
            Err(placement::handle_write_error(shared, directory, &error, class.slot_bytes()))
        }
    }
}

/// The most recently opened slab.
type OpenSlab = Option<(SlabFile, File)>;

/// Writes a run of adjacent slots and publishes them. Returns the pages to retry because their slab
/// was lost or its directory is being drained.
fn write_and_publish(
    shared: &SharedState,
    mut run: Vec<PlacedPage<'_>>,
    opened: &mut OpenSlab,
) -> Vec<QueuedPage> {
    let Some(first) = run.first() else { return Vec::new() };
    let slab = shared.catalogue().slab_file(first.slot.number.slab());
    let cost = run.len() as u64 * slab.header.class.slot_bytes();
    match write(shared, slab, &run, opened) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Drop the slab now, or the retry would pick a slot in it again.
            shared.drop_lost_slab(&slab);
            return run.into_iter().map(|placed| placed.queued).collect();
        }
        Err(error) => {
            let reason = placement::handle_write_error(shared, slab.directory, &error, cost);
            for PlacedPage { slot, queued, .. } in run {
                // Release the slot first, so that the callback sees the space as free.
                drop(slot);
                reject(shared, queued, reason);
            }
            return Vec::new();
        }
    }
    let entered: Vec<PublishOutcome> = {
        let mut catalogue = shared.catalogue();
        catalogue.directory_mut(slab.directory).quota.on_write_success(cost);
        let enter = |placed: &mut PlacedPage<'_>| {
            let NewPage { class, ownership, .. } = placed.queued.page;
            let entered =
                catalogue.publish_small(placed.slot.number, placed.entry, class, ownership);
            placed.slot.quota.release(&mut catalogue);
            placed.slot.listed = entered == PublishOutcome::Published;
            entered
        };
        run.iter_mut().map(enter).collect()
    };
    let mut retry = Vec::new();
    for (PlacedPage { slot, queued, .. }, entered) in run.into_iter().zip(entered) {
        drop(slot);
        match entered {
            PublishOutcome::Published => {
                shared.metrics.pages_filled.inc();
                queued.complete(PutOutcome::Cached);
            }
            PublishOutcome::Duplicate => queued.complete(PutOutcome::Cached),
            PublishOutcome::SlabRemoved => retry.push(queued),
        }
    }
    retry
}

fn write(
    shared: &SharedState,
    slab: SlabFile,
    run: &[PlacedPage<'_>],
    opened: &mut OpenSlab,
) -> io::Result<()> {
    let Some(first) = run.first().map(|placed| placed.slot.number.slot()) else { return Ok(()) };
    if opened.as_ref().is_none_or(|(known, _)| *known != slab) {
        let file = slab::open_for_writing(shared.root(slab.directory), slab.name)?;
        *opened = Some((slab, file));
    }
    let Some((_, file)) = opened else { return Ok(()) };
    let class = slab.header.class;
    let mut parts: Vec<&[u8]> = Vec::new();
    let mut entries = Vec::with_capacity(run.len() * ENTRY_BYTES as usize);
    for placed in run {
        let page = &placed.queued.page;
        parts.extend(page.bytes.parts());
        // Pad the last slot too. Otherwise it could keep trailing bytes of an evicted file, which a
        // purge could never find and erase.
        parts.push(&PADDING[..(class.slot_bytes() - page.bytes.length()) as usize]);
        entries.extend(placed.entry.encode(&slab.header, placed.slot.number.slot()));
    }
    backing::write(file, class.slot_offset(first), &parts)?;
    slab::write_entries(file, first, &entries)
}

fn entry(shared: &SharedState, page: &NewPage) -> SlotEntry {
    let length = u32::try_from(page.bytes.length()).expect("a page's length fits in a u32");
    let small = SmallPage::new(page.content, page.index);
    let origin = match page.class {
        crate::ContentClass::NONE => CompactAdmission::default(),
        class => CompactAdmission {
            class: class.tag(),
            admitted: shared.catalogue().small_admission_time(small),
        },
    };
    SlotEntry { page: small, length, checksum: page.checksum, origin }
}
