// SPDX-License-Identifier: Apache-2.0
//! CopyObject and UploadPartCopy to an S3-compatible store. The request is forwarded, or becomes an
//! upload if the store can't make the copy ([`larder_client::Filesystem::copy_by`]).

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderMap, HeaderValue, StatusCode};
use larder_client::write::{CopyRequest, Effect};
use larder_core::{Error, Path, table_layout::is_generated_name};
use s3s::dto::CopySource;

use super::{
    CheckedHead,
    copy::{self, SourceObject},
    direct,
    forward::{ForwardBody, effect, key, part_effect, part_number, send, upload_id},
    mapping::NameMapping,
};
use crate::{
    error::ErrorReply,
    operation::Operation,
    source::{COPY_SOURCE, copy_source, invalid_source, source_path},
    state::{Reply, S3Call, S3State},
};

/// Marks a source that only its store can decrypt.
const SOURCE_KEY: &str = "x-amz-copy-source-server-side-encryption-customer-key";

pub(super) async fn handle(
    state: &S3State,
    head: CheckedHead<'_>,
    mapping: NameMapping,
    headers: HeaderMap,
) -> Result<Reply, ErrorReply> {
    let CheckedHead { caller, call, operation } = head;
    let to = Path::new(state.mount_of(&mapping.mount)?, key(call)?);
    let from = copy::source_path(state, &headers);
    let Some(source) = map_copy_source(state, &mapping, copy_source(&headers)?)? else {
        // Unlike a forwarded upload, this one may be in parts.
        if operation == Operation::CopyObject
            && from?.mount != to.mount
            && !copy::needs_store_features(&headers)
        {
            return copy::object(state, caller, to, &headers).await;
        }
        return upload_source(state, head, mapping, &headers).await;
    };
    let at_store = forward(state, head, mapping.clone(), headers.clone(), source);
    let Some(from) = from.ok().filter(|from| *from != to && !headers.contains_key(SOURCE_KEY))
    else {
        return at_store.await;
    };
    // Two writers never race for a generated name, and most of a table's bytes have one.
    let is_contended = operation == Operation::CopyObject && !is_generated_name(to.key.as_str());
    let only_if = direct::condition(&headers).ok().flatten().filter(|_| is_contended);
    let request = CopyRequest { only_if, ..CopyRequest::new(from, to) };
    let mut refusal = None;
    let mut failure = None;
    let at_store = at_store.map(|reply| {
        let error = match reply.as_ref().map_or_else(|it| it.status, Reply::status) {
            StatusCode::FORBIDDEN => Error::denied,
            StatusCode::NOT_FOUND => Error::not_found,
            StatusCode::NOT_IMPLEMENTED => Error::unsupported,
            _ => return Ok(reply),
        };
        refusal = Some(reply);
        Err(error("the store refused the copy"))
    });
    let streamed = upload_source(state, head, mapping, &headers).map(|reply| {
        if reply.as_ref().is_ok_and(|it| it.status().is_success()) {
            return Ok(reply);
        }
        failure = Some(reply);
        Err(Error::unavailable("the upload failed"))
    });
    let copied = state.filesystem.copy_by(caller, &request, at_store.boxed(), streamed.boxed());
    copied.await.unwrap_or_else(|error| {
        // Between two mounts, a refusal may say nothing about the files.
        let reply = match request.from.mount == request.to.mount {
            true => refusal.or(failure),
            false => failure.or(refusal),
        };
        reply.unwrap_or_else(|| Err(state.object_error(&request.from, &error)))
    })
}

async fn forward(
    state: &S3State,
    head: CheckedHead<'_>,
    mapping: NameMapping,
    mut headers: HeaderMap,
    source: HeaderValue,
) -> Result<Reply, ErrorReply> {
    let effect = match copy_effect(state, head.call, head.operation, &headers) {
        Some(effect) => effect,
        None => effect(head.call, head.operation)?,
    };
    headers.insert(COPY_SOURCE, source);
    send(state, head, mapping, headers, ForwardBody::buffered(Bytes::new(), effect)).await
}

/// Copies by reading the source here and uploading it.
async fn upload_source(
    state: &S3State,
    head: CheckedHead<'_>,
    mapping: NameMapping,
    copy_headers: &HeaderMap,
) -> Result<Reply, ErrorReply> {
    let source = SourceObject::find(state, head.caller, copy_headers).await?;
    let (mut headers, effect, result) = match head.operation {
        Operation::CopyObject => {
            let tags = source.tags(state, head.caller, copy_headers).await?;
            let headers = source.put_headers(copy_headers, tags);
            (headers, Effect::Write(key(head.call)?), "CopyObjectResult")
        }
        _ => (copy::without_source(copy_headers), part_effect(head.call)?, "CopyPartResult"),
    };
    let source = source.read(state, head.caller).await?;
    let length = source.length;
    let (body, _lease) = source.with_checksum(state.filesystem.budget(), &mut headers).await?;
    let sent = ForwardBody { length, body, trailer: None, effect };
    Ok(copy::to_copy_reply(state, result, send(state, head, mapping, headers, sent).await?))
}

/// Returns the effect of a server-side copy, with its source. Returns `None` for a source or range
/// that only the store can judge.
fn copy_effect(
    state: &S3State,
    call: &S3Call,
    operation: Operation,
    headers: &HeaderMap,
) -> Option<Effect> {
    let from = copy::source_path(state, headers).ok()?;
    let key = key(call).ok()?;
    if operation == Operation::CopyObject {
        return Some(Effect::Copy { from, key });
    }
    let range = copy::range(headers).ok()?;
    let upload = upload_id(call);
    Some(Effect::PartCopy { from, range, key, upload, number: part_number(call) })
}

/// Maps a copy source to the store's name for it. Returns `None` if the store cannot copy it
/// server-side, for example because it is in another store.
fn map_copy_source(
    state: &S3State,
    target: &NameMapping,
    source: CopySource,
) -> Result<Option<HeaderValue>, ErrorReply> {
    let CopySource::Bucket { bucket, key, version_id } = source else {
        return Err(invalid_source());
    };
    let Path { mount, key } = source_path(state, &bucket, &key)?;
    let (mount, key) = (state.mount_of(mount.as_str())?, key.as_str());
    let record = state.filesystem.mount(&mount)?;
    let source = NameMapping::for_mount(&record, String::new())
        .filter(|source| source.endpoint == target.endpoint);
    // Avoid a server-side copy if the key contains `?versionId=`. Ceph decodes the source before
    // splitting off the version, so it would copy the wrong key.
    let Some(source) = source.filter(|_| !key.contains("?versionId=")) else { return Ok(None) };
    let name = percent_encoding::utf8_percent_encode(&source.to_store(key), PATH).to_string();
    let version = version_id
        .map(|id| format!("?versionId={}", percent_encoding::utf8_percent_encode(&id, PATH)))
        .unwrap_or_default();
    let source = HeaderValue::try_from(format!("/{}/{name}{version}", source.bucket));
    source.map(Some).map_err(|_| invalid_source())
}

/// The characters that are percent-encoded in the path of a copy source.
const PATH: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
