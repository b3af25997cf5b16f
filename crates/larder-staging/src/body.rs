// SPDX-License-Identifier: Apache-2.0
//! Reads a staged file as the body of an upload.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_client::write::ByteStream;
use larder_core::{Error, Result, unblock};

use crate::staging::{CHUNK, StagedFile};

impl StagedFile {
    /// Streams `range` on demand. `after_read` is called with the end of each chunk once the chunk
    /// has been read. If `after_read` fails, the stream fails instead of yielding the chunk.
    pub(crate) fn body(
        self: &Arc<Self>,
        range: Range<u64>,
        after_read: impl Fn(u64) -> Result<()> + Send + Sync + 'static,
    ) -> ByteStream {
        let source = Arc::new((Arc::clone(self), after_read));
        let end = range.end;
        let chunks = stream::try_unfold(range.start, move |position| {
            let source = Arc::clone(&source);
            async move {
                if position == end {
                    return Ok(None);
                }
                let read = unblock(move || {
                    let (staged, after_read) = &*source;
                    let chunk = staged.read_chunk(position..end)?;
                    let next = position + chunk.len() as u64;
                    after_read(next).map(|()| Some((chunk, next)))
                });
                read.await?
            }
        });
        chunks.boxed()
    }

    /// Reads the first chunk of `range`. Blocks.
    fn read_chunk(&self, range: Range<u64>) -> Result<Bytes> {
        let size = usize::try_from(range.end - range.start).unwrap_or(CHUNK).min(CHUNK);
        let mut chunk = vec![0; size];
        if self.read_until(&mut chunk, range.start, Some(range.end))? < size {
            return Err(Error::internal("a staged file is shorter than expected"));
        }
        Ok(chunk.into())
    }
}
