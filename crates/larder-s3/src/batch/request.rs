// SPDX-License-Identifier: Apache-2.0
//! Receives and parses the JSON bodies of the batch API.
//!
//! A body that does not fit the schema fails as a whole. A path that cannot name a file fails only
//! its entry, as it would fail only one GetObject.

use std::{fmt, time::Duration};

use futures::TryStreamExt;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use larder_client::batch::BatchPermit;
use larder_core::{ByteRange, MountName, Path, RangeSpec};
use s3s::Body;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, DeserializeOwned, MapAccess, SeqAccess, Visitor, value::MapAccessDeserializer},
};

use crate::{
    error::ErrorReply,
    object,
    state::{Reply, S3State},
    target::ROOT_BUCKET,
    write,
};

/// Maximum entries in a request.
pub(super) const ENTRIES_MAX: usize = 10_000;
/// Maximum size of a request body in bytes.
pub(super) const BODY_MAX: u64 = 4 << 20;
/// Maximum length of a queue's name in bytes.
const QUEUE_NAME_MAX: usize = 128;
/// How long a client may take to send the body, for which memory is reserved.
const RECEIVE_MAX: Duration = Duration::from_secs(30);
/// The memory of a request besides its entries, in bytes.
const REQUEST_COST: u64 = 32 << 10;
/// The memory of a parsed entry without its text, in bytes.
const ENTRY_COST: u64 = 128;
/// The start of the parser's message for a list that is too long.
const TOO_MANY: &str = "too many entries";

/// The body of a read.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadBody {
    #[serde(deserialize_with = "entries")]
    pub(crate) entries: Vec<Entry>,
}

/// The body of a prefetch.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PrefetchBody {
    #[serde(deserialize_with = "entries")]
    pub(crate) entries: Vec<Entry>,
    #[serde(default, deserialize_with = "queue_name")]
    pub(crate) queue: String,
    #[serde(default)]
    pub(crate) replace: bool,
}

/// A file or range that a request names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The path as the client wrote it.
    path: String,
    /// `None` if no bytes are wanted.
    pub(crate) span: Option<RangeSpec>,
    pub(crate) etag: Option<String>,
}

/// An entry in the form of an object.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EntryFields {
    path: String,
    offset: Option<i64>,
    length: Option<u64>,
    etag: Option<String>,
}

/// Reads the body, and reserves memory for it and for its parsed form.
pub(super) async fn receive(
    state: &S3State,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Vec<u8>, BatchPermit), ErrorReply> {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        let message = "You must provide the Content-Length HTTP header";
        return Err(ErrorReply::new(StatusCode::LENGTH_REQUIRED, "MissingContentLength", message));
    }
    let length = headers.get(header::CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let length: u64 = length.unwrap_or(0);
    if length > BODY_MAX {
        return Err(too_large());
    }
    let admit = |cost| {
        let permit = state.filesystem.admit_batch(REQUEST_COST + length + cost);
        permit.map_err(|error| ErrorReply::from_error(&error))
    };
    let for_body = admit(0)?;
    let mut bytes = Vec::with_capacity(length as usize);
    let all = body.into_data_stream().try_for_each(|chunk| {
        bytes.extend_from_slice(&chunk);
        std::future::ready(Ok(()))
    });
    tokio::select! {
        biased;
        received = all => received.map_err(|error| write::map_body_error(&error.to_string()))?,
        () = state.filesystem.clock().sleep(RECEIVE_MAX) => {
            let message = format!("The body did not arrive within {} s", RECEIVE_MAX.as_secs());
            return Err(ErrorReply::bad_request("RequestTimeout", message));
        }
    }
    // There is a comma between any two entries, so this bounds their number before parsing.
    let commas = bytes.iter().filter(|byte| **byte == b',').take(ENTRIES_MAX).count() as u64;
    drop(for_body);
    Ok((bytes, admit(length + (commas + 1) * ENTRY_COST)?))
}

/// Parses a request body.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ErrorReply> {
    // serde would also read a struct from a list of its fields.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(invalid("The body must be a JSON object"));
    }
    serde_json::from_slice(body).map_err(|error| match error.to_string() {
        cause if cause.starts_with(TOO_MANY) => too_large(),
        cause => invalid(&format!("The body is not valid: {cause:.300}")),
    })
}

pub(super) fn invalid(message: &str) -> ErrorReply {
    ErrorReply::bad_request("InvalidRequest", message)
}

/// Builds a reply with a JSON body.
pub(super) fn json_reply(value: &impl Serialize) -> Reply {
    let text = serde_json::to_string(value).expect("a reply has only text, numbers and lists");
    let mut reply = Reply::new(Body::from(text));
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    reply
}

pub(super) fn too_large() -> ErrorReply {
    let message = format!(
        "A request may have at most {ENTRIES_MAX} entries and {} MiB; split it",
        BODY_MAX >> 20
    );
    ErrorReply::bad_request("EntityTooLarge", message)
}

impl Entry {
    /// Returns the path without its leading slash.
    pub(crate) fn name(&self) -> &str {
        self.path.strip_prefix('/').unwrap_or(&self.path)
    }

    /// Returns the mount and the key as the client wrote them.
    pub(crate) fn parts(&self) -> (&str, &str) {
        self.name().split_once('/').unwrap_or((self.name(), ""))
    }

    /// Validates the path.
    pub(crate) fn path(&self, state: &S3State) -> Result<Path, ErrorReply> {
        let path = path_of(state, self.name())?;
        if path.key.is_root() {
            let message = "The path names a mount and not a file; use /MOUNT/KEY";
            return Err(ErrorReply::bad_request("InvalidArgument", message));
        }
        Ok(path)
    }
}

/// Resolves a path of the namespace, or a key after the name of the bucket that is `/`.
pub(super) fn path_of(state: &S3State, text: &str) -> Result<Path, ErrorReply> {
    let text = text.strip_prefix('/').unwrap_or(text);
    let (first, key) = text.split_once('/').unwrap_or((text, ""));
    let key = object::key_of(key)?;
    let path = match state.filesystem.nested_mount_points() {
        Some(_) if first == ROOT_BUCKET => return state.path_of(first, key.as_str()),
        Some(points) => points.resolve(text),
        None => MountName::from_user_input(first).map(|mount| Path::new(mount, key)),
    };
    path.map_err(|_| ErrorReply::invalid_bucket_name(first))
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EntryVisitor)
    }
}

struct EntryVisitor;

impl<'de> Visitor<'de> for EntryVisitor {
    type Value = Entry;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a path, or an object with a path")
    }

    fn visit_str<E: de::Error>(self, path: &str) -> Result<Entry, E> {
        Ok(Entry { path: path.to_owned(), span: Some(RangeSpec::All), etag: None })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Entry, A::Error> {
        let EntryFields { path, offset, length, etag } =
            EntryFields::deserialize(MapAccessDeserializer::new(fields))?;
        let offset = offset.unwrap_or(0);
        let start = offset.unsigned_abs();
        let span = match (offset, length) {
            (..0, None) => Some(RangeSpec::Last(start)),
            (..0, Some(_)) => return Err(de::Error::custom("a negative offset takes no length")),
            (_, Some(0)) => None,
            (0, None) => Some(RangeSpec::All),
            (_, None) => Some(RangeSpec::From(start)),
            (_, Some(length)) => {
                Some(RangeSpec::Range(ByteRange::new(start, start.saturating_add(length))))
            }
        };
        Ok(Entry { path, span, etag })
    }
}

/// Parses a list of entries, and stops at the first one too many.
fn entries<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Entry>, D::Error> {
    struct ListVisitor;

    impl<'de> Visitor<'de> for ListVisitor {
        type Value = Vec<Entry>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of entries")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<Entry>, A::Error> {
            let mut entries = Vec::new();
            while let Some(entry) = list.next_element()? {
                if entries.len() == ENTRIES_MAX {
                    return Err(de::Error::custom(TOO_MANY));
                }
                entries.push(entry);
            }
            Ok(entries)
        }
    }

    deserializer.deserialize_seq(ListVisitor)
}

fn queue_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    if name.len() > QUEUE_NAME_MAX {
        return Err(de::Error::custom(format!("queue is longer than {QUEUE_NAME_MAX} bytes")));
    }
    Ok(name)
}
