// SPDX-License-Identifier: Apache-2.0
//! The input and result types of opening a file.

use std::{sync::Arc, time::Duration};

use larder_core::{
    Error, FileStatus, MissingAttributes, Path, Predictor, RangeSpec, Result, UnixMillis,
    page::FILE_LENGTH_MAX,
};
use larder_protocol::{member::WorkerId, wire::message::CacheOutcome};
use larder_ufs::priority::Urgency;

use crate::{miss::FetchReader, mount::Mount};

/// The result of opening a file.
#[derive(Debug, Clone)]
pub(crate) struct ResolvedFile {
    pub(crate) status: FileStatus,
    /// When the metadata was last validated against the store.
    pub(crate) checked: UnixMillis,
    pub(crate) outcome: CacheOutcome,
    /// The fetch started by the open, held until the reader attaches to it.
    pub(crate) fetch: Option<Arc<FetchReader>>,
}

/// The arguments of an open.
pub(crate) struct FileToOpen {
    pub(crate) mount: Arc<Mount>,
    pub(crate) path: Path,
    pub(crate) intent: OpenIntent,
    /// The peer that should open the file because it owns the data to be read.
    pub(crate) owner: Option<WorkerId>,
}

/// How an open obtains the file's metadata.
pub(crate) enum OpenStrategy {
    /// With a read of this range.
    Bytes(RangeSpec),
    /// With a stat request.
    Status,
    /// From the owning peer, with the age of its metadata. `None` means the file does not exist.
    FromPeer(Option<FileStatus>, Duration),
}

impl ResolvedFile {
    pub(crate) fn new(status: FileStatus, checked: UnixMillis, outcome: CacheOutcome) -> Self {
        Self { status, checked, outcome, fetch: None }
    }
}

/// What the caller of an open needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenIntent {
    /// If set, the result must include the file's attributes; the value specifies which of them may
    /// be missing.
    pub(crate) attributes: Option<MissingAttributes>,
    /// The range that will be read next; `None` if only metadata is needed.
    pub(crate) span: Option<RangeSpec>,
    /// Set if that read is only predicted.
    pub(crate) predictor: Option<Predictor>,
    /// The caller's priority.
    pub(crate) urgency: Urgency,
    /// Query the store directly, bypassing the metadata cache and peers. Set if a program is about
    /// to modify the file, or if a peer sent the request to this node as the owner of the data.
    pub(crate) from_store: bool,
    /// Whether a cached "not found" is refused wherever a cached listing would be.
    pub(crate) needs_current_absence: bool,
    /// Whether the read covers only a range of the file. The client may have computed that range
    /// from stale metadata; see [`crate::listing_cache::ServedVersions`].
    pub(crate) is_range_read: bool,
}

impl OpenIntent {
    /// A client needs only the metadata, without attributes.
    pub(crate) const STAT: Self = Self {
        attributes: None,
        span: None,
        predictor: None,
        urgency: Urgency::Foreground,
        from_store: false,
        needs_current_absence: false,
        is_range_read: false,
    };

    pub(crate) fn is_satisfied_by(self, status: &FileStatus) -> bool {
        let attributes = status.attributes.as_ref();
        self.attributes
            .is_none_or(|most| attributes.is_some_and(|attributes| attributes.missing <= most))
    }
}

/// Rejects a file that is too large for 32-bit page indices.
pub(crate) fn check_length(path: &Path, status: &FileStatus) -> Result<()> {
    if status.length <= FILE_LENGTH_MAX {
        return Ok(());
    }
    Err(Error::unsupported(format!(
        "the store reports {} bytes for {path}, but files of 128 TiB or more are not supported",
        status.length
    )))
}

pub(crate) fn no_such_file(path: &Path) -> Error {
    Error::not_found(format!("{path} does not exist"))
}
