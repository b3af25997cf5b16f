// SPDX-License-Identifier: Apache-2.0
//! The answer of a store on its way back to the client.

use futures::{StreamExt, TryStreamExt, stream};
use http::header;
use larder_client::write::ForwardReply;

use super::names::Names;
use crate::{face::Reply, operation::Operation, refusal::Refusal};

/// Headers of a reply that this face makes by itself, or that no longer fit.
const REPLACED: [&str; 9] = [
    "connection",
    "date",
    "keep-alive",
    "server",
    "transfer-encoding",
    "x-amz-id-2",
    "x-amz-request-id",
    "access-control-allow-origin",
    "vary",
];

/// Says that a reply is the store's, whatever its code is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OfStore;

/// The reply with the names that the client knows. Objects and settings pass as they are.
pub(super) async fn incoming(
    reply: ForwardReply,
    operation: Operation,
    names: Names,
) -> Result<Reply, Refusal> {
    let ForwardReply { status, mut headers, body } = reply;
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let is_document = kind.is_some_and(|kind| kind.contains("xml")) && !operation.gives_bytes();
    let body = match operation {
        Operation::Resource(_) | Operation::GetBucketLocation if status.is_success() => {
            // The worker has bounded it, and the change is known when it has come.
            let parts: Vec<_> = body.try_collect().await.map_err(|error| Refusal::of(&error))?;
            // A store that does not know the parameter lists its bucket, beyond the mount too.
            let lists = || String::from_utf8_lossy(&parts.concat()).contains("<ListBucketResult");
            if !names.prefix.is_empty() && lists() {
                let message = format!("The store does not implement {}", operation.name());
                return Err(Refusal::not_implemented(message));
            }
            stream::iter(parts).map(Ok).boxed()
        }
        _ if is_document || !status.is_success() => {
            headers.remove(header::CONTENT_LENGTH);
            body.map_ok(move |part| names.to_client(&part)).boxed()
        }
        _ => body,
    };
    Ok(handed_on(ForwardReply { status, headers, body }))
}

/// The reply as the store gave it.
pub(super) fn handed_on(reply: ForwardReply) -> Reply {
    let ForwardReply { status, mut headers, body } = reply;
    REPLACED.iter().for_each(|name| drop(headers.remove(*name)));
    let body = http_body_util::StreamBody::new(body.map(|part| part.map(hyper::body::Frame::data)));
    let mut answer = Reply::new(s3s::Body::http_body_unsync(body));
    *answer.status_mut() = status;
    *answer.headers_mut() = headers;
    answer.extensions_mut().insert(OfStore);
    answer
}
