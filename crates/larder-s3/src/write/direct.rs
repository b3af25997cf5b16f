// SPDX-License-Identifier: Apache-2.0
//! Implements write operations for stores without an S3 API, such as a directory.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use larder_client::{
    Grant, MountRecord,
    message::StatRequest,
    write::{Precondition, WriteRequest},
};
use larder_core::{Attributes, Error, ErrorKind, FileStatus, Key, Path, StoreKind, Version};
use larder_xml::XmlWriter;
use s3s::{Body, S3Request, dto::Delete};

use super::{
    CheckedHead, copy,
    forward::parse_delete,
    multipart,
    upload::{self, BodyError, Md5Check},
};
use crate::{
    allow_list,
    error::ErrorReply,
    list::xml_reply,
    operation::Operation,
    redact::redact,
    state::{Reply, S3State},
};

/// The user metadata key in which rclone looks for an object's MD5 when the ETag is not an MD5
/// digest.
const MD5: &str = "md5chksum";
/// Prefixes of headers and parameters that only an S3 store can honour. Ignoring them could
/// overwrite or delete a file that should be kept, or leave a file unlocked or unencrypted.
const S3_ONLY_PREFIXES: [&str; 5] = [
    "append",
    "x-amz-if-match-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
    "x-amz-write-offset-bytes",
];

pub(super) async fn handle(
    state: &Arc<S3State>,
    head: CheckedHead<'_>,
    record: MountRecord,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let CheckedHead { caller, call, operation } = head;
    let key = || Key::new(call.key()).map_err(|error| ErrorReply::from_error(&error));
    let path = || key().map(|key| Path::new(record.name.clone(), key));
    let headers = request.headers.iter().map(|(name, value)| (name.to_string(), value.as_bytes()));
    let query =
        call.query.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.as_bytes()));
    let unsupported = headers.chain(query).find(|(name, value)| !honours(&record, name, value));
    if let Some((name, _)) = unsupported {
        let mount = &record.name;
        let message = format!(
            "The store of mount '{mount}' does not support {name}; remove it from the request"
        );
        return Err(ErrorReply::not_implemented(message));
    }
    match operation {
        Operation::PutObject => put(state, caller, path()?, request).await,
        Operation::CopyObject => copy::object(state, caller, path()?, &request.headers).await,
        // Return an empty tag set instead of an error, because clients request the tags before they
        // copy a large object.
        Operation::GetObjectTagging => {
            let path = path()?;
            let found = state.filesystem.stat(caller, StatRequest::new(path.clone())).await;
            found.map_err(|error| state.object_error(&path, &error))?;
            let mut document = XmlWriter::new("Tagging");
            document.text("TagSet", "");
            Ok(xml_reply(document.finish("Tagging")))
        }
        Operation::DeleteObject => {
            reject_conditions(&request.headers, &["if-match"])?;
            reject_version_id(call.query.get("versionId"))?;
            remove(state, caller, path()?).await?;
            Ok(empty_reply(StatusCode::NO_CONTENT))
        }
        Operation::DeleteObjects => remove_all(state, caller, &record, request).await,
        operation if operation.is_multipart() => {
            multipart::handle(state, head, &record, request).await
        }
        operation => Err(ErrorReply::not_implemented(format!(
            "The store of mount '{}' is not S3-compatible and does not support {}",
            record.name,
            operation.name()
        ))),
    }
}

/// Returns whether the store of `record` does what a header or parameter asks for.
fn honours(record: &MountRecord, name: &str, value: &[u8]) -> bool {
    match name {
        // Google and Azure encrypt every object with a key of their own.
        "x-amz-server-side-encryption" => value == b"AES256" && record.kind == StoreKind::Objects,
        "x-amz-server-side-encryption-bucket-key-enabled" => value == b"false",
        "x-amz-storage-class" => matches!(value, b"" | b"STANDARD"),
        "x-amz-tagging" => value.is_empty(),
        _ => !S3_ONLY_PREFIXES.iter().any(|start| name.starts_with(start)),
    }
}

async fn put(
    state: &S3State,
    caller: &Grant,
    path: Path,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let only_if = condition(&request.headers)?;
    let mut attributes = attributes_of(&request.headers);
    if let Some(checksum) =
        request.headers.get("content-md5").and_then(|checksum| checksum.to_str().ok())
    {
        attributes.user.retain(|(name, _)| name != MD5);
        attributes.user.push((MD5.to_owned(), checksum.to_owned()));
    }
    let body_error = BodyError::default();
    let sent = upload::take_body(request, &body_error, Md5Check::Local);
    let upload::RequestBody { length, body, .. } = sent;
    let request = WriteRequest { path, length, body, attributes, only_if, is_bulk: false };
    let status = write(state, caller, request, &body_error).await?;
    Ok(etag_reply(&status))
}

/// Writes a complete file. If the write fails because of a bad request body, returns the body's
/// error instead of the store's.
pub(super) async fn write(
    state: &S3State,
    caller: &Grant,
    request: WriteRequest,
    body_error: &BodyError,
) -> Result<FileStatus, ErrorReply> {
    let path = request.path.clone();
    let written = state.filesystem.write(caller, request).await;
    written.map_err(|error| body_error.take().unwrap_or_else(|| write_error(state, &path, &error)))
}

pub(super) fn write_error(state: &S3State, path: &Path, error: &Error) -> ErrorReply {
    match error.kind() {
        ErrorKind::AlreadyExists | ErrorKind::Stale => ErrorReply::precondition_failed(),
        // Report a conflict if the path needs a directory where a file exists, or the reverse.
        ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
            ErrorReply::new(StatusCode::CONFLICT, "OperationAborted", error.message())
        }
        _ => state.object_error(path, error),
    }
}

/// Parses the precondition of a write from `If-Match` and `If-None-Match`.
pub(super) fn condition(headers: &HeaderMap) -> Result<Option<Precondition>, ErrorReply> {
    let header_text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    match (header_text(header::IF_NONE_MATCH), header_text(header::IF_MATCH)) {
        (None, None) => Ok(None),
        (Some("*"), None) => Ok(Some(Precondition::Absent)),
        (None, Some(etag)) => Ok(Some(Precondition::Matches(Version::from_etag(etag)))),
        _ => {
            Err(ErrorReply::not_implemented("A write supports either If-Match or If-None-Match: *"))
        }
    }
}

/// Rejects precondition headers that cannot be evaluated for this store.
fn reject_conditions(headers: &HeaderMap, names: &[&str]) -> Result<(), ErrorReply> {
    match names.iter().find(|name| headers.contains_key(**name)) {
        Some(name) => Err(ErrorReply::not_implemented(format!(
            "{name} is not supported for this store; remove it from the request"
        ))),
        None => Ok(()),
    }
}

/// Rejects an explicit version id. This store has no versions, so the request would affect the
/// current file instead.
fn reject_version_id(version: Option<&str>) -> Result<(), ErrorReply> {
    match version.filter(|version| !version.is_empty() && *version != "null") {
        Some(_) => Err(ErrorReply::not_implemented("Version ids are not supported for this store")),
        None => Ok(()),
    }
}

/// Extracts the object attributes from request headers. Drops `mode`, because clients must not set
/// the permissions of local files.
pub(super) fn attributes_of(headers: &HeaderMap) -> Attributes {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let headers = allow_list::request_headers(Operation::PutObject, headers);
    let mut attributes = Attributes::default();
    for (name, value) in attributes.headers_mut() {
        *value = headers.get(name).map(text);
    }
    let user = headers.iter().filter_map(|(name, value)| {
        Some((name.as_str().strip_prefix("x-amz-meta-")?.to_owned(), text(value)))
    });
    Attributes { user: user.filter(|(name, _)| name != "mode").collect(), ..attributes }
}

async fn remove(state: &S3State, caller: &Grant, path: Path) -> Result<(), ErrorReply> {
    let removed = state.filesystem.remove(caller, path.clone()).await;
    removed.map_err(|error| write_error(state, &path, &error))
}

async fn remove_all(
    state: &S3State,
    caller: &Grant,
    record: &MountRecord,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let sent = upload::read_document(request.input).await?;
    let Delete { objects, quiet } = parse_delete(&sent, &request.headers)?;
    let mut document = XmlWriter::new("DeleteResult");
    for object in objects {
        let has_condition =
            object.e_tag.is_some() || object.size.is_some() || object.last_modified_time.is_some();
        let removed = match Key::new(&object.key) {
            Ok(_) if has_condition => Err(ErrorReply::not_implemented(
                "Conditional deletes are not supported for this store; remove the condition",
            )),
            Ok(_) if reject_version_id(object.version_id.as_deref()).is_err() => {
                reject_version_id(object.version_id.as_deref())
            }
            Ok(key) => remove(state, caller, Path::new(record.name.clone(), key)).await,
            Err(error) => Err(ErrorReply::from_error(&error)),
        };
        match removed {
            Ok(()) if quiet == Some(true) => {}
            Ok(()) => {
                document.open("Deleted");
                document.text("Key", &object.key);
                document.close("Deleted");
            }
            Err(failure) => {
                document.open("Error");
                document.text("Key", &object.key);
                document.text("Code", &failure.code);
                document.text("Message", &redact(record, &failure.message));
                document.close("Error");
            }
        }
    }
    Ok(xml_reply(document.finish("DeleteResult")))
}

pub(super) fn empty_reply(status: StatusCode) -> Reply {
    let mut reply = Reply::new(Body::empty());
    *reply.status_mut() = status;
    reply
}

pub(super) fn etag_reply(status: &FileStatus) -> Reply {
    let mut reply = empty_reply(StatusCode::OK);
    if let Ok(etag) = HeaderValue::from_bytes(status.version.to_etag().as_bytes()) {
        reply.headers_mut().insert(header::ETAG, etag);
    }
    reply
}
