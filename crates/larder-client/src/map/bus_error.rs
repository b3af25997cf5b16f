// SPDX-License-Identifier: Apache-2.0
//! SIGBUS-safe reads from memory mappings.
//!
//! If a mapped file is truncated or its disk fails, accessing it raises SIGBUS in the accessing
//! thread. A thread publishes the address range it is reading. For a fault in that range, the
//! handler maps a zero page over the faulting one, sets a flag and lets the read continue, as
//! wlroots and Wayland do for buffers that clients may truncate. Any other SIGBUS goes to the
//! previous handler.
//!
//! The handler only touches thread-local and module-level atomics and calls `mmap`, which on Linux
//! is a plain system call.

use std::{
    ffi::c_int,
    ptr::{copy_nonoverlapping, with_exposed_provenance},
    slice::from_raw_parts,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering, compiler_fence},
    },
};

use larder_core::{
    checksum::{BLOCK_SIZE, crc32c_with_prefetch},
    signal::ChainedHandler,
};

/// The CPU prefetch distance in bytes while copying and checksumming.
const AHEAD: usize = 2 * BLOCK;
const BLOCK: usize = BLOCK_SIZE as usize;

thread_local! {
    /// The address range this thread is reading. `END` is 0 when no read is in progress.
    static START: AtomicUsize = const { AtomicUsize::new(0) };
    static END: AtomicUsize = const { AtomicUsize::new(0) };
    /// Set when the SIGBUS handler replaces a faulting page with zeros during the current read.
    static IS_LOST: AtomicBool = const { AtomicBool::new(false) };
}

static BUS: ChainedHandler = ChainedHandler::new(libc::SIGBUS);

/// Copies mapped bytes; returns `false` if any were unreadable.
///
/// # Safety
/// `from` must point to `into.len()` bytes within one file mapping, whose provenance is exposed and
/// which stays mapped during the call.
#[expect(unsafe_code, reason = "the mapped file may be modified concurrently")]
pub(super) unsafe fn copy(from: usize, into: &mut [u8]) -> bool {
    let length = into.len();
    // SAFETY: guaranteed by the caller. No reference to the mapped bytes is created, so concurrent
    // modification is harmless.
    let copy = || unsafe {
        copy_nonoverlapping(with_exposed_provenance(from), into.as_mut_ptr(), length);
    };
    guarded(from, length, copy).is_some()
}

/// Copies mapped bytes and returns the CRC-32C of the copy; `None` if any were unreadable. Each
/// block is checksummed while the next is prefetched, so this is barely slower than [`copy`].
///
/// # Safety
/// The requirements of [`copy`] apply.
#[expect(unsafe_code, reason = "the mapped file may be modified concurrently")]
pub(super) unsafe fn copy_with_checksum(from: usize, into: &mut [u8]) -> Option<u32> {
    guarded(from, into.len(), || {
        let blocks = (from..).step_by(BLOCK).zip(into.chunks_mut(BLOCK));
        blocks.fold(0, |checksum, (from, block)| {
            // SAFETY: guaranteed by the caller, as in `copy`.
            unsafe {
                copy_nonoverlapping(with_exposed_provenance(from), block.as_mut_ptr(), block.len());
            };
            crc32c_with_prefetch(checksum, block, from.wrapping_add(AHEAD))
        })
    })
}

/// Returns the CRC-32C of mapped bytes; `None` if any were unreadable.
///
/// # Safety
/// `from` must point to `length` bytes within one file mapping, whose provenance is exposed and
/// which stays mapped during the call. This process must not write to them during the call.
#[expect(unsafe_code, reason = "a copy of the bytes would cost as much as their checksum")]
pub(super) unsafe fn checksum(from: usize, length: usize) -> Option<u32> {
    // SAFETY: guaranteed by the caller. A write by another process only yields a wrong checksum,
    // since the control flow does not depend on the bytes.
    guarded(from, length, || {
        let bytes: &[u8] = unsafe { from_raw_parts(with_exposed_provenance(from), length) };
        let blocks = (from..).step_by(BLOCK).zip(bytes.chunks(BLOCK));
        blocks.fold(0, |checksum, (from, block)| {
            crc32c_with_prefetch(checksum, block, from.wrapping_add(AHEAD))
        })
    })
}

/// Runs `read` with this address range guarded; returns `None` if it faulted.
fn guarded<T>(from: usize, length: usize, read: impl FnOnce() -> T) -> Option<T> {
    START.with(|start| start.store(from, Ordering::Relaxed));
    END.with(|end| end.store(from + length, Ordering::Relaxed));
    // The handler runs on this thread, so only compiler reordering must be prevented.
    compiler_fence(Ordering::SeqCst);
    let result = read();
    compiler_fence(Ordering::SeqCst);
    END.with(|end| end.store(0, Ordering::Relaxed));
    let is_lost =
        IS_LOST.with(|lost| lost.load(Ordering::Relaxed) && lost.swap(false, Ordering::Relaxed));
    (!is_lost).then_some(result)
}

/// Installs the SIGBUS handler on the first call, and returns whether it is installed.
pub(super) fn ensure_handler() -> bool {
    static IS_INSTALLED: OnceLock<bool> = OnceLock::new();
    *IS_INSTALLED.get_or_init(|| {
        page_size();
        // SAFETY: the handler only touches atomics, calls `mmap`, and forwards faults it cannot
        // handle.
        #[expect(unsafe_code, reason = "unreadable mapped bytes are only reported by a signal")]
        unsafe {
            BUS.install(on_bus_error)
        }
    })
}

/// Returns the system's memory page size.
pub(super) fn page_size() -> usize {
    static PAGE: OnceLock<usize> = OnceLock::new();
    *PAGE.get_or_init(rustix::param::page_size)
}

extern "C" fn on_bus_error(_: c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    // SAFETY: the kernel gives a valid `siginfo_t` to a handler with `SA_SIGINFO`.
    #[expect(unsafe_code, reason = "the address is in a union")]
    let address = unsafe { (*info).si_addr() } as usize;
    let start = START.with(|start| start.load(Ordering::Relaxed));
    let end = END.with(|end| end.load(Ordering::Relaxed));
    if (start..end).contains(&address) && replace(address) {
        IS_LOST.with(|lost| lost.store(true, Ordering::Relaxed));
        return;
    }
    BUS.forward(info, context);
}

/// Maps a zero page over the page containing `address`.
fn replace(address: usize) -> bool {
    let page = page_size();
    // SAFETY: the page belongs to the mapping that this thread is reading, which stays mapped until
    // the copy is done.
    #[expect(unsafe_code, reason = "there is no safe way to map memory")]
    let placed = unsafe {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        let at = (address / page * page) as *mut libc::c_void;
        libc::mmap(at, page, libc::PROT_READ, flags, -1, 0)
    };
    placed != libc::MAP_FAILED
}
