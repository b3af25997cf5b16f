// SPDX-License-Identifier: Apache-2.0
//! Uploads of a local file whose length is not known yet.
//!
//! The caller chooses the parts, and may send one again. No part is buffered, and an idle upload
//! holds no request permit.

use std::{collections::BTreeMap, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{ByteRange, Error, FileStatus, Result, body::FilePart};
use parking_lot::Mutex;

use crate::WritePrecondition;

/// How long the completion of such an upload is retried. The local file may have outgrown its disk,
/// and then the parts in the store are the only copy.
pub const COMPLETION_OUTAGE_MAX: Duration = Duration::from_secs(90);

/// An upload that accepts parts. Dropping it aborts the upload.
#[async_trait]
pub trait OpenStoreUpload: Send + Sync {
    /// Returns how many parts should be in flight.
    fn concurrency(&self) -> usize;

    /// Sends a part, which replaces an earlier one with its number.
    ///
    /// # Errors
    /// Any error from the store or the file. Transient errors are retried for some seconds first.
    /// The part can be sent again, unless the error is marked as permanent.
    async fn send(&self, part: &FilePart) -> Result<()>;

    /// Has the store copy a part from the same range of the upload's base. Returns `false` if it
    /// can't, so that the part must be sent.
    async fn copy(&self, _part: &FilePart) -> bool {
        false
    }

    /// Creates the object from the parts, which must cover exactly `length` bytes.
    ///
    /// # Errors
    /// See [`crate::UnderStorage::write`]. Another write since the upload began may hide it
    /// (`Stale`) or discard its parts (`Unavailable`). The caller must then write the file again.
    async fn complete(
        self: Box<Self>,
        length: u64,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus>;
}

/// The parts whose last send succeeded, by number, each with the store's acknowledgement.
pub(crate) struct SentParts<T>(Mutex<BTreeMap<u32, SentPart<T>>>);

struct SentPart<T> {
    range: ByteRange,
    acknowledgement: T,
}

impl<T: Clone> SentParts<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Runs `send`, whose outcome replaces the outcome of any earlier send of `part`.
    pub(crate) async fn record(
        &self,
        part: &FilePart,
        send: impl Future<Output = Result<T>>,
    ) -> Result<()> {
        self.0.lock().remove(&part.number);
        let acknowledgement = send.await?;
        self.0.lock().insert(part.number, SentPart { range: part.range, acknowledgement });
        Ok(())
    }

    /// Returns the parts in order.
    ///
    /// Fails unless they are all `length` bytes of the file `what`.
    pub(crate) fn manifest(&self, length: u64, what: &str) -> Result<Vec<T>> {
        let sent = self.0.lock();
        let mut end = 0;
        let is_contiguous = (1..).zip(sent.iter()).all(|(expected, (number, part))| {
            *number == expected && part.range.start == std::mem::replace(&mut end, part.range.end)
        });
        if !is_contiguous || end != length {
            return Err(Error::internal(format!("the parts sent to {what} have gaps")));
        }
        Ok(sent.values().map(|part| part.acknowledgement.clone()).collect())
    }
}
