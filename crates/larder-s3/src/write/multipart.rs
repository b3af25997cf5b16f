// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads for stores that do not support them, such as a directory.
//!
//! Until an upload completes, its parts are staged ([`larder_multipart`]) on the node that created
//! the upload. Any node can receive a request for the upload. The receiving node authorizes and
//! verifies the request, and on completion writes the file.

use std::sync::Arc;

use futures::StreamExt;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use larder_client::{
    MountRecord,
    write::{ByteStream, Trailer},
};
use larder_core::{Attributes, Error, ErrorKind, Key, Path, Version};
use larder_multipart::{Part, UploadHandle, UploadState, Uploads};
use larder_xml::XmlWriter;
use s3s::{
    Body, S3Request,
    crypto::{Checksum, Md5},
    dto::CompletedMultipartUpload,
};

use super::{
    CheckedHead,
    completion::Completion,
    copy::{SourceBody, SourceObject, copy_part_reply},
    direct::{attributes_of, empty_reply},
    upload::{self, BodyError},
    upload_listing::{list_parts, list_uploads},
};
use crate::{
    address::Address,
    error::ErrorReply,
    list::xml_reply,
    operation::Operation,
    state::{Reply, S3Call, S3State},
};

/// Minimum size of every part except the last, as in S3.
const PART_LENGTH_MIN: u64 = 5 << 20;
const PARTS_MAX: u32 = 10_000;
/// Handles a multipart upload operation.
pub(super) async fn handle(
    state: &Arc<S3State>,
    head: CheckedHead<'_>,
    record: &MountRecord,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let CheckedHead { caller, call, operation } = head;
    let uploads = state.uploads.as_ref().ok_or_else(|| {
        ErrorReply::not_implemented(
            "Multipart uploads to this store require staging, which is not configured",
        )
    })?;
    if operation == Operation::ListMultipartUploads {
        return list_uploads(uploads, record, call).await;
    }
    let key = Key::new(call.key())?;
    let path = Path::new(record.name.clone(), key);
    if operation == Operation::CreateMultipartUpload {
        return create(uploads, record, &path, call, &attributes_of(&request.headers)).await;
    }
    let id = call.query.get("uploadId").unwrap_or_default();
    let found = uploads.locate(record, id, &path).await.map_err(upload_error)?;
    if operation == Operation::CompleteMultipartUpload {
        let completion = Completion::parse(state, caller, path, request).await?;
        return completion.answer(uploads, found, call.address.clone()).await;
    }
    let UploadState::Open(upload) = found else {
        return Err(no_such_upload("The upload has been completed."));
    };
    match operation {
        Operation::UploadPart => {
            let body_error = BodyError::default();
            let headers = request.headers.clone();
            let sent = upload::take_body(request, &body_error, upload::Md5Check::Local);
            let part = stage_part(&upload, part_number(call)?, sent.length, sent.body).await;
            let etag = part.map_err(|failure| body_error.take().unwrap_or(failure))?;
            let mut reply = empty_reply(StatusCode::OK);
            if let Ok(etag) = HeaderValue::try_from(format!("\"{etag}\"")) {
                reply.headers_mut().insert(header::ETAG, etag);
            }
            reply.headers_mut().extend(verified_checksum(&headers, sent.trailer));
            Ok(reply)
        }
        Operation::UploadPartCopy => {
            let source = SourceObject::find(state, caller, &request.headers).await?;
            let SourceBody { length, body } = source.read(state, caller).await?;
            let etag = stage_part(&upload, part_number(call)?, length, body).await?;
            Ok(copy_part_reply(state, &format!("\"{etag}\"")))
        }
        Operation::ListParts => list_parts(&upload, &call.address, &call.query).await,
        _ => {
            uploads.abort(upload).await.map_err(upload_error)?;
            Ok(empty_reply(StatusCode::NO_CONTENT))
        }
    }
}

pub(super) fn no_such_upload(message: &str) -> ErrorReply {
    ErrorReply::new(StatusCode::NOT_FOUND, "NoSuchUpload", message)
}

/// Maps an error from the node that stages the parts to an S3 error.
pub(super) fn upload_error(error: Error) -> ErrorReply {
    match error.kind() {
        ErrorKind::NotFound => no_such_upload(error.message()),
        _ => log_and_convert(&error),
    }
}

async fn create(
    uploads: &Uploads,
    record: &MountRecord,
    path: &Path,
    call: &S3Call,
    attributes: &Attributes,
) -> Result<Reply, ErrorReply> {
    let id = uploads.begin(path, &record.location_id(), attributes).await;
    let id = id.map_err(|error| log_and_convert(&error))?;
    let mut document = XmlWriter::new("InitiateMultipartUploadResult");
    document.text("Bucket", call.address.bucket());
    document.text("Key", call.address.key());
    document.text("UploadId", &id);
    Ok(xml_reply(document.finish("InitiateMultipartUploadResult")))
}

/// Stages a part and returns its ETag, which is its MD5.
async fn stage_part(
    upload: &UploadHandle,
    number: u32,
    length: u64,
    mut body: ByteStream,
) -> Result<String, ErrorReply> {
    let mut part = upload.part(number).await.map_err(upload_error)?;
    let mut md5 = Md5::new();
    let mut received = 0;
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|error| log_and_convert(&error))?;
        md5.update(&chunk);
        received += chunk.len() as u64;
        part.write(&chunk).await.map_err(upload_error)?;
    }
    if received != length {
        return Err(log_and_convert(&Error::invalid(
            "the part's size does not match its declared length",
        )));
    }
    let etag = hex::encode(md5.finalize());
    part.commit(&etag).await.map_err(upload_error)?;
    Ok(etag)
}

/// Returns the checksum that a part was verified against. Clients copy it from the UploadPart reply
/// into their CompleteMultipartUpload request.
fn verified_checksum(
    headers: &HeaderMap,
    trailer: Option<Trailer>,
) -> Option<(HeaderName, HeaderValue)> {
    let is_supported = |name: &HeaderName| upload::hasher(name.as_str()).is_some();
    let Some(Trailer { name, value }) = trailer else {
        let (name, value) = headers.iter().find(|(name, _)| is_supported(name))?;
        return Some((name.clone(), value.clone()));
    };
    Some((name.parse().ok().filter(is_supported)?, value()?.parse().ok()?))
}

pub(super) fn completed_reply(address: &Address, version: &Version) -> String {
    let mut document = XmlWriter::new("CompleteMultipartUploadResult");
    document.text("Bucket", address.bucket());
    document.text("Key", address.key());
    document.text("ETag", &version.to_etag());
    document.finish("CompleteMultipartUploadResult")
}

/// Returns the parts listed by the client, after checking their order, presence and size.
pub(super) async fn select_parts(
    upload: &UploadHandle,
    requested: CompletedMultipartUpload,
) -> Result<Vec<Part>, ErrorReply> {
    let mut staged = upload.parts().await.map_err(upload_error)?;
    let mut parts = Vec::<Part>::new();
    let requested = requested.parts.unwrap_or_default();
    for part in &requested {
        let number = part.part_number.and_then(|number| u32::try_from(number).ok());
        let etag = part.e_tag.as_ref().map(s3s::dto::ETag::value);
        if parts.last().is_some_and(|last| number.is_none_or(|number| number <= last.number)) {
            let message = "The list of parts was not in ascending order.";
            return Err(ErrorReply::bad_request("InvalidPartOrder", message));
        }
        let at = staged.iter().position(|it| Some(it.number) == number && Some(&*it.tag) == etag);
        parts.push(staged.swap_remove(at.ok_or_else(|| {
            let message = "One or more of the specified parts could not be found.";
            ErrorReply::bad_request("InvalidPart", message)
        })?));
    }
    let but_last = parts.split_last().ok_or_else(super::forward::malformed)?.1;
    if but_last.iter().any(|part| part.length < PART_LENGTH_MIN) {
        let message = "Your proposed upload is smaller than the minimum allowed size";
        return Err(ErrorReply::bad_request("EntityTooSmall", message));
    }
    Ok(parts)
}

fn part_number(call: &S3Call) -> Result<u32, ErrorReply> {
    let text = call.query.get("partNumber").unwrap_or_default();
    let number = text.parse().ok().filter(|number| (1..=PARTS_MAX).contains(number));
    number.ok_or_else(|| {
        let message = "Part number must be an integer between 1 and 10000, inclusive";
        ErrorReply::argument("partNumber", text, message)
    })
}

pub(super) fn log_and_convert(error: &Error) -> ErrorReply {
    tracing::warn!(%error, "multipart upload request failed");
    ErrorReply::from_error(error)
}
