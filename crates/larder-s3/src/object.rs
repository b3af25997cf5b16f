// SPDX-License-Identifier: Apache-2.0
//! HeadObject and GetObject.
//!
//! A GET is a single read. Preconditions are evaluated against the metadata that the read returns,
//! and the body is dropped if they fail. A cold conditional GET therefore also costs only one
//! request to the store.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use larder_client::{
    Caller, ReadOptions, ReadStream,
    message::{CacheOutcome, PartReply, PartRequest, StatRequest},
};
use larder_core::{
    ByteRange, Error, ErrorKind, FileStatus, Key, MissingAttributes, MountName, Path, RangeSpec,
    path,
};

use crate::{
    address::Address,
    body::ObjectBody,
    condition::{self, ConditionResult},
    error::ErrorReply,
    headers::{self, ChecksumMode, HeaderSink},
    query::Query,
    range,
    state::{CheckedRequest, Reply, S3Call, S3State},
};

const PARTS_COUNT: HeaderName = HeaderName::from_static("x-amz-mp-parts-count");
/// Maximum number of parts in a multipart upload.
const PARTS_MAX: u32 = 10_000;
/// Maximum number of retries when an object is overwritten between locating a part and reading it.
const PART_RETRIES_MAX: u32 = 3;
/// The parameters of a HeadObject or GetObject request.
struct ObjectParams {
    path: Path,
    /// `None` requests the entire object, which is returned with status 200.
    span: Option<RangeSpec>,
    part: Option<u32>,
}

/// The object version that a request resolved to, and the range to return.
struct FoundObject<'a> {
    status: &'a FileStatus,
    age: Duration,
    outcome: CacheOutcome,
    /// The range of a partial reply; `None` for the entire object.
    partial: Option<ByteRange>,
}

/// Returns the path for reading version `id`. A file in a local directory has only the version
/// `null`.
pub(crate) fn versioned_path(
    state: &S3State,
    path: Path,
    id: Option<&str>,
) -> Result<Path, ErrorReply> {
    let Some(id) = id else { return Ok(path) };
    let record = state.filesystem.mount(&path.mount);
    let key = match record.map_err(|error| state.object_error(&path, &error))?.is_s3() {
        true => path.key.with_version(id).ok().filter(|_| !id.contains(char::is_control)),
        false => (id == "null").then_some(path.key),
    };
    let invalid = || ErrorReply::argument("versionId", id, "Invalid version id specified");
    Ok(Path::new(path.mount, key.ok_or_else(invalid)?))
}

/// Handles HeadObject.
pub(crate) async fn head(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let params = ObjectParams::parse(state, checked)?;
    // Locate the part first, because the store's reply also provides the object's metadata.
    let part = match params.part {
        Some(number) => Some(find_part(state, checked, &params.path, number).await?),
        None => None,
    };
    let missing = match checksum_mode(checked.headers) {
        ChecksumMode::Enabled => MissingAttributes::Nothing,
        ChecksumMode::Disabled => MissingAttributes::Checksums,
    };
    let request =
        StatRequest { attributes: Some(missing), ..StatRequest::new(params.path.clone()) };
    let reply = state.filesystem.stat(&checked.caller, request).await;
    let reply = reply.map_err(|error| state.object_error(&params.path, &error))?;
    let length = reply.status.length;
    if length == 0 {
        // Check the version against cached listings on HEAD, because clients send no GET for an
        // empty object.
        check_listed(state, &params.path, &reply.status, RangeSpec::All).await?;
    }
    let span = params.span.filter(|_| condition::range_applies(checked.headers, &reply.status));
    let span = span.filter(|span| !is_suffix_of_empty(*span, length));
    if part.as_ref().is_some_and(|part| part.status.version != reply.status.version) {
        let error = Error::stale(format!("{} was overwritten; retry the request", params.path));
        return Err(state.object_error(&params.path, &error));
    }
    let partial = match (&part, span) {
        (Some(part), _) => (!part.range.is_empty()).then_some(part.range),
        (None, Some(span)) => Some(span.resolve(length).unwrap_or(ByteRange::new(length, 0))),
        (None, None) => None,
    };
    let found =
        FoundObject { status: &reply.status, age: reply.age, outcome: reply.outcome, partial };
    let mut response = found.reply_head(checked)?;
    if response.status().is_success() {
        let length = found.partial.map_or(length, ByteRange::length);
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
        add_parts_count(response.headers_mut(), part.as_ref());
    }
    Ok(response)
}

/// Handles GetObject.
pub(crate) async fn get(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let params = ObjectParams::parse(state, checked)?;
    if let Some(number) = params.part {
        return get_part(state, checked, &params.path, number).await;
    }
    let mut span = params.span;
    let options = |span: Option<RangeSpec>| ReadOptions {
        span: span.unwrap_or_default(),
        attributes: true,
        ..ReadOptions::default()
    };
    let mut stream = read(state, &checked.caller, &params.path, options(span)).await?;
    if span.is_some() && !condition::range_applies(checked.headers, &stream.head.status) {
        span = None;
        stream = read(state, &checked.caller, &params.path, options(None)).await?;
    }
    send(checked, params.path, span, stream)
}

/// Starts a read, and checks its version against cached listings.
pub(crate) async fn read(
    state: &S3State,
    caller: &Caller,
    path: &Path,
    options: ReadOptions,
) -> Result<ReadStream, ErrorReply> {
    let span = options.span;
    let stream = state.filesystem.read(caller, path, options).await;
    let stream = stream.map_err(|error| {
        match span != RangeSpec::All && state.caches_listings(&path.mount) {
            true => planned_read_error(state, path, &error),
            false => state.object_error(path, &error),
        }
    })?;
    check_listed(state, path, &stream.head.status, span).await?;
    Ok(stream)
}

/// Fails with 412 if a cached listing reported a different version of the object than `status`.
async fn check_listed(
    state: &S3State,
    path: &Path,
    status: &FileStatus,
    span: RangeSpec,
) -> Result<(), ErrorReply> {
    let checked = state.filesystem.check_listed(path, status, span).await;
    checked.map_err(|error| planned_read_error(state, path, &error))
}

/// Converts a read error to an S3 error. `Stale` becomes 412 instead of 503, because SDKs retry a
/// 503 and could then get a range of another version.
fn planned_read_error(state: &S3State, path: &Path, error: &Error) -> ErrorReply {
    let mut failure = state.object_error(path, error);
    if error.kind() == ErrorKind::Stale {
        failure.status = StatusCode::PRECONDITION_FAILED;
        failure.code = "PreconditionFailed".into();
    }
    failure
}

/// The result of a fast-path read: the entire object or the requested range.
pub(crate) struct FastReadResult {
    pub(crate) path: Path,
    pub(crate) stream: ReadStream,
    /// The byte range of the body.
    pub(crate) range: ByteRange,
    /// Whether the reply is a 206 for a `Range` request.
    pub(crate) is_partial: bool,
}

/// Starts a GetObject without preconditions or parameters. `range` is the `Range` header, raw and
/// parsed.
pub(crate) async fn get_fast(
    state: &S3State,
    caller: &Caller,
    address: &Address,
    range: Option<&(String, RangeSpec)>,
) -> Result<FastReadResult, ErrorReply> {
    if state.filesystem.nested_mount_points().is_some() {
        Box::pin(state.discover(address.bucket(), address.key())).await?;
    }
    let path = state.path_of(address.bucket(), address.key())?;
    state.filesystem.authorizer().throttle(caller).await?;
    let span = range.map(|(_, span)| *span).unwrap_or_default();
    let to_socket = !state.is_encrypted;
    let options = ReadOptions { span, attributes: true, to_socket, ..ReadOptions::default() };
    let stream = read(state, caller, &path, options).await?;
    let length = stream.head.status.length;
    let is_partial = range.is_some() && !is_suffix_of_empty(span, length);
    match (stream.head.range, range) {
        (None, Some((requested, _))) if is_partial => Err(not_satisfiable(requested, length)),
        (None, _) => {
            Ok(FastReadResult { path, stream, range: ByteRange::new(length, length), is_partial })
        }
        (Some(range), _) => Ok(FastReadResult { path, stream, range, is_partial }),
    }
}

/// Returns whether this is a suffix range of an empty object. S3 replies with 200, and Parquet
/// readers rely on that.
fn is_suffix_of_empty(span: RangeSpec, length: u64) -> bool {
    length == 0 && matches!(span, RangeSpec::Last(1..))
}

/// Builds the reply for a read that was started with `span`.
fn send(
    checked: &CheckedRequest<'_>,
    path: Path,
    span: Option<RangeSpec>,
    stream: ReadStream,
) -> Result<Reply, ErrorReply> {
    let head = &stream.head;
    let length = head.status.length;
    let range = head.range.unwrap_or(ByteRange::new(length, 0));
    let partial = span.filter(|span| !is_suffix_of_empty(*span, length)).map(|_| range);
    let found = FoundObject { status: &head.status, age: head.age, outcome: head.outcome, partial };
    let response = found.reply_head(checked)?;
    if !response.status().is_success() {
        return Ok(response);
    }
    let body = ObjectBody::new(path, range.length(), stream.into_stream());
    let body = s3s::Body::http_body_unsync(body);
    Ok(response.map(|_| body))
}

/// Looks up the byte range of a part, then reads that range from the same object version. If the
/// object was overwritten in between, the lookup is repeated.
async fn get_part(
    state: &S3State,
    checked: &CheckedRequest<'_>,
    path: &Path,
    number: u32,
) -> Result<Reply, ErrorReply> {
    let mut retries = 0;
    loop {
        let part = find_part(state, checked, path, number).await?;
        check_listed(state, path, &part.status, RangeSpec::All).await?;
        // Request no range for an empty part: an empty object has one, and no byte range can
        // express it.
        let span = (!part.range.is_empty()).then_some(RangeSpec::Range(part.range));
        let options = ReadOptions {
            span: span.unwrap_or_default(),
            pinned: Some(part.status.clone()),
            attributes: true,
            to_socket: false,
            ..ReadOptions::default()
        };
        match state.filesystem.read(&checked.caller, path, options).await {
            Ok(stream) => {
                let mut response = send(checked, path.clone(), span, stream)?;
                if response.status().is_success() {
                    add_parts_count(response.headers_mut(), Some(&part));
                }
                return Ok(response);
            }
            Err(error) if error.kind() == ErrorKind::Stale && retries < PART_RETRIES_MAX => {
                retries += 1;
            }
            Err(error) => return Err(state.object_error(path, &error)),
        }
    }
}

/// Locates a part. If the store reports no parts, the entire object is part 1.
async fn find_part(
    state: &S3State,
    checked: &CheckedRequest<'_>,
    path: &Path,
    number: u32,
) -> Result<PartReply, ErrorReply> {
    let request = PartRequest { path: path.clone(), number };
    match state.filesystem.part(&checked.caller, request).await {
        Ok(Some(reply)) => Ok(reply),
        Ok(None) if number == 1 => {
            let request = StatRequest::with_attributes(path.clone());
            let reply = state.filesystem.stat(&checked.caller, request).await;
            let status = reply.map_err(|error| state.object_error(path, &error))?.status;
            Ok(PartReply { range: ByteRange::new(0, status.length), count: None, status })
        }
        Ok(None) => Err(no_such_part(number)),
        Err(error) if error.kind() == ErrorKind::Invalid => Err(no_such_part(number)),
        Err(error) => Err(state.object_error(path, &error)),
    }
}

fn no_such_part(number: u32) -> ErrorReply {
    let message = format!("The object has no part {number}");
    ErrorReply::new(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidPartNumber", message)
        .with("PartNumberRequested", number.to_string())
}

fn add_parts_count(headers: &mut HeaderMap, part: Option<&PartReply>) {
    if let Some(count) = part.and_then(|part| part.count) {
        headers.insert(PARTS_COUNT, HeaderValue::from(count));
    }
}

impl ObjectParams {
    fn parse(state: &S3State, checked: &CheckedRequest<'_>) -> Result<Self, ErrorReply> {
        let path = path_of(checked.call)?;
        let path = versioned_path(state, path, checked.call.query.get("versionId"))?;
        let span = range::requested(checked.headers);
        let part = parse_part_number(&checked.call.query)?;
        if part.is_some() && span.is_some() {
            return Err(ErrorReply::bad_request(
                "InvalidRequest",
                "Cannot specify both Range header and partNumber query parameter",
            ));
        }
        Ok(Self { path, span, part })
    }
}

fn checksum_mode(headers: &HeaderMap) -> ChecksumMode {
    let mode = headers.get("x-amz-checksum-mode");
    ChecksumMode::from_header(mode.and_then(|mode| mode.to_str().ok()))
}

fn path_of(call: &S3Call) -> Result<Path, ErrorReply> {
    let mount = MountName::new(call.mount());
    let mount = mount.map_err(|_| ErrorReply::invalid_bucket_name(call.address.bucket()))?;
    Ok(Path::new(mount, key_of(call.key())?))
}

/// Validates the key of an object.
pub(crate) fn key_of(key: &str) -> Result<Key, ErrorReply> {
    if key.len() > path::KEY_LENGTH_MAX {
        let message = format!("The key is longer than {} bytes", path::KEY_LENGTH_MAX);
        return Err(ErrorReply::bad_request("KeyTooLongError", message));
    }
    Key::new(key).map_err(|error| ErrorReply::from_error(&error))
}

fn parse_part_number(query: &Query) -> Result<Option<u32>, ErrorReply> {
    let Some(text) = query.get("partNumber") else { return Ok(None) };
    match text.parse() {
        Ok(number) if (1..=PARTS_MAX).contains(&number) => Ok(Some(number)),
        _ => Err(ErrorReply::argument(
            "partNumber",
            text,
            format!("partNumber must be an integer between 1 and {PARTS_MAX}, inclusive"),
        )),
    }
}

impl FoundObject<'_> {
    /// Builds the status (200, 206 or 304) and headers of the reply.
    fn reply_head(&self, checked: &CheckedRequest<'_>) -> Result<Reply, ErrorReply> {
        let mut headers = HeaderMap::with_capacity(16);
        let checksums = match self.partial {
            Some(_) => ChecksumMode::Disabled,
            None => checksum_mode(checked.headers),
        };
        headers::write_metadata(self.status, self.age, self.outcome, checksums, &mut headers);
        match condition::evaluate(checked.headers, self.status) {
            ConditionResult::Proceed => {}
            ConditionResult::NotModified => {
                headers.remove(header::CONTENT_TYPE);
                return Ok(reply(StatusCode::NOT_MODIFIED, headers));
            }
            ConditionResult::Failed(condition) => {
                let mut error = ErrorReply::precondition_failed().with("Condition", condition);
                // Include the current ETag and date in the error, so that the client can retry with
                // that version.
                for name in [header::ETAG, header::LAST_MODIFIED] {
                    if let Some(value) = headers.remove(&name) {
                        error.headers.push((name, value));
                    }
                }
                return Err(error);
            }
        }
        headers::apply_overrides(&checked.call.query, checked.signed, &mut headers)?;
        let Some(range) = self.partial else { return Ok(reply(StatusCode::OK, headers)) };
        let length = self.status.length;
        if range.is_empty() {
            let requested = checked.headers.get(header::RANGE);
            let requested = requested.and_then(|range| range.to_str().ok());
            return Err(not_satisfiable(requested.unwrap_or(""), length));
        }
        headers.put(header::CONTENT_RANGE, &content_range(range, length));
        Ok(reply(StatusCode::PARTIAL_CONTENT, headers))
    }
}

fn reply(status: StatusCode, headers: HeaderMap) -> Reply {
    let mut reply = Reply::new(s3s::Body::empty());
    *reply.status_mut() = status;
    *reply.headers_mut() = headers;
    reply
}

/// Formats a `Content-Range` value. `range` must not be empty.
pub(crate) fn content_range(range: ByteRange, length: u64) -> String {
    format!("bytes {}-{}/{length}", range.start, range.end - 1)
}

pub(crate) fn not_satisfiable(requested: &str, length: u64) -> ErrorReply {
    let message = "The requested range is not satisfiable";
    let mut error = ErrorReply::new(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange", message)
        .with("RangeRequested", requested)
        .with("ActualObjectSize", length.to_string());
    let value = HeaderValue::try_from(format!("bytes */{length}"));
    let value = value.expect("digits are valid in a header");
    error.headers.push((header::CONTENT_RANGE, value));
    error
}
