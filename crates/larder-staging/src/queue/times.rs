// SPDX-License-Identifier: Apache-2.0
//! Orders a queued change and another client's write by their times. A version can't, because equal
//! content has equal versions.

use std::time::{Duration, SystemTime};

use larder_core::{FileStatus, Version};

/// The age from which a queued change no longer relies on its permit. If its node has been out of
/// reach, the others are about to use its name.
pub(super) const PERMIT_AGE_MAX: Duration = Duration::from_secs(5);
/// How far the store's clock may be ahead. Beyond that, a change can be taken for a conflict.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3);
/// The precision of a store's modification times.
const STORE_TIME_PRECISION: Duration = Duration::from_secs(1);
/// The length of the digest with which an S3 ETag begins.
const ETAG_DIGEST_LENGTH: usize = 32;

/// Returns whether the store certainly had `found` at `time`. A multipart object has the time at
/// which its upload began, so it may have appeared at any later moment.
pub(super) fn is_written_before(found: &FileStatus, time: SystemTime) -> bool {
    !is_multipart(&found.version) && found.modified.to_system_time() + STORE_TIME_PRECISION <= time
}

/// The ETag of a multipart object is a digest, a hyphen and the number of parts.
fn is_multipart(version: &Version) -> bool {
    version.as_str().rsplit_once('-').is_some_and(|(digest, parts)| {
        digest.len() >= ETAG_DIGEST_LENGTH && parts.parse::<u32>().is_ok()
    })
}

pub(super) fn is_written_after(found: &FileStatus, time: SystemTime) -> bool {
    found.modified.to_system_time() > time + CLOCK_SKEW_MAX
}
