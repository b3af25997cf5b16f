// SPDX-License-Identifier: Apache-2.0
//! Extracts access log fields from request and reply bodies: the keys of DeleteObjects, the
//! temporary key that STS issued, and errors that a store sends with status 200.
//!
//! Bodies are inspected as they stream by, so operations need no logging code. The reply to a write
//! is read to the end even if the client has disconnected, because the outcome comes last.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::FutureExt;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use larder_client::access::{AccessLogEntry, BatchItem, FinalStatus, SentReply};
use larder_core::TaskKind;
use larder_xml::Element;
use parking_lot::Mutex;
use s3s::{
    Body,
    dto::{CopySource, Delete},
    xml::{Deserialize, Deserializer},
};

use crate::{
    operation::Operation,
    source::{COPY_SOURCE, copy_source},
    state::Reply,
};

/// Maximum number of bytes buffered per document.
const DOCUMENT_MAX: usize = 8 << 20;
/// Maximum number of keys logged per request; larger batches are rejected.
const BATCH_MAX: usize = 1_000;
/// The elements of an STS reply that are logged, each with its log field. Other elements are
/// omitted because they contain secrets.
const STS_FIELDS: [(&str, &str); 4] = [
    ("AccessKeyId", "issued_key"),
    ("Expiration", "expires"),
    ("Arn", "arn"),
    ("SubjectFromWebIdentityToken", "subject"),
];

/// Collects the access log entry of one request.
pub(crate) struct S3Audit {
    entry: Arc<AccessLogEntry>,
    operation: Option<Operation>,
    /// The part of a DeleteObjects request body that has been read so far.
    request: Arc<Mutex<Vec<u8>>>,
    /// The reply body, buffered only if the log entry depends on it.
    document: Vec<u8>,
    reply: SentReply,
    is_broken: bool,
}

impl S3Audit {
    pub(crate) fn new(
        entry: Arc<AccessLogEntry>,
        operation: Option<Operation>,
        sent: &HeaderMap,
    ) -> Self {
        if let Some(raw) = sent.get(COPY_SOURCE) {
            let source = match copy_source(sent) {
                Ok(CopySource::Bucket { bucket, key, version_id }) => {
                    version_id.into_iter().for_each(|id| entry.set("source_version_id", &*id));
                    format!("/{bucket}/{key}")
                }
                _ => String::from_utf8_lossy(raw.as_bytes()).into_owned(),
            };
            entry.set("source", source);
        }
        let (request, document, reply) = Default::default();
        Self { entry, operation, request, document, reply, is_broken: false }
    }

    /// Wraps the body of a DeleteObjects request to capture its keys; returns other bodies
    /// unchanged.
    pub(crate) fn watch_request(&self, body: Body) -> Body {
        if self.operation != Some(Operation::DeleteObjects) {
            return body;
        }
        let buffer = Arc::clone(&self.request);
        Body::http_body(body.inspect_frame(move |frame| {
            if let Some(bytes) = frame.data_ref() {
                append_capped(&mut buffer.lock(), bytes);
            }
        }))
    }

    /// Wraps the reply so that the log entry is written when it ends. `code` is the error code, if
    /// any.
    pub(crate) fn watch_reply(mut self, reply: Reply, code: Option<String>) -> Reply {
        self.reply = SentReply { status: Some(reply.status().as_u16()), code, sent: 0 };
        let version = reply.headers().get("x-amz-version-id").and_then(|it| it.to_str().ok());
        if let Some(version) = version.filter(|_| self.needs_document()) {
            self.entry.set("version_id", version);
        }
        reply.map(|body| Body::http_body_unsync(LoggedBody { body, audit: Some(self) }))
    }

    fn needs_document(&self) -> bool {
        self.operation.is_some_and(|it| it.is_write() || it == Operation::Sts)
    }

    /// Drains the rest of the reply if the log entry depends on it, then writes the entry.
    async fn finish(mut self, mut body: Body) {
        while self.needs_document() && !self.is_broken {
            match body.frame().await {
                Some(Ok(frame)) => {
                    frame
                        .data_ref()
                        .into_iter()
                        .for_each(|it| append_capped(&mut self.document, it));
                }
                Some(Err(_)) => self.is_broken = true,
                None => break,
            }
        }
        // Drop the body before logging: its read stream then records which object version was
        // served.
        drop(body);
        if self.needs_document() {
            self.read_document();
        }
        self.entry.end(&self.reply);
    }

    fn read_document(&mut self) {
        let root = Element::parse_partial(&self.document);
        if root.name == "Error" {
            // Take the error code from the document, unless Larder generated the error and has
            // already set the code.
            if self.reply.code.as_ref().is_none_or(|code| code.parse::<u16>().is_ok()) {
                let code = root.find_text("Code").or(self.reply.code.take());
                self.reply.code = Some(code.unwrap_or_else(|| "InternalError".to_owned()));
                root.find_text("Message").into_iter().for_each(|it| self.entry.set_error(it));
            }
        } else if self.is_broken && self.reply.code.is_none() {
            self.entry.set_outcome(FinalStatus::Unknown);
            self.entry.set_error("the store's reply was truncated".to_owned());
        } else if self.operation == Some(Operation::Sts) {
            for (name, field) in STS_FIELDS {
                root.find_text(name).into_iter().for_each(|it| self.entry.set(field, it));
            }
        }
        if self.operation == Some(Operation::DeleteObjects) && self.entry.has_requester() {
            let request = self.request.lock();
            let items = batch(&request, &root);
            self.entry.set("failed_keys", items.iter().filter(|it| it.error.is_some()).count());
            self.entry.set_batch(items);
        }
    }
}

fn append_capped(document: &mut Vec<u8>, more: &Bytes) {
    if document.len() + more.len() <= DOCUMENT_MAX {
        document.extend_from_slice(more);
    }
}

/// Pairs each object in a DeleteObjects request with its error from the result, if any.
fn batch(request: &[u8], result: &Element) -> Vec<BatchItem> {
    let errors =
        result.all("Error").filter(|_| result.name == "DeleteResult").filter_map(|error| {
            let text = |name| error.find_text(name);
            let error = (text("Code").unwrap_or_default(), text("Message").unwrap_or_default());
            Some(((text("Key")?, text("VersionId").filter(|id| !id.is_empty())), error))
        });
    let errors: HashMap<_, _> = errors.collect();
    let parsed = Delete::deserialize(&mut Deserializer::new(request));
    let objects = parsed.map(|it| it.objects).unwrap_or_default().into_iter().take(BATCH_MAX);
    let item = |(key, version_id): (String, Option<String>)| {
        // Fall back to matching by key alone, because some stores omit the version id from an
        // error.
        let exact = errors.get(&(key.clone(), version_id.clone()));
        let error = exact.or_else(|| errors.get(&(key.clone(), None))).cloned();
        BatchItem { key, version_id, error }
    };
    objects.map(|it| (it.key, it.version_id)).map(item).collect()
}

/// A reply body that writes the access log entry when it is fully sent or dropped early.
struct LoggedBody {
    body: Body,
    /// Taken on drop.
    audit: Option<S3Audit>,
}

impl http_body::Body for LoggedBody {
    type Data = Bytes;
    type Error = s3s::StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        match (&frame, &mut self.audit) {
            (Some(Ok(frame)), Some(audit)) if let Some(data) = frame.data_ref() => {
                audit.reply.sent += data.len() as u64;
                if audit.needs_document() {
                    append_capped(&mut audit.document, data);
                }
            }
            (Some(Err(_)), Some(audit)) => audit.is_broken = true,
            // Replace the finished body with an empty one, because it must not be polled again.
            (None, _) => self.body = Body::empty(),
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for LoggedBody {
    fn drop(&mut self) {
        let Some(audit) = self.audit.take() else { return };
        let mut finishing = Box::pin(audit.finish(std::mem::take(&mut self.body)));
        if finishing.as_mut().now_or_never().is_none()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            TaskKind::Log.spawn_on(&runtime, finishing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_of_a_batch_has_its_own_error() {
        let request = "<Delete><Object><Key>a&amp;</Key></Object><Object><Key>b</Key>\
            <VersionId>1</VersionId></Object><Object><Key>b</Key><VersionId>2</VersionId></Object>\
            </Delete>";
        let result = "<DeleteResult><Error><Key>a&amp;</Key><Code>X</Code></Error><Error>\
            <Key>b</Key><VersionId>2</VersionId><Code>Y</Code></Error></DeleteResult>";
        let items =
            batch(request.as_bytes(), &Element::parse_partial(result.as_bytes())).into_iter();
        let codes: Vec<_> = items.map(|it| it.error.unwrap_or_default().0).collect();
        assert_eq!(codes, ["X", "", "Y"]);
    }
}
