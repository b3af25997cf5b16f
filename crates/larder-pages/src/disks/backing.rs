// SPDX-License-Identifier: Apache-2.0
//! Backing files: one sparse file per content, which stores each resident page at its offset in the
//! original file.
//!
//! Together with `disk`, this module does the file system operations for backing files. A file is
//! extended to the content's full length before the first write. This keeps file systems from
//! preallocating past the end, and makes a fully resident file an exact copy of the content.

use std::{
    ffi::OsStr,
    fs::{self, File, OpenOptions, Permissions},
    io::{self, ErrorKind, IoSlice},
    num::NonZeroU64,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use larder_core::{ContentId, FileContent, NO_PUNCH_BIT, PAGE_SIZE};
use rustix::{
    fs::{Advice, FallocateFlags, OFlags, SeekFrom, fadvise, fallocate, fstatfs, seek},
    io::{Errno, pwritev},
};

/// Alignment for direct I/O: the largest disk block size.
const ALIGNMENT: usize = 4096;

/// A fail point that injects an I/O error, configured with `return(ENOSPC)` or similar.
macro_rules! fail_io {
    ($name:expr) => {
        fail::fail_point!($name, |errno: Option<String>| Err(match errno.as_deref() {
            Some("ENOSPC") => rustix::io::Errno::NOSPC,
            Some("EROFS") => rustix::io::Errno::ROFS,
            Some("EMFILE") => rustix::io::Errno::MFILE,
            _ => rustix::io::Errno::IO,
        }
        .into()));
    };
}
pub(crate) use fail_io;

/// Returns the path of the backing file of `content` in the directory `root`.
pub(crate) fn path(root: &Path, content: ContentId) -> PathBuf {
    let name = content.to_string();
    let (fan, rest) = name.split_at(2);
    root.join("pages").join(fan).join(rest)
}

/// Parses the content id from the path `pages/fan/rest`. Returns `None` for any other name.
pub(crate) fn content_of(fan: &OsStr, rest: &OsStr) -> Option<ContentId> {
    let name = format!("{}{}", fan.to_str()?, rest.to_str()?);
    let content = ContentId(u128::from_str_radix(&name, 16).ok()?);
    (content.to_string() == name && fan.len() == 2).then_some(content)
}

/// Returns options that refuse to open a symbolic link.
pub(crate) fn no_follow() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(OFlags::NOFOLLOW.bits() as i32);
    options
}

/// Opens a backing file for readers.
pub(crate) fn open_for_reading(root: &Path, content: ContentId) -> io::Result<File> {
    no_follow().read(true).open(path(root, content))
}

/// A block-aligned buffer for direct I/O.
pub(crate) struct AlignedBuffer {
    bytes: Vec<u8>,
    start: usize,
    length: usize,
}

impl AlignedBuffer {
    pub(crate) fn new(length: usize) -> Self {
        let bytes = vec![0; length + ALIGNMENT];
        let start = bytes.as_ptr().align_offset(ALIGNMENT);
        Self { bytes, start, length }
    }

    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + self.length]
    }
}

/// Reads from the device, bypassing the page cache and leaving it unchanged. `offset` must be
/// block-aligned, and `buffer` must be whole blocks of an [`AlignedBuffer`]. Returns the bytes
/// read, which are fewer at the end of the file.
pub(crate) fn read_direct(path: &Path, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let open = |flags: OFlags| {
        let flags = (OFlags::NOFOLLOW | flags).bits() as i32;
        OpenOptions::new().read(true).custom_flags(flags).open(path)
    };
    let direct = open(OFlags::DIRECT);
    let read = direct.and_then(|file| read_to_end(&file, offset, buffer));
    match read {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {}
        read => return read,
    }
    // The file system does not support direct I/O. Read normally, but hint that the data should be
    // evicted first.
    let file = open(OFlags::empty())?;
    let _ = fadvise(&file, 0, None, Advice::NoReuse);
    read_to_end(&file, offset, buffer)
}

fn read_to_end(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut got = 0;
    while got < buffer.len() {
        match file.read_at(&mut buffer[got..], offset + got as u64) {
            Ok(0) => break,
            Ok(count) => got += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        }
        // A partial block means end of file, and direct I/O cannot continue from an unaligned
        // offset.
        if !got.is_multiple_of(ALIGNMENT) {
            break;
        }
    }
    Ok(got)
}

/// Drops the clean pages in `ranges` from the kernel's page cache.
pub(crate) fn drop_page_cache(path: &Path, ranges: &[Range<u64>]) {
    let Ok(file) = no_follow().read(true).open(path) else { return };
    let block = ALIGNMENT as u64;
    for range in ranges {
        let start = range.start / block * block;
        let length = NonZeroU64::new(range.end.next_multiple_of(block) - start);
        // Ignore errors: verification then uses the copy in the kernel's page cache, which is also
        // the copy that readers get.
        let _ = fadvise(&file, start, length, Advice::DontNeed);
    }
}

/// Opens an existing backing file for writing.
pub(crate) fn open_for_writing(root: &Path, content: ContentId) -> io::Result<File> {
    no_follow().read(true).write(true).open(path(root, content))
}

/// Opens `file` for writing, and creates its folder if needed. A new file is closed to other users.
pub(crate) fn create_private(root: &Path, file: &Path, how: &mut OpenOptions) -> io::Result<File> {
    match how.write(true).mode(0o600).open(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => create_parent(root, file)?,
        opened => return opened,
    }
    how.open(file)
}

/// Creates the folder of `file`.
///
/// Fails if the cache directory was removed or unmounted, because pages without a format file would
/// be refused at the next start.
pub(crate) fn create_parent(root: &Path, file: &Path) -> io::Result<()> {
    if !root.join("format").try_exists()? {
        return Err(io::Error::other("it was removed, emptied or unmounted"));
    }
    file.parent().map_or(Ok(()), fs::create_dir_all)
}

/// Opens or creates the backing file for a content of `length` bytes.
pub(crate) fn create(root: &Path, content: ContentId, length: u64) -> io::Result<File> {
    fail_io!("pages::create");
    fail::fail_point!(&format!("pages::disk {}", root.display()));
    let file = create_private(root, &path(root, content), no_follow().read(true).create(true))?;
    if file.metadata()?.len() != length {
        file.set_len(length)?;
    }
    Ok(file)
}

/// Writes `parts` consecutively at `offset`, using vectored writes.
///
/// On btrfs, each write is flushed immediately so that a hole punched later frees space. Otherwise
/// btrfs would merge adjacent dirty data into extents of up to 128 MiB, and it frees an extent only
/// when no part of it is referenced.
pub(crate) fn write(file: &File, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
    fail_io!("pages::fill");
    write_all(file, offset, parts)?;
    if fstatfs(file)?.f_type as u64 == BTRFS {
        let length = parts.iter().map(|part| part.len() as u64).sum();
        fadvise(file, offset, NonZeroU64::new(length), Advice::DontNeed)?;
    }
    Ok(())
}

fn write_all(file: &File, mut offset: u64, parts: &[&[u8]]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let written = match pwritev(file, rest, offset) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => written,
            Err(Errno::INTR) => continue,
            Err(errno) => return Err(errno.into()),
        };
        offset += written as u64;
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}

/// `BTRFS_SUPER_MAGIC` from linux/magic.h.
const BTRFS: u64 = 0x9123_683e;

/// Returns whether the file was ever exposed as a whole-file extent. Such a file may still be
/// memory-mapped, even after being closed. It may be unlinked, but must never be hole-punched.
pub(crate) fn is_exposed(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.mode() & NO_PUNCH_BIT != 0)
}

/// Marks the file as exposed, using a permission bit.
pub(crate) fn mark_exposed(file: &File) -> io::Result<()> {
    // Set the bit only once: chmod changes the ctime, which is used to recognize an already
    // verified file.
    if is_exposed(file)? {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(0o600 | NO_PUNCH_BIT))
}

/// Punches a hole over `pages`.
pub(crate) fn punch(file: &File, pages: Range<u32>) -> io::Result<()> {
    punch_bytes(file, u64::from(pages.start) * PAGE_SIZE..u64::from(pages.end) * PAGE_SIZE)
}

/// Punches a hole over `bytes`.
pub(crate) fn punch_bytes(file: &File, bytes: Range<u64>) -> io::Result<()> {
    fail_io!("pages::punch");
    let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    loop {
        match fallocate(file, how, bytes.start, bytes.end - bytes.start) {
            Err(Errno::INTR) => {}
            done => return done.map_err(io::Error::from),
        }
    }
}

/// Unlinks a backing file. A missing file is not an error.
pub(crate) fn unlink(root: &Path, content: ContentId) -> io::Result<()> {
    fail_io!("pages::unlink");
    larder_atomic_file::remove_if_exists(&path(root, content))
}

/// Renames a backing file to a new content id. Set `is_read` if readers are using the file. It is
/// then marked as exposed so that it is never hole-punched, because pins taken under the old id no
/// longer prevent eviction.
pub(crate) fn rename(
    root: &Path,
    old: ContentId,
    new: FileContent,
    is_read: bool,
) -> io::Result<()> {
    if is_read {
        mark_exposed(&open_for_reading(root, old)?)?;
    }
    let file = open_for_writing(root, old)?;
    if file.metadata()?.len() != new.length {
        file.set_len(new.length)?;
    }
    let target = path(root, new.id);
    create_parent(root, &target)?;
    fs::rename(path(root, old), target)
}

/// Returns the allocated byte ranges of `file`.
pub(crate) fn data_ranges(file: &File) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    let mut at = 0;
    loop {
        let start = match seek(file, SeekFrom::Data(at)) {
            Ok(start) => start,
            Err(Errno::NXIO) => return Ok(found),
            Err(errno) => return Err(errno.into()),
        };
        let end = match seek(file, SeekFrom::Hole(start)) {
            Ok(end) => end,
            Err(Errno::NXIO) => return Ok(found),
            Err(errno) => return Err(errno.into()),
        };
        found.push(start..end);
        at = end;
    }
}
