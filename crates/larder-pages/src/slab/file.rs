// SPDX-License-Identifier: Apache-2.0
//! Slab file I/O. A slab is the sparse file `DIR/slabs/NUMBER`, whose length depends on its size
//! class.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, ErrorKind},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use super::{
    class::{ENTRY_BYTES, HEADER_BYTES, SizeClass},
    entry::{SlabHeader, SlotEntry},
};
use crate::{
    disks::backing::{self, fail_io, no_follow},
    page_set::BLOCK,
};

pub(super) fn folder(root: &Path) -> PathBuf {
    root.join("slabs")
}

pub(super) fn path(root: &Path, name: u64) -> PathBuf {
    folder(root).join(format!("{name:016x}"))
}

/// Parses the slab number from a file name. Returns `None` for any other name.
pub(super) fn parse_name(file: &OsStr) -> Option<u64> {
    let text = file.to_str()?;
    let name = u64::from_str_radix(text, 16).ok()?;
    (format!("{name:016x}") == text).then_some(name)
}

pub(super) fn open_for_reading(root: &Path, name: u64) -> io::Result<File> {
    no_follow().read(true).open(path(root, name))
}

pub(crate) fn open_for_writing(root: &Path, name: u64) -> io::Result<File> {
    fail::fail_point!(&format!("pages::disk {}", root.display()));
    no_follow().read(true).write(true).open(path(root, name))
}

/// Creates an empty slab file.
pub(crate) fn create(root: &Path, name: u64, header: &SlabHeader) -> io::Result<()> {
    fail_io!("pages::slab");
    let file = backing::create_private(root, &path(root, name), no_follow().create_new(true))?;
    let written = file
        .set_len(header.class.file_bytes())
        .and_then(|()| file.write_all_at(&header.encode(), 0));
    // Remove a partially created slab; the next startup would drop it anyway.
    written.inspect_err(|_| drop(fs::remove_file(path(root, name))))
}

/// Reads a slab's header. Returns `None` if the file has no valid header.
pub(super) fn header(file: &File) -> io::Result<Option<SlabHeader>> {
    let mut bytes = [0; HEADER_BYTES as usize];
    match file.read_exact_at(&mut bytes, 0) {
        Ok(()) => Ok(SlabHeader::parse(&bytes)),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads all valid entries of a slab, with their slots.
pub(super) fn entries(file: &File, header: &SlabHeader) -> io::Result<Vec<(u32, SlotEntry)>> {
    let slots = header.class.slots();
    let mut bytes = vec![0; slots as usize * ENTRY_BYTES as usize];
    file.read_exact_at(&mut bytes, SizeClass::entry_offset(0))?;
    let all = (0..).zip(bytes.as_chunks::<{ ENTRY_BYTES as usize }>().0);
    Ok(all
        .filter_map(|(slot, entry)| Some((slot, SlotEntry::parse(entry, header, slot)?)))
        .collect())
}

/// Writes the entries of consecutive slots, starting at `slot`.
pub(crate) fn write_entries(file: &File, slot: u32, entries: &[u8]) -> io::Result<()> {
    fail_io!("pages::entry");
    file.write_all_at(entries, SizeClass::entry_offset(slot))
}

/// Zeroes the entries of `slots`, so that they are empty after a restart.
pub(super) fn clear_entries(file: &File, slots: &Range<u32>) -> io::Result<()> {
    fail_io!("pages::clear");
    let zeros = vec![0; slots.len() * ENTRY_BYTES as usize];
    file.write_all_at(&zeros, SizeClass::entry_offset(slots.start))
}

/// Zeroes a slot that shares a block with others, relying on fallocate(2) to zero partial blocks.
pub(super) fn wipe(file: &File, class: SizeClass, slot: u32) -> io::Result<()> {
    let start = class.slot_offset(slot);
    let length = class.slot_bytes();
    if length.is_multiple_of(BLOCK) {
        return Ok(());
    }
    backing::punch_bytes(file, start..start + length)
}

/// Punches a hole over `blocks`.
pub(super) fn punch(file: &File, blocks: &Range<u32>) -> io::Result<()> {
    backing::punch_bytes(file, u64::from(blocks.start) * BLOCK..u64::from(blocks.end) * BLOCK)
}

/// Returns the file's allocated size in bytes.
pub(super) fn allocated(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.blocks() * 512)
}

/// Returns the allocated block ranges.
pub(super) fn data_blocks(file: &File) -> io::Result<Vec<Range<u32>>> {
    // A slab's block count fits in a u32.
    let block = |offset: u64| u32::try_from(offset).unwrap_or(u32::MAX);
    let data = backing::data_ranges(file)?.into_iter();
    Ok(data.map(|data| block(data.start / BLOCK)..block(data.end.div_ceil(BLOCK))).collect())
}

pub(crate) fn unlink(root: &Path, name: u64) -> io::Result<()> {
    fail_io!("pages::unlink");
    larder_atomic_file::remove_if_exists(&path(root, name))
}
