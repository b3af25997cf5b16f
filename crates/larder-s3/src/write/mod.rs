// SPDX-License-Identifier: Apache-2.0
//! Write requests, and the reads that the cache does not serve (tags, ACLs, multipart uploads).
//!
//! - If the mount's store is S3-compatible, `forward` passes the request on, so the store itself
//!   evaluates each precondition, limit and checksum. `mapping` translates the client's bucket and
//!   key names, and `reply`, `view` and `upload_origin` filter the response.
//! - For other stores, `direct` handles the request. `multipart` emulates multipart uploads, with
//!   `completion`, `integrity` and `upload_listing`.
//! - `forward_copy` and `copy` copy, and `atomic` rejects creates that must be atomic and can't be.
//! - `conditional` lets one of two conditional writes win where the store would not.
//! - `upload` reads request bodies, and `form` reads browser form uploads.

mod atomic;
mod completion;
mod conditional;
mod copy;
mod delete_objects;
mod direct;
mod form;
mod form_fields;
mod forward;
mod forward_copy;
mod integrity;
mod mapping;
mod multipart;
mod reply;
mod upload;
mod upload_listing;
mod upload_origin;
mod view;

pub(crate) use form::FormUploads;
pub(crate) use form_fields::canonicalize_form;
pub(crate) use forward::forward_read;
pub(crate) use reply::FromStore;
pub(crate) use upload::map_body_error;

use std::sync::Arc;

use http::{StatusCode, header};
use larder_client::{Grant, MountRecord, rights::RequestTags};
use s3s::{Body, S3Request, dto::Tagging};

use crate::{
    allow_list, authorization, client, directories,
    error::ErrorReply,
    operation::Operation,
    source::COPY_SOURCE,
    state::{Reply, S3Call, S3State},
    target::Target,
};

/// Headers that give the length of a request body.
const LENGTHS: [&str; 2] = ["content-length", "x-amz-decoded-content-length"];

/// An authorized request, without its body.
#[derive(Clone, Copy)]
struct CheckedHead<'a> {
    caller: &'a Grant,
    call: &'a S3Call,
    operation: Operation,
}

/// Authorizes and handles a request whose signature has been verified.
pub(crate) async fn handle(
    state: &Arc<S3State>,
    call: &Arc<S3Call>,
    operation: Operation,
    mut request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let mut caller = client::authenticated_caller(state, call, &request)?;
    if operation == Operation::PutObjectTagging && state.filesystem.identity(&caller).is_some() {
        caller.headers = caller.headers.with_tags(Box::pin(tags_in_body(&mut request)).await?);
    }
    let caller = &authorization::admit(state, caller, call, &request.headers).await?;
    // The caller may use the bucket but not create it, so report success without forwarding.
    if operation == Operation::CreateBucket && caller.is_lookup_only() {
        return Ok(direct::empty_reply(StatusCode::OK));
    }
    if operation.is_write() {
        check_browser_write(&request)?;
    }
    // Reject a copy source in the query. An S3 store would receive it without name mapping, and a
    // directory store would ignore it and write an empty file.
    if call.query.iter().any(|(name, _)| name.eq_ignore_ascii_case(COPY_SOURCE.as_str())) {
        let message = "Send x-amz-copy-source as a signed header, not as a parameter";
        return Err(ErrorReply::not_implemented(message));
    }
    allow_list::prepare(operation, &call.query, &mut request.headers)?;
    let head = CheckedHead { caller, call, operation };
    let bucket = call.address.bucket();
    match operation {
        Operation::CreateBucket | Operation::DeleteBucket if state.is_directory_bucket(bucket) => {
            return Box::pin(state.change_directory_bucket(caller, operation, bucket)).await;
        }
        Operation::CreateBucket | Operation::DeleteBucket => {
            return forward::bucket(state, head, request).await;
        }
        Operation::DeleteObjects if call.target.get().is_some() => {
            return Box::pin(delete_objects::in_each_mount(state, head, request)).await;
        }
        Operation::ListObjectVersions | Operation::ListMultipartUploads => {
            check_in_one_mount(state, call)?;
        }
        _ if call.is_for_mount_point() => {
            let length = LENGTHS.iter().rev().find_map(|name| request.headers.get(*name));
            return directories::mount_point(operation, length.is_none_or(|it| it != "0"));
        }
        _ => {}
    }
    let record = target_mount(state, call, operation)?;
    if matches!(operation, Operation::Resource(_))
        && operation.is_write()
        && call.address.key().is_empty()
    {
        check_may_change_setting(&record, call, &request)?;
    }
    let has_length = LENGTHS.iter().any(|name| request.headers.contains_key(*name));
    if matches!(operation, Operation::PutObject | Operation::UploadPart) && !has_length {
        let message = "You must provide the Content-Length HTTP header.";
        return Err(ErrorReply::new(StatusCode::LENGTH_REQUIRED, "MissingContentLength", message));
    }
    if operation == Operation::DeleteObjects && state.filesystem.identity(caller).is_some() {
        return delete_objects::handle(state, head, record, request).await;
    }
    let claim = conditional::claim(state, operation, &record, call.key(), &request.headers);
    let Some(claim) = Box::pin(claim).await? else {
        return forward::handle(state, head, record, request).await;
    };
    let state = Arc::clone(state);
    let call = Arc::clone(call);
    let caller = caller.clone();
    let write = Box::pin(async move {
        let head = CheckedHead { caller: &caller, call: &call, operation };
        forward::handle(&state, head, record, request).await
    });
    conditional::run_claimed(claim, write).await
}

/// Returns the tags that PutObjectTagging sets, and leaves the body in place.
async fn tags_in_body(request: &mut S3Request<Body>) -> Result<RequestTags, ErrorReply> {
    let document = upload::read_document(std::mem::take(&mut request.input)).await?;
    request.input = document.clone().into();
    // Parsers differ in how they join text around comments, CDATA and processing instructions.
    let is_plain = !document.windows(2).skip(1).any(|it| matches!(it, b"<!" | b"<?"));
    let Some(tagging) = forward::parse::<Tagging>(&document).ok().filter(|_| is_plain) else {
        return Ok(RequestTags::Ambiguous);
    };
    let tags = tagging.tag_set.into_iter();
    let tags = tags.map(|it| (it.key.unwrap_or_default(), it.value.unwrap_or_default()));
    Ok(RequestTags::Known(tags.collect()))
}

/// Restricts changes to bucket settings, which can make the entire bucket public or expire all of
/// its objects.
fn check_may_change_setting<T>(
    record: &MountRecord,
    call: &S3Call,
    request: &S3Request<T>,
) -> Result<(), ErrorReply> {
    if record.name.is_root() {
        let bucket = call.address.bucket();
        let message = format!("The bucket '{bucket}' is a directory; change settings at the store");
        return Err(ErrorReply::denied(message));
    }
    if request.credentials.is_none() {
        return Err(ErrorReply::denied("A request that changes a bucket setting must be signed"));
    }
    if record.bucket.as_ref().is_some_and(|bucket| !bucket.prefix.is_empty()) {
        return Err(ErrorReply::denied(format!(
            "The mount '{}' covers only a prefix of its bucket; mount the entire bucket to \
             change its settings",
            record.name
        )));
    }
    Ok(())
}

/// Rejects a listing that only a store can give, if it spans several mounts.
fn check_in_one_mount(state: &S3State, call: &S3Call) -> Result<(), ErrorReply> {
    let Some(Target { mount, keys, .. }) = call.target.get() else { return Ok(()) };
    let prefix = mount.join(&keys.to_mount(call.query.get("prefix").unwrap_or_default()));
    match state.filesystem.mount_points().below(&prefix).first() {
        Some(inner) => Err(ErrorReply::not_implemented(format!(
            "This listing can't span mounts, and {} is one; send a prefix within one mount",
            inner.directory()
        ))),
        None => Ok(()),
    }
}

/// Rejects unsigned writes from browsers. Browsers send simple cross-origin requests without a
/// preflight, so with anonymous access any web page could otherwise write.
fn check_browser_write<T>(request: &S3Request<T>) -> Result<(), ErrorReply> {
    if request.credentials.is_none() && request.headers.contains_key(header::ORIGIN) {
        let message = "Write requests from a browser must be signed";
        return Err(ErrorReply::denied(message));
    }
    Ok(())
}

/// Returns the record of the request's mount.
///
/// Fails for a write to a read-only mount.
pub(crate) fn target_mount(
    state: &S3State,
    call: &S3Call,
    operation: Operation,
) -> Result<MountRecord, ErrorReply> {
    let mount = state.mount_of(call.mount())?;
    let record = state.filesystem.mount(&mount)?;
    if operation.is_write() {
        record.check_writable().map_err(|error| ErrorReply::denied(error.to_string()))?;
    }
    Ok(record)
}
