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

/// Bytes in the page cache that have just been verified.
#[derive(derive_more::Debug)]
#[debug("MappedBytes({length:?})")]
pub struct MappedBytes {
    map: Arc<FileMmap>,
    /// The offset of the bytes in the mapping.
    at: usize,
    length: usize,
    /// The file, if the bytes are sent with `sendfile`.
    sendfile_source: Option<Arc<OpenFile>>,
    _hold: Option<Arc<dyn Any + Send + Sync>>,
}

impl MappedBytes {
    /// Wraps this range of the extent's file; `None` unless `map` covers it.
    pub(crate) fn new(
        map: Arc<FileMmap>,
        bytes: &Range<u64>,
        extent: &Extent,
        use_sendfile: bool,
    ) -> Option<Self> {
        let length = usize::try_from(bytes.end - bytes.start).ok()?;
        let at = map.find(bytes.start, length)?;
        let sendfile_source = use_sendfile.then(|| Arc::clone(&extent.file));
        Some(Self { map, at, length, sendfile_source, _hold: extent.hold.clone() })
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
        if let Some(file) = &self.sendfile_source {
            if !head.is_empty() {
                return Ok(send(socket, head, SendFlags::MORE | SendFlags::NOSIGNAL)?);
            }
            let mut offset = self.map.offset + (self.at + body_sent) as u64;
            let count = sendfile(socket, &***file, Some(&mut offset), self.length - body_sent)?;
            self.map.is_broken.fetch_or(count == 0, Ordering::Relaxed);
            return Ok(count);
        }
        let parts = [
            libc::iovec { iov_base: head.as_ptr().cast_mut().cast(), iov_len: head.len() },
            libc::iovec {
                iov_base: with_exposed_provenance_mut(self.map.start + self.at + body_sent),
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
        self.map.is_broken.store(true, Ordering::Relaxed);
        Ok(0)
    }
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
