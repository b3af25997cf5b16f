// SPDX-License-Identifier: Apache-2.0
//! `${filename}` in the key of a form stands for the name of its file. s3s does not know that, so
//! the name is put there before s3s reads the form: the policy judges the key that is written.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use s3s::Body;

use crate::{face::Call, keys::TOKEN};

/// Bytes of the fields before the file at most.
const FIELDS_MAX: usize = 320 << 10;

/// So often the name is put into a key; nobody has signed anything yet.
const NAMES_MAX: usize = 8;

/// The body of a form with the name of its file in its key.
pub(crate) fn with_filename(parts: &Parts, body: Incoming) -> Body {
    let (headers, call) = (&parts.headers, parts.extensions.get::<Arc<Call>>().cloned());
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let boundary = kind.split(';').find_map(|part| part.trim().strip_prefix("boundary="));
    let boundary = format!("--{}", boundary.unwrap_or_default().trim_matches('"'));
    let chunks = stream::once(async move {
        let (mut rest, mut head, mut broken) = (body.into_data_stream().fuse(), Vec::new(), None);
        while head.len() < FIELDS_MAX
            && broken.is_none()
            && let Some(chunk) = rest.next().await
        {
            match chunk {
                Ok(chunk) => head.extend_from_slice(&chunk),
                failed => broken = Some(failed),
            }
        }
        let head = Bytes::from(named(&head, &boundary, call.as_deref()).unwrap_or(head));
        stream::iter([Ok(head)].into_iter().chain(broken)).chain(rest)
    });
    Body::http_body_unsync(StreamBody::new(chunks.flatten().map(|chunk| chunk.map(Frame::data))))
}

/// `None`: it stays as it is. The call is told the session token, which s3s hides.
fn named(head: &[u8], boundary: &str, call: Option<&Call>) -> Option<Vec<u8>> {
    let (mut at, mut key) = (0, None);
    for part in head.utf8_chunks().next()?.valid().split(boundary) {
        let (about, value) = part.split_once("\r\n\r\n").unwrap_or_default();
        let told = |name| about.split_once(name)?.1.split('"').next();
        match told("; name=\"").map(str::to_ascii_lowercase).as_deref() {
            Some("key") => key = Some((at + part.len() - value.len(), value)),
            Some(TOKEN) => drop(call?.form_token.set(value.trim().to_owned())),
            Some("file") => {
                // Some browsers send the whole path.
                let name = told("; filename=\"").unwrap_or_default().rsplit(['/', '\\']).next()?;
                let (at, key) = key?;
                let named = key.replacen("${filename}", name, NAMES_MAX);
                return Some([&head[..at], named.as_bytes(), &head[at + key.len()..]].concat());
            }
            _ => {}
        }
        at += part.len() + boundary.len();
    }
    None
}
