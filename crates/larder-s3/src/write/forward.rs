// SPDX-License-Identifier: Apache-2.0
//! Forwards requests to an S3-compatible store and relays its replies.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, Method, header};
use larder_client::{
    MountRecord, Principal,
    write::{ByteStream, Effect, ForwardRequest, Trailer},
};
use larder_core::{Error, ErrorKind, Key, MountName, path::KEY_LENGTH_MAX};
use s3s::{
    Body, S3Request,
    dto::{CompletedMultipartUpload, Delete},
    xml::{Deserialize, Deserializer},
};

use super::{
    CheckedHead, atomic, direct, forward_copy,
    mapping::NameMapping,
    reply,
    upload::{self, BodyError, Md5Check},
    upload_origin::ListedBucket,
    view::ClientView,
};
use crate::{
    allow_list,
    error::ErrorReply,
    headers::HeaderSink,
    operation::Operation,
    source::COPY_SOURCE,
    state::{CheckedRequest, Reply, S3Call, S3State},
    target::KeyMapping,
};

/// Parameters whose value is a key or a key prefix.
const KEY_PARAMETERS: [&str; 2] = ["prefix", "key-marker"];
/// Maximum number of keys in a DeleteObjects request.
const DELETE_KEYS_MAX: usize = 1_000;
/// Minimum length of an S3 bucket name. Mount names may be shorter.
const BUCKET_LENGTH_MIN: usize = 3;

/// Forwards a request to the store, or handles it directly if the store is not S3-compatible.
pub(super) async fn handle(
    state: &Arc<S3State>,
    head: CheckedHead<'_>,
    record: MountRecord,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let CheckedHead { call, operation, .. } = head;
    let Some(mapping) = NameMapping::for_mount(&record, base_url(state, &request.headers)) else {
        return direct::handle(state, head, record, request).await;
    };
    let key = call.key();
    if key.len() > KEY_LENGTH_MAX {
        let message = format!("The key is longer than {KEY_LENGTH_MAX} bytes");
        return Err(ErrorReply::bad_request("KeyTooLongError", message));
    }
    let body_error = BodyError::default();
    let mut headers = allow_list::request_headers(operation, &request.headers);
    Box::pin(atomic::check_supported(state, head, &record, &request.headers)).await?;
    if headers.contains_key(&COPY_SOURCE) {
        return Box::pin(forward_copy::handle(state, head, mapping, headers)).await;
    }
    let sent = match operation {
        Operation::DeleteObjects => {
            let document = upload::read_document(request.input).await?;
            ForwardBody::for_delete(&document, &mapping, &mut headers)?
        }
        _ => ForwardBody::from_request(call, operation, request, &body_error).await?,
    };
    let reply = send(state, head, mapping, headers, sent).await;
    reply.map_err(|error| body_error.take().unwrap_or(error))
}

/// Forwards a bodiless read that this front end normally serves itself.
pub(crate) async fn forward_read(
    state: &S3State,
    operation: Operation,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let CheckedRequest { call, headers, caller, signed } = checked;
    let caller = &crate::authorization::authorize(state, caller, call, headers).await?;
    // Reject `response-*` overrides from anonymous clients here. The store would allow them,
    // because the forwarded request is signed.
    crate::headers::apply_overrides(&call.query, *signed, &mut HeaderMap::new())?;
    let mapping = NameMapping::for_mount(
        &super::target_mount(state, call, operation)?,
        base_url(state, headers),
    );
    let mapping = mapping.ok_or_else(|| {
        ErrorReply::not_implemented("This request requires an S3-compatible store")
    })?;
    let sent = ForwardBody::buffered(Bytes::new(), effect(call, operation)?);
    let mut headers = (*headers).clone();
    allow_list::prepare(operation, &call.query, &mut headers)?;
    let headers = allow_list::request_headers(operation, &headers);
    send(state, CheckedHead { caller, call, operation }, mapping, headers, sent).await
}

pub(super) async fn send(
    state: &S3State,
    head: CheckedHead<'_>,
    mapping: NameMapping,
    headers: HeaderMap,
    sent: ForwardBody,
) -> Result<Reply, ErrorReply> {
    let CheckedHead { caller, call, operation } = head;
    let ForwardBody { length, body, trailer, effect } = sent;
    let key = call.key();
    let query = parameters(operation, call, &mapping);
    let bucket = ListedBucket { state, caller, mount: state.mount_of(&mapping.mount)? };
    let may_list_other_buckets = operation == Operation::ListMultipartUploads
        && mapping.endpoint.is_some()
        && !query.iter().any(|(name, value)| name == "prefix" && !value.is_empty());
    let forward = ForwardRequest {
        mount: bucket.mount.clone(),
        name: (!key.is_empty()).then(|| mapping.to_store(key)),
        method: operation.method(),
        query,
        headers,
        length,
        body,
        trailer,
        effect,
        signer: None,
    };
    let view = view(state, head, mapping.base);
    view.check_is_visible()?;
    let reply = match state.filesystem.writer().forward(caller, forward).await {
        Ok(reply) if may_list_other_buckets => Box::pin(bucket.retain_own(reply)).await,
        reply => reply,
    };
    reply::relay(reply.map_err(|error| store_error(&error, call))?, view).await
}

fn view(
    state: &S3State,
    CheckedHead { caller, call, operation }: CheckedHead<'_>,
    base: String,
) -> ClientView {
    let record = MountName::new(call.mount()).and_then(|it| state.filesystem.mount(&it)).ok();
    let KeyMapping { in_bucket, in_mount } = call.keys();
    let stored = record.as_ref().and_then(|it| it.bucket.as_ref()).map_or("", |it| &it.prefix);
    let parameter = |name| {
        let value = call.query.get(name).filter(|_| allow_list::stays_in_query(operation, name));
        value.unwrap_or_default().to_owned()
    };
    ClientView {
        mount: call.address.bucket().to_owned(),
        prefix: [stored, &in_mount].concat(),
        record,
        operation,
        key: call.address.key().to_owned(),
        listed: parameter("prefix").strip_prefix(&in_bucket).unwrap_or_default().to_owned(),
        directory: in_bucket,
        delimiter: parameter("delimiter"),
        base,
        names_annotation: call.query.has("annotationName"),
        is_restricted: !matches!(caller.principal, Principal::Key(_)),
    }
}

/// Returns the base URL that the client used to reach this front end.
pub(super) fn base_url(state: &S3State, headers: &HeaderMap) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let scheme = if state.is_encrypted { "https" } else { "http" };
    format!("{scheme}://{}", host.unwrap_or("localhost"))
}

/// Forwards CreateBucket or DeleteBucket to the store.
pub(super) async fn bucket(
    state: &S3State,
    CheckedHead { caller, call, operation }: CheckedHead<'_>,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let bucket = call.address.bucket();
    let mount = MountName::new(bucket).map_err(|_| ErrorReply::invalid_bucket_name(bucket))?;
    let headers = allow_list::request_headers(operation, &request.headers);
    let document = upload::read_document(request.input).await?;
    let ForwardBody { length, body, trailer, effect } =
        ForwardBody::buffered(document, Effect::None);
    let forward = ForwardRequest {
        mount,
        name: None,
        method: operation.method(),
        query: Vec::new(),
        headers,
        length,
        body,
        trailer,
        effect,
        signer: None,
    };
    let exists = operation == Operation::CreateBucket && state.mount_of(bucket).is_ok();
    match state.filesystem.writer().change_bucket(caller, forward).await {
        Ok(reply) => {
            let view = view(state, CheckedHead { caller, call, operation }, String::new());
            let mut reply = reply::relay(reply, view).await?;
            if operation == Operation::CreateBucket && reply.status().is_success() {
                reply.headers_mut().put(header::LOCATION, &format!("/{bucket}"));
            }
            Ok(reply)
        }
        // If the mount exists but its store cannot create the bucket, report success, as for
        // re-creating a bucket that one already owns.
        Err(error)
            if exists && matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Denied) =>
        {
            Ok(direct::empty_reply(http::StatusCode::OK))
        }
        Err(_) if bucket.len() < BUCKET_LENGTH_MIN => Err(ErrorReply::invalid_bucket_name(bucket)),
        Err(error) => Err(store_error(&error, call)),
    }
}

fn store_error(error: &Error, call: &S3Call) -> ErrorReply {
    if !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) {
        let bucket = call.address.bucket();
        let key = call.address.key();
        tracing::warn!(bucket, key, %error, "s3 request failed at the store");
    }
    ErrorReply::from_error(error)
}

/// The body of a forwarded request, and the request's effect on the cache.
pub(super) struct ForwardBody {
    pub(super) length: u64,
    pub(super) body: ByteStream,
    pub(super) trailer: Option<Trailer>,
    pub(super) effect: Effect,
}

impl ForwardBody {
    async fn from_request(
        call: &S3Call,
        operation: Operation,
        request: S3Request<Body>,
        body_error: &BodyError,
    ) -> Result<Self, ErrorReply> {
        if operation == Operation::CompleteMultipartUpload {
            let document = upload::read_document(request.input).await?;
            let sent: CompletedMultipartUpload = parse(&document)?;
            let parts = sent.parts.unwrap_or_default().into_iter().map(|part| {
                let etag = part.e_tag.map(|etag| etag.value().to_owned());
                let number = part.part_number.and_then(|number| u32::try_from(number).ok());
                (number.unwrap_or(0), etag.unwrap_or_default())
            });
            let parts: Vec<(u32, String)> = parts.collect();
            let etag = upload::multipart_etag(parts.iter().map(|(_, etag)| etag.as_str()));
            let effect = Effect::Complete { key: key(call)?, upload: upload_id(call), parts, etag };
            return Ok(Self::buffered(document, effect));
        }
        let effect = effect(call, operation)?;
        if operation == Operation::RestoreObject {
            return Ok(Self::buffered(
                restore_in_place(upload::read_document(request.input).await?)?,
                effect,
            ));
        }
        let upload::RequestBody { length, body, trailer } =
            upload::take_body(request, body_error, Md5Check::Store);
        Ok(Self { length, body, trailer, effect })
    }

    /// Builds a DeleteObjects body: adds the mount's prefix to each key and recomputes the
    /// checksum.
    fn for_delete(
        document: &Bytes,
        mapping: &NameMapping,
        headers: &mut HeaderMap,
    ) -> Result<Self, ErrorReply> {
        let sent = parse_delete(document, headers)?;
        let keys = sent.objects.iter().filter_map(|object| Key::new(&object.key).ok());
        let effect = Effect::Change(keys.collect());
        if sent.objects.iter().any(|object| object.key.is_empty()) {
            return Err(malformed());
        }
        let document = Bytes::from(mapping.delete_document(&sent));
        upload::set_content_md5(&document, headers);
        Ok(Self::buffered(document, effect))
    }

    pub(super) fn buffered(document: Bytes, effect: Effect) -> Self {
        let length = document.len() as u64;
        let body = stream::once(async move { Ok(document) }).boxed();
        Self { length, body, trailer: None, effect }
    }
}

/// Rejects a RestoreObject body with an `OutputLocation`, which would let the store write to any
/// bucket.
fn restore_in_place(document: Bytes) -> Result<Bytes, ErrorReply> {
    // Require UTF-8 without a DOCTYPE: another encoding or an entity declaration could disguise the
    // `OutputLocation` element.
    let text =
        str::from_utf8(&document).ok().filter(|it| !it.contains('\0') && !it.contains("<!D"));
    if text.ok_or_else(malformed)?.contains("OutputLocation") {
        return Err(allow_list::unsupported(Operation::RestoreObject, "OutputLocation"));
    }
    Ok(document)
}

/// Returns a request's effect on the cache, as far as its head determines it.
pub(super) fn effect(call: &S3Call, operation: Operation) -> Result<Effect, ErrorReply> {
    Ok(match operation {
        Operation::PutObject => Effect::Write(key(call)?),
        Operation::UploadPart => part_effect(call)?,
        Operation::AbortMultipartUpload => Effect::Abort { upload: upload_id(call) },
        Operation::CopyObject | Operation::DeleteObject => Effect::Change(vec![key(call)?]),
        _ if operation.returns_content() => Effect::Read(key(call)?),
        _ if !operation.is_write() => Effect::None,
        _ if operation.is_multipart() => Effect::Change(Vec::new()),
        _ => Effect::Attributes(key(call)?),
    })
}

pub(super) fn part_effect(call: &S3Call) -> Result<Effect, ErrorReply> {
    Ok(Effect::Part { key: key(call)?, upload: upload_id(call), number: part_number(call) })
}

pub(super) fn part_number(call: &S3Call) -> u32 {
    call.query.get("partNumber").and_then(|number| number.parse().ok()).unwrap_or(0)
}

pub(super) fn key(call: &S3Call) -> Result<Key, ErrorReply> {
    Key::new(call.key()).map_err(|error| ErrorReply::from_error(&error))
}

pub(super) fn upload_id(call: &S3Call) -> String {
    call.query.get("uploadId").unwrap_or_default().to_owned()
}

/// Parses and validates the body of DeleteObjects.
pub(super) fn parse_delete(document: &[u8], headers: &HeaderMap) -> Result<Delete, ErrorReply> {
    let sent: Delete = parse(document)?;
    upload::check_document(document, headers)?;
    if sent.objects.len() > DELETE_KEYS_MAX { Err(malformed()) } else { Ok(sent) }
}

pub(super) fn parse<T: for<'xml> Deserialize<'xml>>(document: &[u8]) -> Result<T, ErrorReply> {
    let mut reader = Deserializer::new(document);
    T::deserialize(&mut reader).map_err(|_| malformed())
}

pub(super) fn malformed() -> ErrorReply {
    let message = "The XML you provided was not well-formed or did not validate against our \
                   published schema";
    ErrorReply::bad_request("MalformedXML", message)
}

/// Returns the query parameters to forward, with keys mapped to the store's names.
fn parameters(operation: Operation, call: &S3Call, mapping: &NameMapping) -> Vec<(String, String)> {
    let keys = call.keys();
    let to_store = |key: &str| mapping.to_store(&keys.to_mount(key));
    let forwarded =
        call.query.iter().filter(|(name, _)| allow_list::stays_in_query(operation, name));
    let forwarded = forwarded.map(|(name, value)| {
        let is_key = KEY_PARAMETERS.contains(&name.as_str());
        (name.clone(), if is_key { to_store(value) } else { value.clone() })
    });
    let mut forwarded: Vec<(String, String)> = forwarded.collect();
    let is_listing = forwarded.iter().any(|(name, _)| name == "uploads" || name == "versions");
    if is_listing && !to_store("").is_empty() && !forwarded.iter().any(|(name, _)| name == "prefix")
    {
        forwarded.push(("prefix".to_owned(), to_store("")));
    }
    forwarded
}

impl Operation {
    /// Returns the HTTP method for forwarding this operation.
    fn method(self) -> Method {
        match self {
            Self::PutObject
            | Self::CopyObject
            | Self::UploadPart
            | Self::UploadPartCopy
            | Self::PutObjectTagging
            | Self::PutObjectAcl
            | Self::CreateBucket => Method::PUT,
            Self::HeadObject => Method::HEAD,
            Self::Resource(it) => it.method.parse().unwrap_or_default(),
            Self::RestoreObject
            | Self::SelectObjectContent
            | Self::DeleteObjects
            | Self::CreateMultipartUpload
            | Self::CompleteMultipartUpload => Method::POST,
            Self::DeleteObject
            | Self::DeleteObjectTagging
            | Self::AbortMultipartUpload
            | Self::DeleteBucket => Method::DELETE,
            _ => Method::GET,
        }
    }
}
