// SPDX-License-Identifier: Apache-2.0
//! What Larder uploads itself, with a checksum: buckets that keep objects for a time refuse all
//! else, and the store notices what was damaged on the way.
//!
//! It is CRC-32, which costs next to nothing and which most stores know, since Amazon's tools send
//! it by themselves. Bytes that lie in memory have it before them. Bytes that pass have it behind
//! them, but only at a store that has shown that it knows checksums: others have been seen to keep
//! the frames that this takes as part of the object. A store that refuses the header gets
//! `Content-MD5`, which all know and which takes twenty times as long.

use std::sync::{Arc, Mutex, PoisonError, atomic::Ordering};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use futures::{StreamExt, TryStreamExt, stream};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header::CONTENT_LENGTH,
};
use hyper::body::Incoming;
use larder_core::{Error, Lease, Result};
use md5::{Digest as _, Md5};

use crate::{ByteStream, abilities::Lack, http::Source};

use super::{
    client::Call,
    frames::{Trailer, announce, framed, framed_length},
    store::S3Store,
    write::Target,
};

/// The checksum.
pub(super) const CRC32: HeaderName = HeaderName::from_static("x-amz-checksum-crc32");
/// Says at the beginning of an upload in parts that each has the checksum.
const ALGORITHM: HeaderName = HeaderName::from_static("x-amz-checksum-algorithm");
/// How both begin.
const CHECKSUM: &str = "x-amz-checksum";
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");
/// Bytes are held while they and all else take at most one part in so many of the memory: then
/// there is plenty for readers.
const HELD_PART: u64 = 4;

/// The bytes of one request.
#[derive(Clone, Copy)]
pub(super) enum Payload<'a> {
    /// They lie here, and can be sent again.
    Held(&'a Held),
    /// So many of a source: they pass as they come.
    Passing(&'a Source, u64),
}

/// Bytes in memory.
pub(super) struct Held {
    chunks: Vec<Bytes>,
    length: u64,
    crc32: String,
    _lease: Lease,
}

/// How a request is summed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sum {
    Crc32,
    Crc32Behind,
    Md5,
    None,
}

impl S3Store {
    /// Whether the checksum may follow the bytes.
    pub(super) fn takes_trailers(&self) -> bool {
        self.knows_sums.load(Ordering::Relaxed) && !self.abilities.lacks(Lack::Trailers)
    }

    /// Takes the next `length` bytes of a source into memory, where so much is free.
    pub(super) async fn hold(&self, source: &Source, length: u64) -> Result<Option<Held>> {
        let is_free = self.memory.used().saturating_add(length) <= self.memory.total() / HELD_PART;
        let lease = is_free.then(|| self.memory.try_acquire_for_fetch(length)).flatten();
        let Some(lease) = lease else { return Ok(None) };
        let (mut chunks, mut left) = (Vec::new(), length);
        let mut sum = Digest::new(CrcAlgorithm::Crc32IsoHdlc);
        if length == 0 {
            source.ended().await?;
        }
        while left > 0 {
            let http = &self.client.http;
            let chunk = tokio::select! {
                chunk = source.next(left) => chunk?,
                () = http.clock().sleep(http.read_timeout()) => {
                    return Err(Error::unavailable("the bytes of an upload stopped coming"));
                }
            };
            left -= chunk.len() as u64;
            sum.update(&chunk);
            chunks.push(chunk);
        }
        Ok(Some(Held { chunks, length, crc32: written(&sum), _lease: lease }))
    }

    /// Makes an object or a part; answers the headers of the reply.
    pub(super) async fn put_bytes(
        &self,
        target: &Target<'_>,
        headers: HeaderMap,
        payload: Payload<'_>,
    ) -> Result<HeaderMap> {
        let sum = match payload {
            Payload::Held(_) if self.abilities.lacks(Lack::UploadChecksums) => Sum::Md5,
            Payload::Held(_) => Sum::Crc32,
            Payload::Passing(..) if self.takes_trailers() => Sum::Crc32Behind,
            Payload::Passing(..) => Sum::None,
        };
        let reply = self.put_summed(target, headers.clone(), payload, sum).await?;
        if reply.status() == StatusCode::OK {
            return Ok(self.taken(reply));
        }
        let refusal = self.client.refusal(reply).await;
        if sum == Sum::Crc32Behind && refusal.is_about_trailers() {
            self.abilities.learn(Lack::Trailers);
            let what = "the store takes no checksum behind the bytes; send them again";
            return Err(Error::unavailable(what));
        }
        if sum != Sum::Crc32 || !refusal.may_be_about(CHECKSUM) {
            return Err(refusal.into_error(target.what, &self.client.endpoint));
        }
        let again = Box::pin(self.put_summed(target, headers, payload, Sum::Md5));
        let reply = self.meter.count("write", again).await?;
        if reply.status() != StatusCode::OK {
            return Err(self.client.refused(reply, target.what).await);
        }
        self.abilities.learn(Lack::UploadChecksums);
        Ok(self.taken(reply))
    }

    async fn put_summed(
        &self,
        target: &Target<'_>,
        headers: HeaderMap,
        payload: Payload<'_>,
        sum: Sum,
    ) -> Result<Response<Incoming>> {
        let mut call = Call::new(Method::PUT, Some(target.name)).query(target.query);
        call.headers = headers;
        let (source, length) = match payload {
            Payload::Held(held) => {
                let (name, value) = match sum {
                    Sum::Md5 => (CONTENT_MD5, held.md5().await),
                    _ => (CRC32, held.crc32.clone()),
                };
                let value = HeaderValue::try_from(value).expect("base64 can stand in a header");
                call.headers.insert(name, value);
                (held.source(), held.length)
            }
            Payload::Passing(source, length) if sum == Sum::Crc32Behind => {
                announce(&self.client, &mut call.headers, CRC32.as_str(), length)?;
                let framed_length = framed_length(length, CRC32.as_str());
                let framed_length = framed_length.expect("the length of this checksum is known");
                let (body, trailer) = summed(source.stream(length));
                (Source::new(framed(body, length, trailer), framed_length), framed_length)
            }
            Payload::Passing(source, length) => (source.clone(), length),
        };
        call.headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
        call.body = source.take(length);
        if length == 0 {
            source.ended().await?;
        }
        self.client.send(call).await
    }

    /// Begins an upload in parts; answers the store's name of it. Where the parts come from
    /// here, it wants to know that they have checksums.
    pub(super) async fn begin_upload(
        &self,
        target: &Target<'_>,
        headers: HeaderMap,
        is_sent: bool,
    ) -> Result<String> {
        let begin = |headers| {
            let mut call = Call::new(Method::POST, Some(target.name)).query(&[("uploads", "")]);
            call.headers = headers;
            self.client.send(call)
        };
        let is_summed = is_sent && !self.abilities.lacks(Lack::UploadChecksums);
        let reply = if is_summed {
            let mut with_sums = headers.clone();
            with_sums.insert(ALGORITHM, HeaderValue::from_static("CRC32"));
            let reply = begin(with_sums).await?;
            if reply.status() == StatusCode::OK {
                self.note_sums(reply.headers());
                return self.upload_begun(reply).await;
            }
            let refusal = self.client.refusal(reply).await;
            if !refusal.may_be_about(CHECKSUM) {
                return Err(refusal.into_error(target.what, &self.client.endpoint));
            }
            self.meter.count("write", begin(headers)).await?
        } else {
            begin(headers).await?
        };
        if reply.status() != StatusCode::OK {
            return Err(self.client.refused(reply, target.what).await);
        }
        if is_summed {
            self.abilities.learn(Lack::UploadChecksums);
        }
        self.upload_begun(reply).await
    }

    fn taken(&self, reply: Response<Incoming>) -> HeaderMap {
        self.note_sums(reply.headers());
        reply.into_parts().0.headers
    }

    /// A store that repeats what was said of a checksum knows it.
    fn note_sums(&self, headers: &HeaderMap) {
        if headers.contains_key(&CRC32) || headers.contains_key(&ALGORITHM) {
            self.knows_sums.store(true, Ordering::Relaxed);
        }
    }
}

impl Held {
    fn source(&self) -> Source {
        let chunks = stream::iter(self.chunks.clone()).map(Ok);
        Source::new(chunks.boxed(), self.length)
    }

    async fn md5(&self) -> String {
        let mut sum = Md5::new();
        for chunk in &self.chunks {
            sum.update(chunk);
            // It takes milliseconds for each MiB.
            tokio::task::yield_now().await;
        }
        STANDARD.encode(sum.finalize())
    }
}

/// A body that is summed up as it passes, and what tells the sum at its end.
fn summed(body: ByteStream) -> (ByteStream, Trailer) {
    let sum = Arc::new(Mutex::new(Digest::new(CrcAlgorithm::Crc32IsoHdlc)));
    let told = Arc::clone(&sum);
    let body = body.inspect_ok(move |chunk| {
        sum.lock().unwrap_or_else(PoisonError::into_inner).update(chunk);
    });
    let value = move || Some(written(&told.lock().unwrap_or_else(PoisonError::into_inner)));
    (body.boxed(), Trailer { name: CRC32.to_string(), value: Box::new(value) })
}

fn written(sum: &Digest) -> String {
    // The upper half is empty.
    STANDARD.encode((sum.finalize() as u32).to_be_bytes())
}
