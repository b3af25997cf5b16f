// SPDX-License-Identifier: Apache-2.0
//! Streams the reply to a batch read, one entry after another.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures::stream::try_unfold;
use http::{HeaderMap, HeaderValue, header};
use http_body::Frame;
use http_body_util::StreamBody;
use larder_client::{
    Caller,
    batch::{BatchPermit, BatchWindow},
};
use larder_core::{Error, Result};
use s3s::Body;

use super::{
    entry::{Batch, EntryRecord, FoundFile, StartedEntry},
    frames,
    request::ReadBody,
    tar,
};
use crate::{
    error::ErrorReply,
    gather::Gather,
    state::{Reply, S3State},
};

/// The encoding of a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Frames,
    Tar,
}

/// The state of a reply.
struct ReplyWriter<I> {
    batch: Arc<Batch>,
    window: BatchWindow<I, StartedEntry>,
    format: Format,
    /// The position of the entry that is being sent, or is next.
    index: u32,
    current: Option<Sending>,
    /// Encoded bytes that have not been returned yet.
    output: VecDeque<Bytes>,
    is_complete: bool,
}

/// An entry whose header has been sent.
struct Sending {
    file: FoundFile,
    record: EntryRecord,
    sent: u64,
}

/// Builds the reply to a read. Its entries are read as the body is polled.
pub(super) fn stream(
    state: &Arc<S3State>,
    caller: Caller,
    headers: &HeaderMap,
    ReadBody { entries }: ReadBody,
    permit: BatchPermit,
) -> Reply {
    let batch =
        Batch { state: Arc::clone(state), caller, pace: Default::default(), _permit: permit };
    let batch = Arc::new(batch);
    let format = Format::accepted(headers);
    let shared = Arc::clone(&batch);
    let entries = entries.into_iter().map(move |entry| Arc::clone(&shared).start(entry));
    let writer = Box::new(ReplyWriter {
        batch,
        window: state.filesystem.batch(entries),
        format,
        index: 0,
        current: None,
        output: VecDeque::new(),
        is_complete: false,
    });
    let body = try_unfold(writer, |mut writer| async move {
        Ok::<_, Error>(writer.next().await?.map(|bytes| (Frame::data(bytes), writer)))
    });
    let mut reply = Reply::new(Body::http_body_unsync(StreamBody::new(body)));
    let content_type = match format {
        Format::Frames => frames::CONTENT_TYPE,
        Format::Tar => tar::CONTENT_TYPE,
    };
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply.extensions_mut().insert(Gather(state.filesystem.budget().clone()));
    reply
}

impl Format {
    /// Returns the first format that the `Accept` header names; by default frames.
    fn accepted(headers: &HeaderMap) -> Self {
        let lines = headers.get_all(header::ACCEPT).iter().filter_map(|line| line.to_str().ok());
        let mut types = lines.flat_map(|line| line.split([',', ';'])).map(str::trim);
        let known = [(frames::CONTENT_TYPE, Self::Frames), (tar::CONTENT_TYPE, Self::Tar)];
        let named = |name: &str| known.into_iter().find(|(it, _)| it.eq_ignore_ascii_case(name));
        types.find_map(named).map_or(Self::Frames, |(_, format)| format)
    }
}

impl<I: Iterator<Item: Future<Output = StartedEntry> + Send + 'static>> ReplyWriter<I> {
    /// Returns the next bytes of the reply. An error closes the connection.
    async fn next(&mut self) -> Result<Option<Bytes>> {
        while self.output.is_empty() && !self.is_complete {
            match self.current.take() {
                Some(sending) => self.continue_entry(sending).await?,
                None => match self.window.next().await? {
                    Some(entry) => self.begin_entry(entry),
                    None => self.end(),
                },
            }
        }
        Ok(self.output.pop_front())
    }

    fn begin_entry(&mut self, StartedEntry { result, record }: StartedEntry) {
        let mut file = match result {
            Ok(file) => file,
            Err(error) => return self.send_error(&record.fail(&self.batch.state, &error, 0)),
        };
        let sent: u64 = file.buffered.iter().map(|bytes| bytes.len() as u64).sum();
        self.output.push_back(match self.format {
            Format::Frames => frames::file(self.index, &file, sent),
            Format::Tar => tar::header(record.entry.name(), file.length, file.status.modified),
        });
        self.output.extend(file.buffered.drain(..));
        self.current = Some(Sending { file, record, sent });
    }

    async fn continue_entry(&mut self, Sending { mut file, record, sent }: Sending) -> Result<()> {
        match file.next(&self.batch.state).await {
            Ok(Some(bytes)) => {
                let length = bytes.len() as u64;
                if self.format == Format::Frames {
                    self.output.push_back(frames::data(self.index, length));
                }
                self.output.push_back(bytes);
                self.current = Some(Sending { file, record, sent: sent + length });
            }
            Ok(None) => {
                if self.format == Format::Tar {
                    self.output.push_back(tar::padding(sent));
                }
                record.succeed(&self.batch.state, sent);
                self.index += 1;
            }
            Err(error) => {
                drop(file);
                let error = record.fail(&self.batch.state, &error, sent);
                if self.format == Format::Tar {
                    tracing::warn!(
                        entry = self.index,
                        reason = error.message,
                        "tar reply truncated"
                    );
                    return Err(Error::unavailable(error.message));
                }
                self.send_error(&error);
            }
        }
        Ok(())
    }

    fn send_error(&mut self, error: &ErrorReply) {
        self.output.push_back(match self.format {
            Format::Frames => frames::error(self.index, error),
            Format::Tar => tar::error(self.index, error, self.batch.state.filesystem.clock().now()),
        });
        self.index += 1;
    }

    fn end(&mut self) {
        self.output.push_back(match self.format {
            Format::Frames => frames::end(self.index),
            Format::Tar => tar::end(),
        });
        self.is_complete = true;
    }
}
