// SPDX-License-Identifier: Apache-2.0
//! The framing of unary gRPC calls: a body is one message, after a compression flag and its length.
//! Source: gRPC's `doc/PROTOCOL-HTTP2.md`.

use std::error::Error;

use bytes::{Buf, Bytes};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;

/// The content type of requests and responses.
pub(super) const CONTENT_TYPE: &str = "application/grpc";
/// The trailer that holds a call's status code.
pub(super) const STATUS: &str = "grpc-status";

/// Why a body yields no message.
#[derive(Debug)]
pub(super) enum FrameError {
    /// The body exceeds the limit, or its stream failed.
    Unreadable(Box<dyn Error + Send + Sync>),
    /// The message is compressed.
    Compressed,
    /// The body is not exactly one message.
    Malformed,
}

/// Returns the body that carries `message`. Receivers reject one of 4 GiB or more.
pub(super) fn encode(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[0][..], &length, message].concat().into()
}

/// Returns the message in a body of at most `bytes_max` bytes.
pub(super) async fn decode(
    body: impl Body<Error: Error + Send + Sync + 'static>,
    bytes_max: usize,
) -> Result<Bytes, FrameError> {
    let body = Limited::new(body, bytes_max).collect().await;
    let mut body = body.map_err(FrameError::Unreadable)?.to_bytes();
    match (body.try_get_u8(), body.try_get_u32()) {
        (Ok(0), Ok(length)) if length as usize == body.len() => Ok(body),
        (Ok(1), _) => Err(FrameError::Compressed),
        _ => Err(FrameError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use std::{io, iter};

    use futures::{FutureExt, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    /// Decodes a body of at most 16 bytes that arrives byte by byte.
    fn receive(bytes: impl IntoIterator<Item = io::Result<u8>>) -> Result<Bytes, FrameError> {
        let frames =
            bytes.into_iter().map(|it| it.map(|byte| Frame::data(Bytes::from(vec![byte]))));
        decode(StreamBody::new(stream::iter(frames)), 16).now_or_never().unwrap()
    }

    fn receive_all(body: &[u8]) -> Result<Bytes, FrameError> {
        receive(body.iter().copied().map(Ok))
    }

    #[test]
    fn a_message_follows_its_flag_and_big_endian_length() {
        assert_eq!(encode(b"abc"), &b"\0\0\0\0\x03abc"[..]);
        assert_eq!(encode(&[7; 0x102])[..6], [0, 0, 0, 1, 2, 7]);
        for message in ["", "abc"] {
            assert_eq!(receive_all(&encode(message.as_bytes())).unwrap(), message);
        }
    }

    #[test]
    fn a_truncated_frame_is_malformed() {
        let frame = encode(b"abc");
        for length in 0..frame.len() {
            assert!(
                matches!(receive_all(&frame[..length]), Err(FrameError::Malformed)),
                "{length}"
            );
        }
    }

    #[test]
    fn a_second_message_an_unknown_flag_or_a_false_length_is_malformed() {
        for body in [&encode(b"a").repeat(2)[..], b"\x02\0\0\0\0", b"\0\xff\xff\xff\xffa"] {
            assert!(matches!(receive_all(body), Err(FrameError::Malformed)), "{body:?}");
        }
    }

    #[test]
    fn a_compressed_frame_is_recognized() {
        assert!(matches!(receive_all(b"\x01\0\0\0\x01a"), Err(FrameError::Compressed)));
    }

    #[test]
    fn an_oversized_body_is_not_read_to_its_end() {
        assert!(receive_all(&encode(&[0; 11])).is_ok());
        assert!(matches!(receive_all(&encode(&[0; 12])), Err(FrameError::Unreadable(_))));
        let mut long = iter::repeat_n(0, 1_000).map(Ok);
        assert!(matches!(receive(&mut long), Err(FrameError::Unreadable(_))));
        assert_eq!(long.count(), 1_000 - 17);
    }

    #[test]
    fn a_stream_that_fails_after_a_whole_frame_is_unreadable() {
        let body = encode(b"a").into_iter().map(Ok).chain([Err(io::Error::other("reset"))]);
        assert!(
            matches!(receive(body), Err(FrameError::Unreadable(it)) if it.to_string() == "reset")
        );
    }
}
