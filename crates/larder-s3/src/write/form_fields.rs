// SPDX-License-Identifier: Apache-2.0
//! Parses the fields of a form upload before s3s does and re-encodes them in canonical form, so
//! that s3s verifies exactly the fields that were parsed here.
//!
//! This is needed because s3s does not expose the policy, or fields that it does not know, such as
//! `acl`. s3s also does not expand `${filename}` in the key. Expanding it here first means that the
//! policy is checked against the key that is actually written.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use larder_client::timed_body::TimedUpload;
use s3s::{Body, StdError};

use crate::{keys::TOKEN, state::S3Call};

/// Maximum total size of the fields before the file.
const FIELDS_MAX: usize = 320 << 10;

/// Maximum size of a chunk for s3s. s3s rejects a chunk of 64 KiB that follows a carriage return.
const CHUNK_MAX: usize = 32 << 10;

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
        // Send the fields and the file as separate chunks: s3s applies its size limit for form
        // fields to the whole chunk that contains them.
        let (fields, chunks) = match parse(&head, &boundary) {
            Some((fields, file)) => {
                let chunks = vec![canonical(&fields, &boundary).into_bytes(), head.split_off(file)];
                (fields, chunks)
            }
            None => (Vec::new(), vec![head]),
        };
        if let Some((call, (_, token))) = call.zip(fields.iter().rfind(|(name, _)| name == TOKEN)) {
            call.form_token.get_or_init(|| token.trim().to_owned());
        }
        raw.0.get_or_init(|| fields);
        stream::iter(chunks.into_iter().map(Bytes::from).map(Ok).chain(broken)).chain(rest)
    });
    let split = |chunk: Bytes| {
        let starts = stream::iter((0..chunk.len()).step_by(CHUNK_MAX));
        starts.map(move |at| Ok::<_, StdError>(chunk.slice(at..chunk.len().min(at + CHUNK_MAX))))
    };
    let frames = chunks.flatten().map_ok(split).try_flatten().map_ok(Frame::data);
    Body::http_body_unsync(StreamBody::new(frames))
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
