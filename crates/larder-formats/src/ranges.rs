// SPDX-License-Identifier: Apache-2.0
//! A file at a store as libraries want one: they read and seek, on a thread of their own.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use futures::{TryStreamExt, future::BoxFuture, stream::BoxStream};
use larder_core::{ByteRange, Error, Result};
use tokio::runtime::Handle;

/// Bytes of one request; they grow while the file is read in order.
const WINDOW_MIN: u64 = 64 << 10;
const WINDOW_MAX: u64 = 16 << 20;
/// Bytes of a header or a footer at most.
const PART_MAX: u64 = 256 << 20;

/// Gives some bytes of one version of a file.
pub type Fetch =
    Box<dyn Fn(ByteRange) -> BoxFuture<'static, Result<BoxStream<'static, Result<Bytes>>>> + Send>;

/// What is wrong with a file, if something is.
pub(crate) type Verdict<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) fn holds(is_so: bool, why: &str) -> Verdict {
    if is_so { Ok(()) } else { Err(why.into()) }
}

pub(crate) struct Ranges {
    pub(crate) length: u64,
    pub(crate) at: u64,
    fetch: Fetch,
    held: ByteRange,
    bytes: Vec<u8>,
    /// That of the store, which says nothing about the file.
    failure: Option<Error>,
}

impl Ranges {
    pub(crate) async fn read<T: Send + 'static>(
        length: u64,
        fetch: Fetch,
        look: fn(&mut Self) -> Verdict<T>,
    ) -> Result<Verdict<T>> {
        let mut file = Self {
            length,
            at: 0,
            fetch,
            held: ByteRange::new(0, 0),
            bytes: Vec::new(),
            failure: None,
        };
        let looked = tokio::task::spawn_blocking(move || {
            let verdict = look(&mut file);
            file.failure.map_or(Ok(verdict), Err)
        });
        looked.await.unwrap_or_else(|_| Ok(Err("its library can't read it".into())))
    }

    /// The next bytes.
    pub(crate) fn next(&mut self, count: u64) -> Verdict<Vec<u8>> {
        holds(
            count <= PART_MAX && count <= self.length.saturating_sub(self.at),
            "it ends too early",
        )?;
        let mut bytes = vec![0; count as usize];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn last(&mut self, count: u64) -> Verdict<Vec<u8>> {
        self.at = self.length.saturating_sub(count);
        self.next(count)
    }

    /// The next number of so many bytes, the lowest first.
    pub(crate) fn number(&mut self, bytes: u64) -> Verdict<u64> {
        Ok(self.next(bytes)?.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }
}

impl Read for Ranges {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.at >= self.length {
            return Ok(0);
        }
        if !(self.held.start..self.held.end).contains(&self.at) {
            let is_onward = (self.held.end..self.held.end + WINDOW_MIN).contains(&self.at);
            let window =
                (u64::from(is_onward) * 4 * self.held.length()).clamp(WINDOW_MIN, WINDOW_MAX);
            let range = ByteRange::new(
                self.at.min(self.length.saturating_sub(WINDOW_MIN)),
                self.length.min(self.at + window),
            );
            match Handle::current()
                .block_on(async { (self.fetch)(range).await?.try_collect::<Vec<_>>().await })
            {
                Ok(parts) => (self.held, self.bytes) = (range, parts.concat()),
                Err(error) => return Err(io::Error::other(self.failure.insert(error).to_string())),
            }
        }
        let count = self
            .bytes
            .get((self.at - self.held.start) as usize..)
            .unwrap_or_default()
            .read(into)?;
        self.at += count as u64;
        Ok(count)
    }
}

impl Seek for Ranges {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(by) => self.length.checked_add_signed(by),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
        };
        self.at = at.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}
