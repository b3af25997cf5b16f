// SPDX-License-Identifier: Apache-2.0
//! Writing to a store without S3's interface: a directory. It keeps bytes and no headers.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use larder_client::{
    Caller, MountRecord,
    write::{Precondition, WriteRequest},
};
use larder_core::{Attributes, Error, ErrorKind, Key, Path, Status, Version};
use s3s::{
    Body, S3Request,
    dto::{CopySource, Delete},
};

use super::{
    CheckedHead,
    forward::{copy_source, parse},
    parts,
    upload::{self, Fault, Judge},
};
use crate::{
    condition::modified,
    face::{Face, Reply},
    list::instant,
    operation::Operation,
    refusal::Refusal,
    xml::Document,
};

/// Conditions on what is copied, and on what is there.
const COPY_CONDITIONS: [&str; 6] = [
    "if-match",
    "if-none-match",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
];

pub(super) async fn answer(
    face: &Face,
    asked: CheckedHead<'_>,
    record: MountRecord,
    request: S3Request<Body>,
) -> Result<Reply, Refusal> {
    let CheckedHead { caller, call, operation } = asked;
    let key = || Key::new(call.address.key()).map_err(|error| Refusal::of(&error));
    let path = || key().map(|key| Path::new(record.name.clone(), key));
    match operation {
        Operation::PutObject => put(face, caller, path()?, request).await,
        Operation::CopyObject => copy(face, caller, &record, path()?, &request.headers).await,
        Operation::DeleteObject => {
            unjudged(&request.headers, &["if-match"])?;
            present(call.query.get("versionId"))?;
            remove(face, caller, path()?).await?;
            Ok(empty(StatusCode::NO_CONTENT))
        }
        Operation::DeleteObjects => remove_all(face, caller, &record, request).await,
        operation if operation.is_of_upload() => parts::answer(face, asked, &record, request).await,
        operation => Err(Refusal::not_implemented(format!(
            "The store of the mount '{}' is a directory, which has no {}",
            record.name,
            operation.name()
        ))),
    }
}

async fn put(
    face: &Face,
    caller: &Caller,
    path: Path,
    request: S3Request<Body>,
) -> Result<Reply, Refusal> {
    let only_if = condition(&request.headers)?;
    let fault = Fault::default();
    let sent = upload::of(request, &fault, Judge::Here);
    let upload::RequestBody { length, body, .. } = sent;
    let request = WriteRequest {
        path,
        length,
        body,
        attributes: Attributes::default(),
        only_if,
        is_bulk: false,
    };
    let status = write(face, caller, request, &fault).await?;
    Ok(tagged(&status))
}

/// Writes a whole file; answers with what was wrong with the body, if that is why it failed.
pub(super) async fn write(
    face: &Face,
    caller: &Caller,
    request: WriteRequest,
    fault: &Fault,
) -> Result<Status, Refusal> {
    let path = request.path.clone();
    face.filesystem.write(caller, request).await.map_err(|error| {
        fault.take().unwrap_or_else(|| match error.kind() {
            ErrorKind::AlreadyExists | ErrorKind::Stale => {
                let message = "At least one of the pre-conditions you specified did not hold";
                Refusal::new(StatusCode::PRECONDITION_FAILED, "PreconditionFailed", message)
            }
            _ => refuse(face, &path, &error),
        })
    })
}

fn refuse(face: &Face, path: &Path, error: &Error) -> Refusal {
    match error.kind() {
        // A file where a directory should be, or the reverse.
        ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
            Refusal::new(StatusCode::CONFLICT, "OperationAborted", error.message())
        }
        _ => face.refuse_object(path, error),
    }
}

/// What the headers say of the object that is there.
pub(super) fn condition(headers: &HeaderMap) -> Result<Option<Precondition>, Refusal> {
    let told = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    match (told(header::IF_NONE_MATCH), told(header::IF_MATCH)) {
        (None, None) => Ok(None),
        (Some("*"), None) => Ok(Some(Precondition::Absent)),
        (None, Some(etag)) => Ok(Some(Precondition::Is(Version::from_etag(etag)))),
        _ => Err(Refusal::not_implemented("If-None-Match of a write can only be *")),
    }
}

/// Refuses conditions that nobody would judge.
fn unjudged(headers: &HeaderMap, names: &[&str]) -> Result<(), Refusal> {
    match names.iter().find(|name| headers.contains_key(**name)) {
        Some(name) => {
            Err(Refusal::not_implemented(format!("Larder can't judge {name} here; leave it out")))
        }
        None => Ok(()),
    }
}

/// Refuses a version that is asked for by its number: the present one would be taken.
fn present(version: Option<&str>) -> Result<(), Refusal> {
    match version.filter(|version| !version.is_empty() && *version != "null") {
        Some(_) => Err(Refusal::not_implemented("Only the store itself has former versions")),
        None => Ok(()),
    }
}

/// The file that a copy is made of.
pub(super) fn source_path(face: &Face, headers: &HeaderMap) -> Result<Path, Refusal> {
    let CopySource::Bucket { bucket, key, version_id } = copy_source(headers)? else {
        return Err(Refusal::not_implemented("An access point is no mount"));
    };
    present(version_id.as_deref())?;
    let key = Key::new(&key).map_err(|error| Refusal::of(&error))?;
    Ok(Path::new(face.mount_of(&bucket)?, key))
}

async fn copy(
    face: &Face,
    caller: &Caller,
    record: &MountRecord,
    to: Path,
    headers: &HeaderMap,
) -> Result<Reply, Refusal> {
    unjudged(headers, &COPY_CONDITIONS)?;
    let told = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let replaces = ["x-amz-metadata-directive", "x-amz-tagging-directive"];
    // A directory keeps neither.
    if record.is_at_s3() && replaces.iter().any(|it| told(*it) == Some("REPLACE")) {
        let message = "A copy from another store keeps the metadata of its source; change it later";
        return Err(Refusal::not_implemented(message));
    }
    let from = source_path(face, headers)?;
    let copied = face.filesystem.copy_to(caller, from.clone(), to).await;
    let status = copied.map_err(|error| refuse(face, &from, &error))?;
    let mut document = Document::new("CopyObjectResult");
    document.text("ETag", &status.version.to_etag());
    document.text("LastModified", &instant(modified(&status)));
    Ok(xml(document.finish("CopyObjectResult")))
}

async fn remove(face: &Face, caller: &Caller, path: Path) -> Result<(), Refusal> {
    let removed = face.filesystem.remove(caller, path.clone()).await;
    removed.map_err(|error| refuse(face, &path, &error))
}

async fn remove_all(
    face: &Face,
    caller: &Caller,
    record: &MountRecord,
    request: S3Request<Body>,
) -> Result<Reply, Refusal> {
    let sent = upload::document(request.input).await?;
    upload::check_document(&sent, &request.headers)?;
    let Delete { objects, quiet } = parse(&sent)?;
    let mut document = Document::new("DeleteResult");
    for object in objects {
        let removed = match Key::new(&object.key) {
            Ok(_) if present(object.version_id.as_deref()).is_err() => {
                present(object.version_id.as_deref())
            }
            Ok(key) => remove(face, caller, Path::new(record.name.clone(), key)).await,
            Err(error) => Err(Refusal::of(&error)),
        };
        match removed {
            Ok(()) if quiet == Some(true) => {}
            Ok(()) => {
                document.open("Deleted");
                document.text("Key", &object.key);
                document.close("Deleted");
            }
            Err(refusal) => {
                document.open("Error");
                document.text("Key", &object.key);
                document.text("Code", &refusal.code);
                document.text("Message", &refusal.message);
                document.close("Error");
            }
        }
    }
    Ok(xml(document.finish("DeleteResult")))
}

pub(super) fn empty(status: StatusCode) -> Reply {
    let mut reply = Reply::new(Body::empty());
    *reply.status_mut() = status;
    reply
}

pub(super) fn tagged(status: &Status) -> Reply {
    let mut reply = empty(StatusCode::OK);
    if let Ok(etag) = HeaderValue::try_from(status.version.to_etag()) {
        reply.headers_mut().insert(header::ETAG, etag);
    }
    reply
}

pub(super) fn xml(document: String) -> Reply {
    let mut reply = Reply::new(Body::from(document));
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    reply
}
