// SPDX-License-Identifier: Apache-2.0
//! Relays a store's reply to the client. Headers are filtered by allow-list, and the body is
//! handled according to the operation. `view` rewrites XML documents.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use larder_client::write::{ByteStream, ForwardReply};
use larder_core::Error;
use larder_xml::Element;
use s3s::Body;

use super::view::ClientView;
use crate::{allow_list, error::ErrorReply, operation::Operation, state::Reply};

/// Maximum size of an XML document from the store.
const DOCUMENT_MAX: usize = 8 << 20;

/// A response extension that marks a reply, including an error, as coming from the store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromStore;

/// The kind of body in a successful reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyKind {
    /// Object data, which is streamed through.
    Content,
    /// A document with key or bucket names that must be mapped.
    Mapped,
    /// Like `Mapped`, but possibly preceded by minutes of keep-alive whitespace.
    Delayed,
    /// A subresource document (a setting), passed through unchanged if the name of its root element
    /// contains this string.
    Setting(&'static str),
    /// No body.
    Empty,
}

impl BodyKind {
    fn for_view(view: &ClientView) -> Self {
        use Operation::*;
        match view.operation {
            GetObject | HeadObject | SelectObjectContent | GetObjectTorrent => Self::Content,
            CopyObject | UploadPartCopy | CompleteMultipartUpload | DeleteObjects => Self::Delayed,
            CreateMultipartUpload | ListParts | ListMultipartUploads | ListObjectVersions => {
                Self::Mapped
            }
            GetObjectTagging => Self::Setting("Tagging"),
            GetObjectAcl => Self::Setting("AccessControlPolicy"),
            GetObjectAttributes => Self::Setting("Attributes"),
            GetBucketLocation => Self::Setting("Location"),
            Resource(it) => match (it.method, it.parameter) {
                ("GET", "annotation") if view.names_annotation => Self::Content,
                (_, "annotation") => Self::Mapped,
                ("GET", "legal-hold") => Self::Setting("LegalHold"),
                ("GET", "retention") => Self::Setting("Retention"),
                ("GET", _) => Self::Setting(""),
                _ => Self::Empty,
            },
            _ => Self::Empty,
        }
    }
}

/// Converts the store's reply into the reply for the client.
pub(super) async fn relay(reply: ForwardReply, view: ClientView) -> Result<Reply, ErrorReply> {
    let ForwardReply { status, headers, body } = reply;
    let kind = BodyKind::for_view(&view);
    let has_content =
        kind == BodyKind::Content && (status.is_success() || matches!(status.as_u16(), 304 | 416));
    let allowed_headers = headers.iter().filter(|(name, _)| {
        // Pass on the encryption context only if names are not mapped, because S3 adds the object's
        // ARN to it.
        let is_context = *name == "x-amz-server-side-encryption-context" && !view.is_renamed();
        is_context || allow_list::is_reply_header(name.as_str(), has_content)
    });
    let mut headers: HeaderMap =
        allowed_headers.map(|(name, value)| (name.clone(), value.clone())).collect();
    let is_empty = headers.get(header::CONTENT_LENGTH).is_some_and(|it| it == "0");
    let body = match kind {
        BodyKind::Content if status.is_success() => streamed(body),
        BodyKind::Delayed if status.is_success() && !is_empty => {
            headers.remove(header::CONTENT_LENGTH);
            streamed(delayed(body, view))
        }
        _ => {
            // Read the entire body before replying, because only its end guarantees that all nodes
            // have been notified of a write.
            let sent = collect(body).await?;
            headers.remove(header::CONTENT_LENGTH);
            if !status.is_success() && status != StatusCode::NOT_MODIFIED {
                headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
            }
            rewrite_body(status, kind, sent, &view)?.into()
        }
    };
    let mut response = Reply::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response.extensions_mut().insert(FromStore);
    Ok(response)
}

/// Rewrites a fully buffered body from the store for the client.
fn rewrite_body(
    status: StatusCode,
    kind: BodyKind,
    sent: Vec<u8>,
    view: &ClientView,
) -> Result<Vec<u8>, ErrorReply> {
    if sent.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    let root = Element::parse(&sent).ok();
    let name = root.as_ref().map_or("", |it| it.name.as_str());
    if !status.is_success() || name == "Error" {
        return Ok(view.error(status, root).to_document().into());
    }
    // Check the root element, so that no hidden names leak. A store that does not recognise the
    // subresource parameter returns a bucket listing or the object instead.
    let is_listing = name == "ListBucketResult";
    let document = match kind {
        BodyKind::Empty => Some(Vec::new()),
        _ if root.as_ref().is_some_and(|it| view.lists_other_upload(it)) => {
            let message = "The specified upload does not exist";
            return Err(ErrorReply::new(StatusCode::NOT_FOUND, "NoSuchUpload", message));
        }
        BodyKind::Setting(_) if !view.is_confined() => Some(sent),
        _ if is_listing && view.is_confined() => None,
        BodyKind::Setting(expected) => name.contains(expected).then_some(sent),
        _ => root.and_then(|it| view.document(it)).map(|it| it.to_document().into()),
    };
    document.ok_or_else(|| {
        ErrorReply::not_implemented(format!(
            "The store does not implement {}",
            view.operation.name()
        ))
    })
}

/// Relays keep-alive whitespace immediately, so that the client does not time out, followed by the
/// rewritten document.
fn delayed(body: ByteStream, view: ClientView) -> ByteStream {
    let parts = stream::try_unfold(Some((body, view, Vec::new())), |state| async move {
        let Some((mut body, view, mut sent)) = state else { return Ok(None) };
        while let Some(chunk) = body.try_next().await? {
            append(&mut sent, &chunk)?;
            if chunk.trim_ascii().is_empty() {
                return Ok(Some((Bytes::from_static(b" "), Some((body, view, sent)))));
            }
        }
        let document = rewrite_body(StatusCode::OK, BodyKind::Delayed, sent, &view);
        let document = Bytes::from(document.map_err(|it| Error::unavailable(it.message))?);
        // An XML declaration must not follow whitespace, so skip the first line, which holds it.
        let root = document.iter().position(|it| *it == b'\n').map_or(0, |at| at + 1);
        Ok(Some((document.slice(root..), None)))
    });
    parts.boxed()
}

pub(super) async fn collect(mut body: ByteStream) -> larder_core::Result<Vec<u8>> {
    let mut document = Vec::new();
    while let Some(chunk) = body.try_next().await? {
        append(&mut document, &chunk)?;
    }
    Ok(document)
}

fn append(document: &mut Vec<u8>, chunk: &[u8]) -> larder_core::Result<()> {
    if document.len() + chunk.len() > DOCUMENT_MAX {
        return Err(Error::unavailable("the store's reply exceeds the size limit"));
    }
    document.extend_from_slice(chunk);
    Ok(())
}

pub(super) fn streamed(body: ByteStream) -> Body {
    let frames = body.map(|part| part.map(hyper::body::Frame::data));
    Body::http_body_unsync(http_body_util::StreamBody::new(frames))
}
