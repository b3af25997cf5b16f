// SPDX-License-Identifier: Apache-2.0
//! The encoding of one answer: a 4-byte length, a JSON header of that length, the file data that
//! the header describes, and a 4-byte CRC-32C of header and data. Numbers are little-endian.

use bytes::Bytes;
use larder_core::{ByteRange, Error, Result, Version, checksum::crc32c_of_parts};
use larder_protocol::wire::{
    batch::{INLINE_MAX, InlineData, PeerAnswer},
    peer::PeerResponse,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum size of a header, which holds the metadata of one file.
const HEADER_MAX: u32 = 1 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Header {
    /// The position of the call in the request.
    index: usize,
    error: Option<String>,
    response: Option<PeerResponse>,
    data: Option<DataHeader>,
}

#[derive(Debug, Serialize, Deserialize)]
struct DataHeader {
    version: Version,
    range: ByteRange,
    unread: Vec<ByteRange>,
}

/// Encodes an answer as the three parts of its record.
pub(super) fn encode(index: usize, answer: Result<PeerAnswer>) -> Result<[Bytes; 3]> {
    let mut header = Header { index, ..Header::default() };
    let mut payload = Bytes::new();
    match answer {
        Ok(PeerAnswer { response, data }) => {
            header.response = response;
            if let Some(InlineData { version, range, unread, bytes }) = data {
                (header.data, payload) = (Some(DataHeader { version, range, unread }), bytes);
            }
        }
        Err(error) => header.error = Some(error.message().to_owned()),
    }
    let header = serde_json::to_vec(&header)
        .map_err(|error| Error::internal("failed to serialize an answer").with_source(error))?;
    let length = u32::try_from(header.len()).unwrap_or(u32::MAX).to_le_bytes();
    let checksum = crc32c_of_parts([&header[..], &payload[..]]).to_le_bytes();
    Ok([[&length[..], &header[..]].concat().into(), payload, checksum.to_vec().into()])
}

/// Reads and verifies one record. Returns the index of its call, and the answer.
///
/// Fails with `Corrupt` if the record is malformed or fails its checksum; `Unavailable` if it is
/// truncated.
pub(crate) async fn read(
    body: &mut (impl AsyncRead + Unpin),
) -> Result<(usize, Result<PeerAnswer>)> {
    let malformed = || Error::corrupt("peer sent a malformed answer");
    let interrupted = |error| Error::unavailable("peer's reply was interrupted").with_source(error);
    let length = body.read_u32_le().await.map_err(interrupted)?;
    if length > HEADER_MAX {
        return Err(malformed());
    }
    let mut text = vec![0; length as usize];
    body.read_exact(&mut text).await.map_err(interrupted)?;
    let Header { index, error, response, data } =
        serde_json::from_slice(&text).map_err(|error| malformed().with_source(error))?;
    let length = data.as_ref().map_or(0, |data| data.range.length());
    if length > INLINE_MAX {
        return Err(malformed());
    }
    let mut payload = vec![0; length as usize];
    body.read_exact(&mut payload).await.map_err(interrupted)?;
    let checksum = body.read_u32_le().await.map_err(interrupted)?;
    if checksum != crc32c_of_parts([&text[..], &payload[..]]) {
        return Err(Error::corrupt("checksum mismatch in an answer from a peer"));
    }
    if let Some(message) = error {
        return Ok((index, Err(Error::unavailable(message))));
    }
    let data = data.map(|DataHeader { version, range, unread }| InlineData {
        version,
        range,
        unread,
        bytes: payload.into(),
    });
    Ok((index, Ok(PeerAnswer { response, data })))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn decode(mut record: &[u8]) -> Result<(usize, Result<PeerAnswer>)> {
        read(&mut record).now_or_never().expect("a slice never waits")
    }

    #[test]
    fn every_truncation_and_bit_flip_is_detected() {
        let data = InlineData {
            version: Version::new("v1"),
            range: ByteRange::new(100, 110),
            unread: vec![ByteRange::new(102, 104)],
            bytes: Bytes::from_static(b"0123456789"),
        };
        let answer = PeerAnswer { response: None, data: Some(data.clone()) };
        let record = encode(7, Ok(answer)).expect("encodable").concat();
        let (index, answer) = decode(&record).expect("intact");
        assert_eq!((index, answer.expect("no failure").data), (7, Some(data)));
        for at in 0..record.len() {
            assert!(decode(&record[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = record.clone();
                flipped[at] ^= 1 << bit;
                assert!(decode(&flipped).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_failed_call_is_not_a_failed_record() {
        let record = encode(3, Err(Error::denied("no"))).expect("encodable").concat();
        assert!(matches!(decode(&record), Ok((3, Err(error))) if error.message() == "no"));
    }
}
