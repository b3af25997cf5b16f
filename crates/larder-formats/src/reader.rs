// SPDX-License-Identifier: Apache-2.0
//! A blocking, seekable reader over a file in a store, for decoders that run on their own thread.
//!
//! The number of decoder threads is limited process-wide, as is the memory for allocations whose
//! size is read from a file.

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use futures::{TryStreamExt, future::BoxFuture, stream::BoxStream};
use larder_core::{ByteRange, Error, Result, unblock};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit, oneshot},
};

use crate::CheckOutcome;

/// Minimum and maximum bytes per request. The size grows during sequential reads.
pub(crate) const WINDOW_MIN: u64 = 64 << 10;
const WINDOW_MAX: u64 = 16 << 20;
/// Maximum number of files checked concurrently. Each check occupies a blocking thread, and the
/// reads that it waits for need threads from the same pool.
const THREADS_MAX: usize = 256;
/// Maximum total bytes of all memory leases.
pub(crate) const MEMORY_MAX: u64 = 256 << 20;
pub(crate) const TOO_SHORT: &str = "unexpected end of file";

static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);
static MEBIBYTES: Semaphore = Semaphore::const_new((MEMORY_MAX >> 20) as usize);

/// Fetches a byte range of one version of a file.
pub type Fetch =
    Box<dyn Fn(ByteRange) -> BoxFuture<'static, Result<BoxStream<'static, Result<Bytes>>>> + Send>;

/// The result of parsing. An error describes the damage.
pub(crate) type ParseResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) fn ensure(condition: bool, why: &str) -> ParseResult {
    if condition { Ok(()) } else { Err(why.into()) }
}

/// Decodes a little-endian integer.
pub(crate) fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Reads a varint: seven bits per byte, least significant first.
pub(crate) fn varint(bytes: &mut impl Read) -> ParseResult<u64> {
    let mut number = 0;
    let mut byte = [0];
    for shift in (0..64).step_by(7) {
        bytes.read_exact(&mut byte).map_err(|_| TOO_SHORT)?;
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            return Ok(number);
        }
    }
    Err("varint is too long".into())
}

pub(crate) struct RangeReader {
    pub(crate) length: u64,
    pub(crate) position: u64,
    /// Why the file cannot be reported as intact, even if no damage is found.
    unchecked: Option<&'static str>,
    fetch: Fetch,
    /// Minimum bytes per request.
    window_min: u64,
    buffered: ByteRange,
    bytes: Vec<u8>,
    /// An error from the store, which does not indicate a damaged file.
    failure: Option<Error>,
    /// Closed when the caller no longer waits for the result, for example because its job was
    /// stopped.
    wanted: oneshot::Sender<()>,
}

/// Blocks the current thread on `work`, unless the check is cancelled first.
fn wait<T>(wanted: &mut oneshot::Sender<()>, work: impl Future<Output = Result<T>>) -> Result<T> {
    Handle::current().block_on(async {
        tokio::select! {
            biased;
            () = wanted.closed() => Err(Error::unavailable("format check was cancelled")),
            done = work => done,
        }
    })
}

impl RangeReader {
    /// Returns the reader and a guard. Dropping the guard cancels its reads.
    pub(crate) fn new(length: u64, fetch: Fetch, window_min: u64) -> (Self, oneshot::Receiver<()>) {
        let (wanted, waiting) = oneshot::channel();
        let buffered = ByteRange::new(0, 0);
        let at = 0;
        let bytes = Vec::new();
        let unchecked = None;
        let failure = None;
        (
            Self {
                length,
                position: at,
                unchecked,
                fetch,
                window_min,
                buffered,
                bytes,
                failure,
                wanted,
            },
            waiting,
        )
    }

    pub(crate) async fn read<T: Send + 'static>(
        length: u64,
        fetch: Fetch,
        parse: impl FnOnce(&mut Self) -> ParseResult<T> + Send + 'static,
    ) -> Result<ParseResult<T>> {
        let (mut file, _waiting) = Self::new(length, fetch, WINDOW_MIN);
        let thread = THREADS.acquire().await;
        unblock(move || {
            let _thread = thread;
            let result = parse(&mut file);
            file.failure.map_or(Ok(result), Err)
        })
        .await?
    }

    /// Waits until `bytes` of memory are available and reserves them. A file may hold only one
    /// reservation at a time.
    pub(crate) fn lease(&mut self, bytes: u64) -> ParseResult<SemaphorePermit<'static>> {
        let lease = MEBIBYTES.acquire_many((bytes.min(MEMORY_MAX) >> 20) as u32);
        Ok(wait(&mut self.wanted, async { Ok(lease.await) })??)
    }

    /// Records that part of the file cannot be validated. Damage found later is still reported.
    pub(crate) fn leave_unchecked(&mut self, why: &'static str) {
        self.unchecked.get_or_insert(why);
    }

    /// The result for a file in which no damage was found.
    pub(crate) fn outcome(&self) -> CheckOutcome {
        self.unchecked.map_or(CheckOutcome::Intact, CheckOutcome::Unchecked)
    }

    /// Returns the number of bytes remaining.
    pub(crate) fn remaining(&self) -> u64 {
        self.length.saturating_sub(self.position)
    }

    pub(crate) fn skip(&mut self, count: u64) -> ParseResult {
        ensure(count <= self.remaining(), TOO_SHORT)?;
        self.position += count;
        Ok(())
    }

    /// Reads the next `count` bytes. The caller must bound `count`.
    pub(crate) fn read_bytes(&mut self, count: u64) -> ParseResult<Vec<u8>> {
        ensure(count <= self.remaining(), TOO_SHORT)?;
        let mut bytes = vec![0; count as usize];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn read_tail(&mut self, count: u64) -> ParseResult<Vec<u8>> {
        self.position = self.length.saturating_sub(count);
        self.read_bytes(count)
    }

    /// Reads a little-endian integer of `bytes` bytes.
    pub(crate) fn read_uint(&mut self, bytes: u64) -> ParseResult<u64> {
        Ok(little_endian(&self.read_bytes(bytes)?))
    }

    /// Returns whether the file contains `bytes` at offset `at`, without changing the position.
    pub(crate) fn matches_at(&mut self, at: u64, bytes: &[u8]) -> bool {
        let before = std::mem::replace(&mut self.position, at);
        let found = self.read_bytes(bytes.len() as u64);
        self.position = before;
        found.is_ok_and(|it| it == bytes)
    }
}

impl BufRead for RangeReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.position >= self.length {
            return Ok(&[]);
        }
        if !(self.buffered.start..self.buffered.end).contains(&self.position) {
            let min = self.window_min;
            let is_onward = (self.buffered.end..self.buffered.end + min).contains(&self.position);
            let window = (u64::from(is_onward) * 4 * self.buffered.length()).clamp(min, WINDOW_MAX);
            let range = ByteRange::new(
                self.position.min(self.length.saturating_sub(min)),
                self.length.min(self.position + window),
            );
            let body = (self.fetch)(range);
            match wait(&mut self.wanted, async { body.await?.try_collect::<Vec<_>>().await }) {
                Ok(parts) => (self.buffered, self.bytes) = (range, parts.concat()),
                Err(error) => return Err(io::Error::other(self.failure.insert(error).to_string())),
            }
        }
        Ok(self.bytes.get((self.position - self.buffered.start) as usize..).unwrap_or_default())
    }

    fn consume(&mut self, count: usize) {
        self.position += count as u64;
    }
}

impl Read for RangeReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}
