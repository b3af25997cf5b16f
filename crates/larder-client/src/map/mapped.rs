// SPDX-License-Identifier: Apache-2.0
//! Verified bytes that the kernel sends to a socket directly from the page cache.
//!
//! Sending from a memory mapping takes one copy instead of two. The kernel rereads the bytes after
//! they were verified, so the delay between verifying and sending must be short. A chunk is sent
//! immediately, as far as the socket buffer allows, and the remainder is verified again once the
//! socket is writable. The extent is held meanwhile, so the page store cannot reuse its space.
//!
//! `sendfile` copies nothing, but the socket references the page cache until the client has read
//! the data. So it is used only for files that are never hole-punched, and for peers, which verify
//! the data.

use std::{
    any::Any,
    fs::File,
    io,
    ops::Range,
    os::fd::{AsRawFd, BorrowedFd},
    ptr::with_exposed_provenance_mut,
    sync::{Arc, atomic::Ordering},
};

use larder_core::{Extent, OpenFile};
use rustix::{
    fs::sendfile,
    net::{SendFlags, send},
};

use super::{FileMmap, bus_error::page_size};

/// Memory pages queried per `mincore` call.
const MINCORE_PAGES: usize = 1024;
/// The number of `cachestat(2)`, which is the same on x86-64 and ARM64.
const SYS_CACHESTAT: libc::c_long = 451;

/// Bytes in the page cache that have just been verified.
#[derive(derive_more::Debug)]
#[debug("MappedBytes({length:?})")]
pub struct MappedBytes {
    source: SendSource,
    length: usize,
    _hold: Option<Arc<dyn Any + Send + Sync>>,
}

enum SendSource {
    /// Sent with `sendmsg`, from this offset in the mapping.
    Mapping { map: Arc<FileMmap>, at: usize },
    /// Sent with `sendfile`. A failure breaks `map`, if that is what vouches for the bytes.
    File { file: Arc<OpenFile>, offset: u64, map: Option<Arc<FileMmap>> },
}

impl MappedBytes {
    /// Wraps this range of the extent's file for `sendmsg`; `None` unless `map` covers it.
    pub(crate) fn of_mapping(
        map: Arc<FileMmap>,
        bytes: &Range<u64>,
        extent: &Extent,
    ) -> Option<Self> {
        let length = usize::try_from(bytes.end - bytes.start).ok()?;
        let at = map.find(bytes.start, length)?;
        Some(Self { source: SendSource::Mapping { map, at }, length, _hold: extent.hold.clone() })
    }

    /// Wraps this range of the extent's file for `sendfile`.
    pub(crate) fn of_file(
        map: Option<Arc<FileMmap>>,
        bytes: &Range<u64>,
        extent: &Extent,
    ) -> Option<Self> {
        let length = usize::try_from(bytes.end - bytes.start).ok()?;
        let source = SendSource::File { file: Arc::clone(&extent.file), offset: bytes.start, map };
        Some(Self { source, length, _hold: extent.hold.clone() })
    }

    /// Returns the number of bytes.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Sends `head` followed by these bytes, skipping the first `sent` bytes of the total, and
    /// returns the number sent. Returns 0 if the bytes have become unreadable; the mapping is then
    /// not used again.
    ///
    /// # Errors
    /// Any error from `sendmsg(2)`; `WouldBlock` while the socket buffer is full.
    pub fn send(&self, socket: BorrowedFd<'_>, head: &[u8], sent: usize) -> io::Result<usize> {
        let head_sent = sent.min(head.len());
        let body_sent = sent - head_sent;
        if body_sent > self.length {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let head = &head[head_sent..];
        let (map, at) = match &self.source {
            SendSource::Mapping { map, at } => (map, at),
            SendSource::File { .. } if !head.is_empty() => {
                return Ok(send(socket, head, SendFlags::MORE | SendFlags::NOSIGNAL)?);
            }
            SendSource::File { file, offset, map } => {
                let mut offset = offset + body_sent as u64;
                let count = sendfile(socket, &***file, Some(&mut offset), self.length - body_sent)?;
                if let (0, Some(map)) = (count, map) {
                    map.is_broken.store(true, Ordering::Relaxed);
                }
                return Ok(count);
            }
        };
        let parts = [
            libc::iovec { iov_base: head.as_ptr().cast_mut().cast(), iov_len: head.len() },
            libc::iovec {
                iov_base: with_exposed_provenance_mut(map.start + at + body_sent),
                iov_len: self.length - body_sent,
            },
        ];
        // SAFETY: the kernel only reads the two buffers: one is borrowed, and the other is in a
        // mapping that lives as long as `self`. If that is unreadable, the call fails with EFAULT.
        #[expect(
            unsafe_code,
            reason = "avoids a reference to bytes that may be modified concurrently"
        )]
        let count = unsafe {
            let mut message: libc::msghdr = std::mem::zeroed();
            message.msg_iov = parts.as_ptr().cast_mut();
            message.msg_iovlen = parts.len();
            libc::sendmsg(socket.as_raw_fd(), &raw const message, libc::MSG_NOSIGNAL)
        };
        if let Ok(count) = usize::try_from(count) {
            return Ok(count);
        }
        let error = io::Error::last_os_error();
        if error.raw_os_error() != Some(libc::EFAULT) {
            return Err(error);
        }
        map.is_broken.store(true, Ordering::Relaxed);
        Ok(0)
    }
}

/// Returns whether the page cache has all of these bytes, without mapping them. Before Linux 6.5,
/// and on overlayfs, the answer is always no.
pub(crate) fn is_known_in_memory(file: &File, bytes: &Range<u64>) -> bool {
    // `struct cachestat_range`, and `struct cachestat`, which begins with the cached pages.
    let range = [bytes.start, bytes.end - bytes.start];
    let mut counts = [0_u64; 5];
    // SAFETY: both arrays have the layout of the kernel's structs, and outlive the call.
    #[expect(unsafe_code, reason = "there is no safe wrapper for cachestat")]
    let result = unsafe {
        libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counts.as_mut_ptr(), 0)
    };
    let page = page_size() as u64;
    result == 0 && counts[0] == bytes.end.div_ceil(page) - bytes.start / page
}

impl FileMmap {
    /// Whether these bytes can be read without waiting for a disk.
    pub(crate) fn is_in_memory(&self, bytes: &Range<u64>) -> bool {
        let length = usize::try_from(bytes.end - bytes.start).unwrap_or(usize::MAX);
        let Some(at) = self.find(bytes.start, length) else { return false };
        let page = page_size();
        let end = self.start + at + length;
        let mut start = (self.start + at) / page * page;
        while start < end {
            let mut residency = [0_u8; MINCORE_PAGES];
            let step = (end - start).min(MINCORE_PAGES * page);
            // SAFETY: the range is within this mapping, and the output array has an element for
            // each of its pages.
            #[expect(unsafe_code, reason = "there is no safe wrapper for mincore")]
            let result = unsafe {
                libc::mincore(with_exposed_provenance_mut(start), step, residency.as_mut_ptr())
            };
            if result != 0
                || residency[..step.div_ceil(page)].iter().any(|residency| residency & 1 == 0)
            {
                return false;
            }
            start += step;
        }
        true
    }
}
