// SPDX-License-Identifier: Apache-2.0
//! A body with its checksum behind it, as S3 takes one: nobody has read it all when it begins to
//! go out.
//!
//! Frames have one size, so that the length of the whole is known before. Their bytes are those of
//! the body, not copied.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_ENCODING};
use larder_core::{Error, Result};

use crate::{ByteStream, http::Source};

use super::client::{Client, Server};

/// Bytes of a frame.
const FRAME: u64 = 1 << 20;

/// A checksum that is known when the body has come.
pub struct Trailer {
    /// Its header, `x-amz-checksum-crc32` and the like.
    pub name: String,
    /// Tells it at the end.
    pub value: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

/// Characters of a checksum in base64.
fn length_of(name: &str) -> Option<u64> {
    match name.strip_prefix("x-amz-checksum-")? {
        "crc32" | "crc32c" => Some(8),
        "crc64nvme" => Some(12),
        "sha1" => Some(28),
        "sha256" => Some(44),
        _ => None,
    }
}

/// What says that frames follow, which hold so many bytes.
pub(super) fn announce(
    client: &Client,
    headers: &mut HeaderMap,
    name: &str,
    length: u64,
) -> Result<()> {
    // MinIO finds the trailer only by this coding, and Garage only if it comes first. SeaweedFS
    // does without, and would keep it as the encoding of the object.
    if client.server() != Server::SeaweedFs {
        let own = headers.get_all(CONTENT_ENCODING).iter().map(HeaderValue::as_bytes);
        let codings: Vec<&[u8]> = [&b"aws-chunked"[..]].into_iter().chain(own).collect();
        let codings = HeaderValue::from_bytes(&codings.join(&b','));
        headers.insert(CONTENT_ENCODING, codings.expect("header values joined by commas are one"));
    }
    let wrong = |_| Error::invalid("the name of the checksum can't stand in a header");
    let named = [
        ("x-amz-trailer", HeaderValue::from_str(name).map_err(wrong)?),
        ("x-amz-decoded-content-length", HeaderValue::from(length)),
        ("x-amz-content-sha256", HeaderValue::from_static("STREAMING-UNSIGNED-PAYLOAD-TRAILER")),
    ];
    headers.extend(named.map(|(name, value)| (HeaderName::from_static(name), value)));
    Ok(())
}

/// Bytes of the framed body; `None` for a checksum that nobody knows.
pub(super) fn framed_length(length: u64, name: &str) -> Option<u64> {
    let frame = |bytes: u64| format!("{bytes:x}\r\n\r\n").len() as u64 + bytes;
    let rest = length % FRAME;
    let frames = length / FRAME * frame(FRAME) + if rest > 0 { frame(rest) } else { 0 };
    let end = "0\r\n".len() + name.len() + ":\r\n\r\n".len();
    Some(frames + end as u64 + length_of(name)?)
}

/// The framed body of `length` bytes.
pub(super) fn framed(body: ByteStream, length: u64, trailer: Trailer) -> ByteStream {
    let frames = Frames {
        source: Source::new(body, length),
        left: length,
        in_frame: 0,
        trailer,
        is_begun: false,
    };
    stream::try_unfold(Some(frames), |frames| async move {
        let Some(mut frames) = frames else { return Ok(None) };
        if frames.in_frame > 0 {
            let bytes = frames.source.next(frames.in_frame).await?;
            frames.in_frame -= bytes.len() as u64;
            frames.left -= bytes.len() as u64;
            return Ok(Some((bytes, Some(frames))));
        }
        if frames.left > 0 {
            return Ok(Some((frames.begin(), Some(frames))));
        }
        Ok(Some((frames.end().await?, None)))
    })
    .boxed()
}

struct Frames {
    source: Source,
    /// Bytes of the body that are still to come.
    left: u64,
    /// Those of them that belong to the present frame.
    in_frame: u64,
    trailer: Trailer,
    is_begun: bool,
}

impl Frames {
    /// What stands between two frames.
    fn begin(&mut self) -> Bytes {
        self.in_frame = self.left.min(FRAME);
        let end = if std::mem::replace(&mut self.is_begun, true) { "\r\n" } else { "" };
        format!("{end}{:x}\r\n", self.in_frame).into()
    }

    /// What stands behind the last.
    async fn end(self) -> Result<Bytes> {
        if !self.is_begun {
            self.source.ended().await?;
        }
        let value = (self.trailer.value)()
            .ok_or_else(|| Error::invalid("the checksum behind the bytes is missing"))?;
        let end = if self.is_begun { "\r\n" } else { "" };
        Ok(format!("{end}0\r\n{}:{value}\r\n\r\n", self.trailer.name).into())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn the_length_is_known_before() {
        for length in [0, 1, 15, 16, FRAME - 1, FRAME, FRAME + 1, 3 * FRAME + 4_096] {
            let name = "x-amz-checksum-crc32";
            let trailer =
                Trailer { name: name.into(), value: Box::new(|| Some("AAAAAA==".into())) };
            let chunks = vec![7_u8; length as usize]
                .chunks(50_000)
                .map(Bytes::copy_from_slice)
                .collect::<Vec<_>>();
            let body = stream::iter(chunks.into_iter().map(Ok)).boxed();
            let whole: Vec<Bytes> =
                framed(body, length, trailer).try_collect().await.expect("no error");
            let whole = whole.concat();
            assert_eq!(Some(whole.len() as u64), framed_length(length, name), "{length}");
            let first = format!("{:x}\r\n", length.min(FRAME));
            assert!(whole.starts_with(first.as_bytes()), "{length}");
            let end = b"0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n";
            assert!(whole.ends_with(end), "{length}");
        }
    }
}
