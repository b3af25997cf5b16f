// SPDX-License-Identifier: Apache-2.0
//! Startup recovery: loads the records and, after an unclean shutdown, reconciles the files with
//! them.
//!
//! The store serves reads while the records are loading: a lookup that misses the catalogue queries
//! the index directly. Nothing is written or evicted until loading finishes. Fills then start, but
//! space for possibly unrecorded bytes is withheld from the quota until reconciliation completes.
//!
//! Reconciliation deletes files and pages that have no record, and drops recorded pages that have
//! no data. It locks one content at a time, so fills continue meanwhile.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io,
    ops::Range,
    path::Path,
};

use larder_core::{ContentId, Error, PAGE_SIZE, Result, SEGMENT_PAGES, SegmentIndex};

use crate::{
    IndexKey, RecordIndex,
    content::IncomingData,
    disks::{
        backing,
        disk::{CacheDirectory, DirectoryInfo, ShutdownState},
    },
    evict::LaneIndex,
    page_set::PageSet,
    record::{DirectoryId, MARKER_SEGMENT, SegmentRecord, marker_key},
    slab,
    state::SharedState,
};

const MARKER_VALUE: &[u8] = b"larder-pages directory";
/// Maximum unusable records removed per startup, which bounds memory use.
const STALE_RECORDS_MAX: usize = 100_000;
/// Number of catalogue slots scanned per lock acquisition.
const WINDOW: usize = 1024;

/// Returns how many unrecorded bytes `directory` may hold at startup. Also marks the directory as
/// dirty on disk, noting that this run may leave up to `limit` more unrecorded bytes.
pub(crate) fn unrecorded_at_start(
    directory: &CacheDirectory,
    index: &dyn RecordIndex,
    limit: u64,
) -> Result<u64> {
    let DirectoryInfo { id, capacity, state } = directory.opened();
    let mark = marker_key(id);
    let is_known = index.get(&mark)?.is_some();
    let unrecorded = match state {
        // An empty directory has no unrecorded bytes, whatever the index contains. Any other saved
        // state is trusted only if the index has this directory's marker.
        ShutdownState::Clean { bytes: 0, .. } => 0,
        _ if !is_known => capacity,
        ShutdownState::Clean { .. } => 0,
        ShutdownState::Dirty { unrecorded } => unrecorded.min(capacity),
        ShutdownState::Drained | ShutdownState::Unknown => capacity,
    };
    if !is_known {
        index.put(mark, MARKER_VALUE.to_vec())?;
        index.flush()?;
    }
    directory.write_state(ShutdownState::Dirty { unrecorded: unrecorded.saturating_add(limit) })?;
    Ok(unrecorded)
}

/// Durably writes each directory's shutdown state.
pub(crate) fn mark_closed(shared: &SharedState) -> Result<()> {
    for lane in shared.directory_indexes() {
        let directory = &shared.directories[lane.0 as usize];
        let state = {
            let mut catalogue = shared.catalogue();
            let loading = catalogue.loading;
            // Count only bytes that have segment records. Slabs store their own metadata, and
            // removed contents have no records.
            let excluded =
                catalogue.pending_removal_bytes(lane) + catalogue.slab_table.charged_bytes(lane);
            let lane = catalogue.directory_mut(lane);
            let unrecorded = lane.quota.unrecorded();
            if !lane.accepts_pages() {
                // No state needs to be written. A failed directory has no marker in the index, so
                // it is reconciled at the next startup, and a drained one has already saved its
                // state.
                continue;
            } else if loading {
                directory.opened().state
            } else if unrecorded > 0 {
                ShutdownState::Dirty { unrecorded }
            } else {
                ShutdownState::Clean {
                    bytes: lane.quota.used() - excluded,
                    segments: lane.segments,
                }
            }
        };
        directory.write_state(state)?;
    }
    Ok(())
}

/// The body of the recovery thread.
pub(crate) fn run(shared: &SharedState) {
    slab::load(shared);
    shared.set_slabs_loaded();
    if let Err(error) = load(shared) {
        if shared.queue.is_closed() {
            return;
        }
        tracing::error!(%error, "failed to load segment records from the index");
        shared.catalogue().directories.iter_mut().for_each(|lane| lane.quota.distrust());
        shared.set_loaded();
        return;
    }
    check_clean_shutdown_totals(shared);
    shared.set_loaded();
    shared.directory_indexes().for_each(|directory| shrink(shared, directory));
    shrink_memory(shared);
    shared.queue.start();
    shared.directory_indexes().for_each(|directory| reconcile_if_due(shared, directory));
}

/// Evicts until the directory is within its limit, as after a restart with a smaller capacity.
fn shrink(shared: &SharedState, directory: LaneIndex) {
    let is_over = || shared.catalogue().directory_mut(directory).quota.is_over();
    while !shared.queue.is_closed() && is_over() && shared.evict_one(directory, IncomingData::NONE)
    {
    }
}

/// Evicts until the catalogue is within its memory limit, as after a restart with less memory.
fn shrink_memory(shared: &SharedState) {
    while !shared.queue.is_closed() {
        let memory_target = shared.catalogue().memory_eviction_target();
        if !memory_target.is_some_and(|directory| shared.evict_one(directory, IncomingData::NONE)) {
            return;
        }
    }
}

/// Reconciles a directory, if a reconciliation is due and not already running.
pub(crate) fn reconcile_if_due(shared: &SharedState, directory: LaneIndex) {
    let due = shared.catalogue().directory_mut(directory).claim_reconciliation();
    if due {
        reconcile_claimed(shared, directory);
    }
}

/// Reconciles a directory whose reconciliation the caller has already claimed.
pub(crate) fn reconcile_claimed(shared: &SharedState, directory: LaneIndex) {
    reconcile(shared, directory);
    shared.catalogue().directory_mut(directory).reconciling = false;
    shrink(shared, directory);
}

/// Loads one segment into the catalogue on demand, while the records are still loading.
pub(crate) fn load_one(shared: &SharedState, key: IndexKey) {
    let Ok(Some(bytes)) = shared.index.get(&key) else { return };
    let Some(record) = SegmentRecord::parse(&key, &bytes) else { return };
    let known = shared.directory_indexes().zip(shared.directories.iter());
    let mut known = known.filter(|(_, directory)| directory.id() == record.directory);
    let Some((directory, _)) = known.next() else { return };
    let mut catalogue = shared.catalogue();
    // Restore the segment only while loading is still in progress. After that, it may have been
    // evicted since its record was read above.
    if catalogue.loading && !record.pages().is_empty() {
        catalogue.restore_record(key, directory, &record);
    }
}

fn load(shared: &SharedState) -> Result<()> {
    let known: HashMap<DirectoryId, LaneIndex> =
        shared.directories.iter().map(CacheDirectory::id).zip(shared.directory_indexes()).collect();
    let mut stale = Vec::new();
    shared.index.for_each(&mut |key, bytes| {
        if shared.queue.is_closed() {
            return Err(Error::unavailable("the page store is closed"));
        }
        let used = if key.segment == MARKER_SEGMENT {
            known.contains_key(&DirectoryId(key.content.0))
        } else {
            restore(shared, &known, key, bytes)
        };
        if !used && stale.len() < STALE_RECORDS_MAX {
            stale.push(key);
        }
        Ok(())
    })?;
    if !stale.is_empty() {
        tracing::info!(
            records = stale.len(),
            "dropping records that do not belong to any cache directory"
        );
    }
    stale.iter().try_for_each(|key| shared.index.remove(key))
}

/// Adds a record's segment to the catalogue. Returns `false` if the record is unusable.
fn restore(
    shared: &SharedState,
    known: &HashMap<DirectoryId, LaneIndex>,
    key: IndexKey,
    bytes: &[u8],
) -> bool {
    let record = SegmentRecord::parse(&key, bytes).filter(|record| !record.pages().is_empty());
    let Some(record) = record else { return false };
    let Some(directory) = known.get(&record.directory) else { return false };
    shared.catalogue().restore_record(key, *directory, &record)
}

/// Checks that each cleanly closed directory has the bytes and segments recorded at shutdown, and
/// schedules a reconciliation if not.
fn check_clean_shutdown_totals(shared: &SharedState) {
    for directory in shared.directory_indexes() {
        let found = shared.directories[directory.0 as usize].opened().state;
        let ShutdownState::Clean { bytes, segments } = found else { continue };
        let mut catalogue = shared.catalogue();
        let in_slabs = catalogue.slab_table.charged_bytes(directory);
        let lane = catalogue.directory_mut(directory);
        if lane.quota.used() - in_slabs == bytes && lane.segments == segments {
            continue;
        }
        lane.quota.distrust();
        let unrecorded = lane.quota.unrecorded();
        drop(catalogue);
        let path = shared.root(directory).display();
        tracing::warn!(
            directory = %path,
            "cache directory does not match the index; checking all files"
        );
        let dirty = ShutdownState::Dirty { unrecorded };
        if let Err(error) = shared.directories[directory.0 as usize].write_state(dirty) {
            tracing::warn!(%error, "failed to mark cache directory as dirty");
        }
    }
}

/// Reconciles a directory's files with the records, and releases the quota that was withheld for
/// unrecorded bytes.
fn reconcile(shared: &SharedState, directory: LaneIndex) {
    let path = shared.root(directory).display();
    let outcome =
        drop_orphans(shared, directory).and_then(|()| reconcile_contents(shared, directory));
    if let Err(error) = outcome {
        if !shared.queue.is_closed() {
            tracing::error!(
                directory = %path,
                %error,
                "failed to check cache files against the index"
            );
        }
        return;
    }
    shared.catalogue().directory_mut(directory).quota.reconciled();
    // A drain also writes the state file, so take the lock to avoid concurrent writes.
    let _change = shared.directories.lock_changes();
    if !shared.catalogue().directory_mut(directory).accepts_pages() {
        return;
    }
    let dirty = ShutdownState::Dirty { unrecorded: shared.unflushed.limit() };
    if let Err(error) = shared.directories[directory.0 as usize].write_state(dirty) {
        tracing::warn!(%error, "failed to save the state of a cache directory after checking it");
    }
    tracing::info!(directory = %path, "finished checking cache files against the index");
}

/// Unlinks backing files that have no record for this directory.
fn drop_orphans(shared: &SharedState, directory: LaneIndex) -> Result<()> {
    let pages = shared.root(directory).join("pages");
    for fan in read_directory(&pages)? {
        let fan = fan.map_err(unreadable)?;
        if !fan.file_type().map_err(unreadable)?.is_dir() {
            continue;
        }
        for file in read_directory(&fan.path())? {
            stop_when_closed(shared)?;
            let file = file.map_err(unreadable)?;
            // Ignore files that are not backing files.
            let Some(content) = backing::content_of(&fan.file_name(), &file.file_name()) else {
                continue;
            };
            let _guard = shared.content_locks.acquire(content);
            let found = shared.catalogue().find(content);
            if found.is_none_or(|found| found.directory != directory) {
                backing::unlink(shared.root(directory), content).map_err(unreadable)?;
            }
        }
    }
    Ok(())
}

/// Reconciles every content in the directory with its backing file.
fn reconcile_contents(shared: &SharedState, directory: LaneIndex) -> Result<()> {
    for_each_content(shared, directory, &mut |content| {
        reconcile_content(shared, directory, content)
    })
}

/// Calls `visit` for each content in a directory, without holding a lock during the call.
pub(crate) fn for_each_content(
    shared: &SharedState,
    directory: LaneIndex,
    visit: &mut dyn FnMut(ContentId) -> Result<()>,
) -> Result<()> {
    let mut start = 0;
    loop {
        let (contents, more) = shared.catalogue().contents(directory, start..start + WINDOW);
        for content in contents {
            stop_when_closed(shared)?;
            visit(content)?;
        }
        if !more {
            return Ok(());
        }
        start += WINDOW;
    }
}

fn reconcile_content(shared: &SharedState, directory: LaneIndex, content: ContentId) -> Result<()> {
    let _guard = shared.content_locks.acquire(content);
    let recorded: BTreeMap<SegmentIndex, PageSet> = {
        let catalogue = shared.catalogue();
        let here = catalogue.find(content).is_some_and(|found| found.directory == directory);
        if !here {
            return Ok(());
        }
        catalogue.segments(content).into_iter().collect()
    };
    let file = match backing::open_for_writing(shared.root(directory), content) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return shared.remove_content(content).map(drop);
        }
        opened => opened.map_err(unreadable)?,
    };
    let present = allocated_pages(&file).map_err(unreadable)?;
    for (segment, pages) in &present {
        let stray = pages.minus(recorded.get(segment).unwrap_or(&PageSet::default()));
        if !stray.is_empty() && backing::is_exposed(&file).map_err(unreadable)? {
            return shared.remove_content(content).map(drop);
        }
        for Range { start, end } in stray.runs(SEGMENT_PAGES) {
            let first = segment.first_page().0;
            backing::punch(&file, first + start..first + end).map_err(unreadable)?;
        }
    }
    for (segment, pages) in recorded {
        let missing = pages.minus(present.get(&segment).unwrap_or(&PageSet::default()));
        shared.drop_pages(IndexKey { content, segment }, &missing)?;
    }
    Ok(())
}

/// Returns the pages of a file that have at least one allocated block.
fn allocated_pages(file: &File) -> io::Result<BTreeMap<SegmentIndex, PageSet>> {
    let mut present: BTreeMap<SegmentIndex, PageSet> = BTreeMap::new();
    for data in backing::data_ranges(file)? {
        let last = data.end.div_ceil(PAGE_SIZE).min(u64::from(u32::MAX));
        for page in data.start / PAGE_SIZE..last {
            let page = larder_core::PageIndex(page as u32);
            present.entry(page.segment()).or_default().insert(page.in_segment());
        }
    }
    Ok(present)
}

fn stop_when_closed(shared: &SharedState) -> Result<()> {
    if shared.queue.is_closed() {
        return Err(Error::unavailable("the page store is closed"));
    }
    Ok(())
}

fn read_directory(path: &Path) -> Result<fs::ReadDir> {
    fs::read_dir(path).map_err(unreadable)
}

fn unreadable(error: io::Error) -> Error {
    Error::unavailable("failed to read or modify the cache directory").with_source(error)
}
