// SPDX-License-Identifier: Apache-2.0
//! Loads a directory's slabs at startup and when the directory is resumed.
//!
//! Slabs store their own metadata, so they need no reconciliation with the index. A slot without a
//! valid entry is free. Blocks that no slot uses are hole-punched during loading, before any fill
//! starts.
//!
//! Loading ten million files takes a second or two. Background threads read and parse slabs ahead,
//! and the files of each slab are added in slot order. The hash tables are filled last, one
//! presized table at a time, because otherwise nearly every insert would miss the CPU cache.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    ops::Range,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{SyncSender, sync_channel},
    },
    thread,
};

use super::{
    content_map::{ContentMap, ShardedKeys},
    entry::{SlabHeader, SlotEntry},
    file,
    resident::SlabFile,
    restore::FoundSlab,
    unreadable,
};
use crate::{
    disks::{backing::fail_io, disk::ShutdownState},
    evict::LaneIndex,
    state::SharedState,
};

/// Number of reader threads. `AHEAD_MAX` bounds the parsed slabs waiting to be added.
const READERS: usize = 2;
const AHEAD_MAX: usize = 8;
/// Number of slabs whose contents are indexed in one batch, using 12 MiB of temporary memory.
const SLABS_PER_BATCH: usize = 64;

/// Loads the slabs of every serving directory. An unreadable slab is skipped; only a failure of the
/// entire disk takes the directory out of service.
pub(crate) fn load(shared: &SharedState) {
    for directory in shared.directory_indexes() {
        let serves = shared.catalogue().directory_mut(directory).accepts_pages();
        if serves && let Err(error) = load_directory(shared, directory) {
            shared.fail_directory(directory, &error);
        }
    }
}

/// Drops all slabs of a directory, and deletes their files unless the disk has failed.
pub(crate) fn drop_all(shared: &SharedState, directory: LaneIndex) {
    loop {
        let next = shared.catalogue().slab_table.next_in_directory(directory, 0);
        let Some(at) = next else { return };
        shared.drop_slab(at);
    }
}

/// A slab read from disk.
struct ParsedSlab {
    name: u64,
    file: File,
    header: Option<SlabHeader>,
    entries: Vec<(u32, SlotEntry)>,
}

/// The result of reading one slab.
enum SlabReadOutcome {
    Read(ParsedSlab),
    Failed(u64, io::Error),
}

/// Loads the slabs of a directory that does not accept pages yet.
pub(crate) fn load_directory(shared: &SharedState, directory: LaneIndex) -> io::Result<()> {
    shared.catalogue().directory_mut(directory).loading = true;
    let loaded = read_all(shared, directory);
    shared.catalogue().directory_mut(directory).loading = false;
    loaded
}

fn read_all(shared: &SharedState, directory: LaneIndex) -> io::Result<()> {
    let folder = file::folder(shared.root(directory));
    let found = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let names: io::Result<Vec<OsString>> =
        found.map(|found| found.map(|found| found.file_name())).collect();
    // Ignore files that are not slabs.
    let mut names: Vec<u64> = names?.iter().filter_map(|name| file::parse_name(name)).collect();
    names.sort_unstable();
    let mut slabs = Vec::with_capacity(names.len());
    let next = AtomicUsize::new(0);
    let read = thread::scope(|scope| {
        let (sender, receiver) = sync_channel(AHEAD_MAX);
        for _ in 0..READERS.min(names.len()) {
            let sender = sender.clone();
            let names = &names;
            let next = &next;
            let reader = thread::Builder::new().name("larder-slabs".to_owned());
            reader
                .spawn_scoped(scope, move || read_ahead(shared, directory, names, next, &sender))?;
        }
        drop(sender);
        receiver.iter().try_for_each(|outcome| match outcome {
            SlabReadOutcome::Read(read) => add_slab(shared, directory, read, &mut slabs),
            SlabReadOutcome::Failed(name, error) => {
                unreadable::skip_slab(shared, directory, name, error)
            }
        })
    });
    slabs.sort_unstable_by_key(|slab| slab.at);
    let listed = index_contents(shared, &slabs);
    for slab in slabs {
        let empty = shared.catalogue().finish_restore(slab);
        if let Some(freeing) = empty {
            shared.catalogue().finish_free_step(freeing);
            file::unlink(shared.root(directory), slab.name)?;
        }
    }
    read.and(listed)
}

fn read_ahead(
    shared: &SharedState,
    directory: LaneIndex,
    names: &[u64],
    next: &AtomicUsize,
    sender: &SyncSender<SlabReadOutcome>,
) {
    while let Some(name) = names.get(next.fetch_add(1, Ordering::Relaxed)) {
        let outcome = match unreadable::with_retries(shared, || read(shared, directory, *name)) {
            Ok(read) => SlabReadOutcome::Read(read),
            Err(error) => SlabReadOutcome::Failed(*name, error),
        };
        if shared.queue.is_closed() || sender.send(outcome).is_err() {
            return;
        }
    }
}

fn read(shared: &SharedState, directory: LaneIndex, name: u64) -> io::Result<ParsedSlab> {
    fail_io!("pages::slab_read");
    let file = file::open_for_writing(shared.root(directory), name)?;
    let header = file::header(&file)?;
    let mut entries = Vec::new();
    if let Some(header) = &header {
        if file.metadata()?.len() != header.class.file_bytes() {
            file.set_len(header.class.file_bytes())?;
        }
        entries = file::entries(&file, header)?;
    }
    Ok(ParsedSlab { name, file, header, entries })
}

/// Adds a slab and its files to the catalogue. They cannot be looked up by content yet.
fn add_slab(
    shared: &SharedState,
    directory: LaneIndex,
    read: ParsedSlab,
    slabs: &mut Vec<SlabFile>,
) -> io::Result<()> {
    let ParsedSlab { name, file, header, entries } = read;
    let known = header.and_then(|header| {
        let found = FoundSlab { directory, name, header };
        let mut catalogue = shared.catalogue();
        if catalogue.skip_for_memory(entries.len()) {
            return None;
        }
        catalogue.restore_slab(found, &entries)
    });
    let Some(known) = known else {
        // Delete the slab if its header is invalid, if readers still pin an earlier slab of this
        // name, or if the catalogue is at its memory limit (startup could otherwise run out of
        // memory repeatedly).
        return file::unlink(shared.root(directory), name);
    };
    slabs.push(known);
    punch_orphan_blocks(shared, &file, &known)
}

/// Punches out blocks that no entry refers to. Such blocks remain after a process is killed or a
/// power failure tears an entry.
fn punch_orphan_blocks(shared: &SharedState, file: &File, known: &SlabFile) -> io::Result<()> {
    let state = shared.directories[usize::from(known.directory.0)].opened().state;
    // After a clean shutdown, a matching allocated size proves that there are no orphaned blocks.
    // After a power failure it does not, because lost and orphaned blocks could cancel out in the
    // total.
    let clean_shutdown = matches!(state, ShutdownState::Clean { .. });
    let (charge, uncharged) = {
        let catalogue = shared.catalogue();
        (catalogue.slab_charge(known.at), catalogue.uncharged_blocks(known.at))
    };
    if clean_shutdown && file::allocated(file)? <= charge {
        return Ok(());
    }
    let data = file::data_blocks(file)?;
    let has_data = |blocks: &&Range<u32>| {
        data.iter().any(|data| data.start < blocks.end && blocks.start < data.end)
    };
    uncharged.iter().filter(has_data).try_for_each(|blocks| file::punch(file, blocks))
}

/// Inserts the files of `slabs` into the content map.
fn index_contents(shared: &SharedState, slabs: &[SlabFile]) -> io::Result<()> {
    let files = slabs.iter().map(|slab| shared.catalogue().restored_files(slab)).sum();
    for tables in ContentMap::shard_batches() {
        shared.catalogue().slab_table.reserve_names(tables, files);
    }
    for slabs in slabs.chunks(SLABS_PER_BATCH) {
        let mut sorted = ShardedKeys::default();
        slabs.iter().for_each(|slab| shared.catalogue().collect_keys(slab, &mut sorted));
        for table in sorted.tables() {
            let duplicates = shared.catalogue().list_restored(table);
            // Process every duplicate even after an error, or its slot would stay reserved.
            let freed =
                duplicates.into_iter().map(|duplicate| shared.free_slots_during_load(duplicate));
            freed.fold(Ok(()), io::Result::and)?;
        }
    }
    Ok(())
}
