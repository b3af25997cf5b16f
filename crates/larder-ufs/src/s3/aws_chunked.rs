// SPDX-License-Identifier: Apache-2.0
//! The `aws-chunked` encoding with a trailing checksum, which lets an upload start before its whole
//! body has been read.
//!
//! Frames have a fixed size, so the encoded length is known in advance. The payload is not copied.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_ENCODING};
use larder_core::{Error, Result, body::Trailer};

use crate::{ByteStream, http::UploadSource};

use super::client::{BucketClient, ServerKind};

/// Payload size of a frame, in bytes.
const FRAME: u64 = 1 << 20;

/// Returns the base64-encoded length of the checksum that the header `name` carries.
fn checksum_length(name: &str) -> Option<u64> {
    match name.strip_prefix("x-amz-checksum-")? {
        "crc32" | "crc32c" => Some(8),
        "crc64nvme" => Some(12),
        "sha1" => Some(28),
        "sha256" => Some(44),
        _ => None,
    }
}

/// Sets the headers for an `aws-chunked` body with `length` payload bytes and the trailer `name`.
pub(super) fn set_chunked_headers(
    client: &BucketClient,
    headers: &mut HeaderMap,
    name: &str,
    length: u64,
) -> Result<()> {
    // Declare `aws-chunked` in `Content-Encoding`: MinIO only finds the trailer if it is listed,
    // and Garage only if it is listed first. Omit it for SeaweedFS, which does not need it and
    // would store it as the object's encoding.
    if client.server() != ServerKind::SeaweedFs {
        let own = headers.get_all(CONTENT_ENCODING).iter().map(HeaderValue::as_bytes);
        let codings: Vec<&[u8]> = [&b"aws-chunked"[..]].into_iter().chain(own).collect();
        let codings = HeaderValue::from_bytes(&codings.join(&b','));
        headers.insert(
            CONTENT_ENCODING,
            codings.expect("valid header values joined by commas are valid"),
        );
    }
    let wrong = |_| Error::invalid("the checksum name is not a valid header value");
    let named = [
        ("x-amz-trailer", HeaderValue::from_str(name).map_err(wrong)?),
        ("x-amz-decoded-content-length", HeaderValue::from(length)),
        ("x-amz-content-sha256", HeaderValue::from_static("STREAMING-UNSIGNED-PAYLOAD-TRAILER")),
    ];
    headers.extend(named.map(|(name, value)| (HeaderName::from_static(name), value)));
    Ok(())
}

/// Returns the length of the encoded body, or `None` for an unknown checksum algorithm.
pub(super) fn framed_length(length: u64, name: &str) -> Option<u64> {
    let frame = |bytes: u64| format!("{bytes:x}\r\n\r\n").len() as u64 + bytes;
    let rest = length % FRAME;
    let frames = length / FRAME * frame(FRAME) + if rest > 0 { frame(rest) } else { 0 };
    let end = "0\r\n".len() + name.len() + ":\r\n\r\n".len();
    Some(frames + end as u64 + checksum_length(name)?)
}

/// Encodes a body of `length` bytes as `aws-chunked`.
pub(super) fn framed(body: ByteStream, length: u64, trailer: Trailer) -> ByteStream {
    let source = UploadSource::new(body, length);
    let frames = ChunkedEncoder { source, left: length, in_frame: 0, trailer, is_started: false };
    stream::try_unfold(Some(frames), |frames| async move {
        let Some(mut frames) = frames else { return Ok(None) };
        if frames.in_frame > 0 {
            let bytes = frames.source.next_chunk(frames.in_frame).await?;
            frames.in_frame -= bytes.len() as u64;
            frames.left -= bytes.len() as u64;
            return Ok(Some((bytes, Some(frames))));
        }
        if frames.left > 0 {
            return Ok(Some((frames.start_frame(), Some(frames))));
        }
        Ok(Some((frames.finish().await?, None)))
    })
    .boxed()
}

struct ChunkedEncoder {
    source: UploadSource,
    /// Payload bytes remaining in the body.
    left: u64,
    /// Payload bytes remaining in the current frame.
    in_frame: u64,
    trailer: Trailer,
    is_started: bool,
}

impl ChunkedEncoder {
    /// Returns the bytes that end the previous frame, if any, followed by the header of the next
    /// frame.
    fn start_frame(&mut self) -> Bytes {
        self.in_frame = self.left.min(FRAME);
        let end = if std::mem::replace(&mut self.is_started, true) { "\r\n" } else { "" };
        format!("{end}{:x}\r\n", self.in_frame).into()
    }

    /// Returns the terminating frame and the trailer.
    async fn finish(self) -> Result<Bytes> {
        if !self.is_started {
            self.source.expect_end().await?;
        }
        let value = (self.trailer.value)()
            .ok_or_else(|| Error::invalid("the trailing checksum is missing"))?;
        let end = if self.is_started { "\r\n" } else { "" };
        Ok(format!("{end}0\r\n{}:{value}\r\n\r\n", self.trailer.name).into())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn framed_length_matches_the_encoded_body() {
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
