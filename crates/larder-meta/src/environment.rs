// SPDX-License-Identifier: Apache-2.0
//! Opens the memory-mapped LMDB environment, which requires `unsafe`, with its reader table in
//! memory instead of on disk.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::symlink},
    path::Path,
};

use heed::{Env, EnvFlags, EnvOpenOptions};
use larder_atomic_file::remove_if_exists;
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};

use crate::directory::DATA;

/// The name of LMDB's lock file, which holds the reader table.
pub(crate) const ENGINE_LOCK: &str = "lock.mdb";

/// Bytes preallocated past the end of the data file. The first writes at startup need a few pages,
/// and the disk may be full by then.
const RESERVE: u64 = 1 << 20;
/// Maximum number of concurrent readers. Each slot takes 64 bytes of the lock file.
const READERS_MAX: u32 = 4096;
/// Named trees: statuses, residency, about.
const TREES_MAX: u32 = 3;

/// Whether the kernel should read ahead in the map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadAhead {
    /// Read-ahead is on. If the file fits in memory, this loads it into the OS page cache faster.
    Kernel,
    /// Read-ahead is off. For a file too large for memory, it would evict useful pages.
    Off,
}

/// Opens or creates the environment in `directory`, which the caller must have locked.
#[expect(
    unsafe_code,
    reason = "a memory map is only sound while no other process modifies the file"
)]
pub(crate) fn open(directory: &Path, map_bytes: usize, ahead: ReadAhead) -> heed::Result<Env> {
    let mut options = EnvOpenOptions::new();
    options.map_size(map_bytes).max_readers(READERS_MAX).max_dbs(TREES_MAX);
    if ahead == ReadAhead::Off {
        // SAFETY: NO_READ_AHEAD only changes the advice to the kernel. It does not affect locking
        // or syncing.
        unsafe { options.flags(EnvFlags::NO_READ_AHEAD) };
    }
    let lock = directory.join(ENGINE_LOCK);
    let _readers = readers_in_memory(&lock)?;
    // SAFETY: The directory is on a local file system and is exclusively locked for the lifetime of
    // the environment (`directory.rs`), so no other process maps or modifies the file. This process
    // modifies it only through LMDB, with locking enabled.
    let opened = unsafe { options.open(directory) };
    // Remove the lock file symlink, because in any other process its `/proc/self/fd` target would
    // be an unrelated file.
    remove_if_exists(&lock)?;
    let env = opened?;
    let data = File::options().write(true).open(directory.join(DATA))?;
    // Preallocate space for the next startup. Ignore failure: if the disk is full, the space
    // preallocated by an earlier run remains.
    let _ = fallocate(&data, FallocateFlags::KEEP_SIZE, data.metadata()?.len(), RESERVE);
    Ok(env)
}

/// Moves LMDB's reader table into memory, by replacing the lock file with a symlink to a memfd.
/// Every read transaction writes to this table. If the table were on a hung disk, reads would block
/// the threads that serve all requests. No other process needs the table, because the directory is
/// locked.
fn readers_in_memory(lock: &Path) -> io::Result<File> {
    remove_if_exists(lock)?;
    let memory = File::from(memfd_create("larder-readers", MemfdFlags::CLOEXEC)?);
    symlink(format!("/proc/self/fd/{}", memory.as_raw_fd()), lock)?;
    if fs::metadata(lock).is_err() {
        tracing::warn!(
            "/proc is unavailable; reads may block if the disk of the state directory hangs"
        );
        remove_if_exists(lock)?;
    }
    Ok(memory)
}
