// SPDX-License-Identifier: Apache-2.0
//! Compared bytes that a socket takes out of the page cache itself.
//!
//! They are copied once, by the kernel, instead of twice. What is sent is read again after it was
//! compared, so the time between must be short: a piece is sent at once, as far as the socket has
//! room, and what is left over is compared anew when there is room again. Meanwhile the extent is
//! held, so the page store puts nothing else in its place.
//!
//! `sendfile` copies nothing, and the socket refers to the page cache for as long as the client
//! likes. So it is used only for files that are never punched, and for nodes, which compare.

use std::{
    any::Any,
    fmt, io,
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

use super::{Map, bus_error::page_size};

/// Pages of memory that the kernel is asked about at once.
const PAGES_ASKED: usize = 1024;

/// Bytes in the page cache that were compared just now.
pub struct Mapped {
    map: Arc<Map>,
    /// Where they lie in the map.
    at: usize,
    length: usize,
    /// The file, where its pages are lent to the socket.
    lent: Option<Arc<OpenFile>>,
    _hold: Option<Arc<dyn Any + Send + Sync>>,
}

impl Mapped {
    /// These bytes of the file of `extent`, which lie in `map`.
    pub(crate) fn new(
        map: Arc<Map>,
        bytes: &Range<u64>,
        extent: &Extent,
        lends: bool,
    ) -> Option<Self> {
        let length = usize::try_from(bytes.end - bytes.start).ok()?;
        let at = map.find(bytes.start, length)?;
        Some(Self {
            map,
            at,
            length,
            lent: lends.then(|| Arc::clone(&extent.file)),
            _hold: extent.hold.clone(),
        })
    }

    /// How many they are.
    #[must_use]
    pub fn length(&self) -> usize {
        self.length
    }

    /// Sends `head` and then these bytes, but for the first `sent` of all; answers how many went:
    /// none where the bytes can't be read any more, and then they are not read this way again.
    ///
    /// # Errors
    /// As `sendmsg(2)` says; `WouldBlock` while the socket has no room.
    pub fn send(&self, socket: BorrowedFd<'_>, head: &[u8], sent: usize) -> io::Result<usize> {
        let head_sent = sent.min(head.len());
        let body_sent = sent - head_sent;
        if body_sent > self.length {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let head = &head[head_sent..];
        if let Some(file) = &self.lent {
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
        // SAFETY: the kernel only reads the parts, of which one is borrowed and the other lies in
        // a map that lasts as long as `self`; where that can't be read, it answers EFAULT.
        #[expect(unsafe_code, reason = "no reference to bytes that others may write to is made")]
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

impl fmt::Debug for Mapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mapped").field("length", &self.length).finish_non_exhaustive()
    }
}

impl Map {
    /// Whether these bytes can be read without waiting for a disk.
    pub(crate) fn is_in_memory(&self, bytes: &Range<u64>) -> bool {
        let length = usize::try_from(bytes.end - bytes.start).unwrap_or(usize::MAX);
        let Some(at) = self.find(bytes.start, length) else { return false };
        let (page, end) = (page_size(), self.start + at + length);
        let mut start = (self.start + at) / page * page;
        while start < end {
            let mut is_here = [0_u8; PAGES_ASKED];
            let step = (end - start).min(PAGES_ASKED * page);
            // SAFETY: the range lies in this map, and has no more pages than the answer has places.
            #[expect(unsafe_code, reason = "there is no safe way to ask for it")]
            let asked = unsafe {
                libc::mincore(with_exposed_provenance_mut(start), step, is_here.as_mut_ptr())
            };
            if asked != 0 || is_here[..step.div_ceil(page)].iter().any(|is_here| is_here & 1 == 0) {
                return false;
            }
            start += step;
        }
        true
    }
}
