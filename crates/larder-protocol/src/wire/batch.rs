// SPDX-License-Identifier: Apache-2.0
//! Peer traffic of batch reads: many small opens and reads travel to a peer in one request.
//!
//! These calls are sent by the same code as for a single read. That code learns from the current
//! [`BatchScope`] that other calls are about to follow, so that waiting for them pays.

use std::sync::Arc;

use bytes::Bytes;
use futures::{future::Either, stream::BoxStream};
use larder_core::{ByteRange, Result, Version};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::peer::{PeerRequest, PeerResponse, PieceRequest};

/// Maximum calls in one request to a peer.
pub const CALLS_MAX: usize = 128;
/// Maximum bytes of file data in one answer. A longer range is streamed by a request of its own.
pub const INLINE_MAX: u64 = 256 << 10;

tokio::task_local! {
    static SCOPE: BatchScope;
}

/// One call in a batched request to a peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerCall {
    /// Opens a file, and returns the pages of the range too unless they exceed [`INLINE_MAX`].
    Open {
        /// The open request.
        request: PeerRequest,
        /// The file's id, as in [`PieceRequest::file`].
        file: String,
        /// A version whose data the requester already has.
        cached: Option<Version>,
    },
    /// Reads a range of at most [`INLINE_MAX`] bytes.
    Read(PieceRequest),
    /// Any other request, whose answer has no file data.
    Ask(PeerRequest),
}

/// The answer to a [`PeerCall`].
#[derive(Debug, Default)]
pub struct PeerAnswer {
    /// The response to an open or to another request.
    pub response: Option<PeerResponse>,
    /// The file data.
    pub data: Option<InlineData>,
}

/// Verified file data in a [`PeerAnswer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InlineData {
    /// The version that the bytes belong to.
    pub version: Version,
    /// The position of the bytes in the file.
    pub range: ByteRange,
    /// The parts of `range` that came from the store and that no client has read yet.
    pub unread: Vec<ByteRange>,
    /// Exactly the bytes of `range`.
    pub bytes: Bytes,
}

/// The answers to a batched request in the order of their completion, each with the index of its
/// call. An outer error ends the stream.
pub type PeerAnswers = BoxStream<'static, Result<(usize, Result<PeerAnswer>)>>;

/// Marks the work for one entry of a batch, and carries the data that came with the entry's open
/// to the fetch that needs it.
#[derive(Debug, Clone, Default)]
pub struct BatchScope(Arc<Mutex<Option<InlineData>>>);

impl BatchScope {
    /// Runs `work` as one entry of a batch.
    pub fn run<F: Future>(work: F) -> impl Future<Output = F::Output> {
        SCOPE.scope(Self::default(), work)
    }

    /// Keeps `work`, which will run in another task, in the current scope if there is one.
    pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
        match Self::current() {
            Some(scope) => Either::Left(SCOPE.scope(scope, work)),
            None => Either::Right(work),
        }
    }

    /// Returns the scope of the calling task.
    pub fn current() -> Option<Self> {
        SCOPE.try_with(Self::clone).ok()
    }

    /// Keeps the data that came with an open.
    pub fn put(&self, data: Option<InlineData>) {
        *self.0.lock() = data;
    }

    /// Removes and returns the data that came with an open.
    #[must_use]
    pub fn take(&self) -> Option<InlineData> {
        self.0.lock().take()
    }
}
