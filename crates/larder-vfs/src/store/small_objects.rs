// SPDX-License-Identifier: Apache-2.0
//! Writes the objects that stand for directories and symlinks.

use futures::stream;
use larder_client::{
    Filesystem,
    write::{Precondition, WriteRequest},
};
use larder_core::{Attributes, FileStatus, Path, Result, RetryPolicy};

use crate::request::current_grant;

/// Writes a marker or a link, and retries while the store throttles it.
pub(crate) async fn put_small(
    filesystem: &Filesystem,
    path: &Path,
    content: &[u8],
    attributes: Attributes,
    only_if: Option<Precondition>,
) -> Result<FileStatus> {
    let write = || {
        let chunk = (!content.is_empty()).then(|| Ok(content.to_vec().into()));
        let request = WriteRequest {
            path: path.clone(),
            length: content.len() as u64,
            body: Box::pin(stream::iter(chunk)),
            attributes: attributes.clone(),
            only_if: only_if.clone(),
            is_bulk: false,
        };
        async move { filesystem.write(&current_grant(), request).await }
    };
    RetryPolicy::THROTTLED_WRITE.retry(filesystem.clock(), write).await
}
