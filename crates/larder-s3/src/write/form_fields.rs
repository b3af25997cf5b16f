// SPDX-License-Identifier: Apache-2.0
//! Parses the fields of a form upload before s3s does and re-encodes them in canonical form, so
//! that s3s verifies exactly the fields that were parsed here.
//!
//! This is needed because s3s does not expose the policy, or fields that it does not know, such as
//! `acl`. `${filename}` is expanded here too, so that these fields have the key that is written.
//! Fields after the file, such as a submit button, are dropped: S3 ignores them, but s3s fails.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::{
    HeaderValue,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
    request::Parts,
};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use larder_client::timed_body::TimedUpload;
use memchr::memmem;
use s3s::{Body, StdError};

use crate::{keys::TOKEN, state::S3Call};

/// Maximum total size of the fields before the file.
const FIELDS_MAX: usize = 320 << 10;

/// Maximum number of `${filename}` expansions in a key; the request is not yet authenticated.
const EXPANSIONS_MAX: usize = 8;

/// The lowercase names and the values of the fields before the file, once the body has been read.
/// Empty if the form could not be parsed here.
#[derive(Debug, Clone, Default)]
pub(super) struct RawFields(pub(super) Arc<OnceLock<Vec<(String, String)>>>);

/// Returns the canonical form body, with `${filename}` expanded. Adds [`RawFields`] to the
/// extensions.
pub(crate) fn canonicalize_form(parts: &mut Parts, body: TimedUpload<Incoming>) -> Body {
    let raw = RawFields::default();
    parts.extensions.insert(raw.clone());
    // The canonical form has another length.
    parts.headers.remove(CONTENT_LENGTH);
    let call = parts.extensions.get::<Arc<S3Call>>().cloned();
    let Some(boundary) = normalize_boundary(parts) else { return Body::http_body(body) };
    let chunks = stream::once(async move {
        let mut rest = body.into_data_stream().fuse();
        let mut head = Vec::new();
        let mut broken = None;
        while head.len() < FIELDS_MAX
            && broken.is_none()
            && let Some(chunk) = rest.next().await
        {
            match chunk {
                Ok(chunk) => head.extend_from_slice(&chunk),
                failed => broken = Some(failed),
            }
        }
        let (fields, before_file, file) = match parse(&head, &boundary) {
            Some((fields, file)) => {
                let before_file = canonical(&fields, &boundary).into_bytes();
                (fields, before_file, head.split_off(file))
            }
            None => (Vec::new(), head, Vec::new()),
        };
        if let Some((call, (_, token))) = call.zip(fields.iter().rfind(|(name, _)| name == TOKEN)) {
            call.form_token.get_or_init(|| token.trim().to_owned());
        }
        raw.0.get_or_init(|| fields);
        let file = stream::iter([Ok(file.into())].into_iter().chain(broken)).chain(rest);
        let file = Box::pin(file.map_err(StdError::from));
        stream::iter([Ok(before_file.into())]).chain(end_after_file(file, &boundary))
    });
    Body::http_body_unsync(StreamBody::new(chunks.flatten().map_ok(Frame::data)))
}

/// Passes on the file at the start of `rest`, and then ends the form.
fn end_after_file<S: Stream<Item = Result<Bytes, StdError>> + Unpin>(
    rest: S,
    boundary: &str,
) -> impl Stream<Item = Result<Bytes, StdError>> + use<S> {
    let delimiter = format!("\r\n--{boundary}");
    stream::try_unfold(Some((rest, BytesMut::new(), delimiter)), async |state| {
        let Some((mut rest, mut held, delimiter)) = state else { return Ok(None) };
        let Some(chunk) = rest.try_next().await? else { return Ok(Some((held.freeze(), None))) };
        held.extend_from_slice(&chunk);
        if let Some(at) = memmem::find(&held, delimiter.as_bytes()) {
            held.truncate(at + delimiter.len());
            held.extend_from_slice(b"--\r\n");
            return Ok(Some((held.freeze(), None)));
        }
        // The last bytes may be the start of the delimiter.
        let content = held.split_to(held.len().saturating_sub(delimiter.len()));
        Ok(Some((content.freeze(), Some((rest, held, delimiter)))))
    })
}

/// Returns the form's boundary, and rewrites `Content-Type` so that s3s cannot parse a different
/// one.
fn normalize_boundary(parts: &mut Parts) -> Option<String> {
    let content_type = parts.headers.get(CONTENT_TYPE)?.to_str().ok()?;
    let boundary =
        content_type.split(';').find_map(|part| part.trim().strip_prefix("boundary="))?;
    let boundary = Some(boundary.trim_matches('"').to_owned()).filter(|it| is_quotable(it))?;
    let content_type =
        HeaderValue::try_from(format!("multipart/form-data; boundary=\"{boundary}\""));
    parts.headers.insert(CONTENT_TYPE, content_type.ok()?);
    Some(boundary)
}

/// Returns the fields before the file, and the offset of the file content in `head`.
fn parse(head: &[u8], boundary: &str) -> Option<(Vec<(String, String)>, usize)> {
    let text = head.utf8_chunks().next()?.valid();
    let mut fields = Vec::<(String, String)>::new();
    let delimiter = format!("\r\n--{boundary}");
    let (_, mut rest) = text.split_once(&delimiter[2..])?;
    loop {
        let (part_headers, content) = rest.split_once("\r\n\r\n")?;
        let quoted = |name| part_headers.split_once(name)?.1.split('"').next();
        let name = quoted("; name=\"").filter(|it| is_quotable(it))?.to_ascii_lowercase();
        if name == "file" {
            // Some browsers send the full path.
            let file = quoted("; filename=\"").unwrap_or_default().rsplit(['/', '\\']).next()?;
            if let Some((_, key)) = fields.iter_mut().rfind(|(name, _)| name == "key") {
                *key = key.replacen("${filename}", file, EXPANSIONS_MAX);
            }
            // Give up if a value contains the boundary, because s3s would then parse different
            // fields.
            let is_safe = |value: &str| !format!("\r\n{value}").contains(&delimiter);
            let are_safe = fields.iter().all(|(_, value)| is_safe(value));
            return are_safe.then_some((fields, text.len() - content.len()));
        }
        let (value, next) = content.split_once(&delimiter)?;
        fields.push((name, value.to_owned()));
        rest = next;
    }
}

/// Encodes the part of a form that precedes the file content.
fn canonical(fields: &[(String, String)], boundary: &str) -> String {
    let begin = format!("--{boundary}\r\nContent-Disposition: form-data; name=");
    let fields = fields.iter().map(|(name, value)| format!("{begin}\"{name}\"\r\n\r\n{value}\r\n"));
    fields.chain([format!("{begin}\"file\"; filename=\"file\"\r\n\r\n")]).collect()
}

fn is_quotable(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_control() || c == '"' || c == '\\')
}
