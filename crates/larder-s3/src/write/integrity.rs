// SPDX-License-Identifier: Apache-2.0
//! Verifies the object size and the checksums given in a CompleteMultipartUpload request.
//!
//! Checksums are computed while the parts stream to the store. A mismatch fails the stream before
//! its end, so the store keeps the old object. No checksums are stored with the staged parts.

use std::{collections::BTreeMap, fmt, vec};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{StreamExt, TryStreamExt, stream};
use http::HeaderMap;
use larder_client::write::ByteStream;
use s3s::{
    checksum::ChecksumHasher,
    dto::{CompletedMultipartUpload, CompletedPart},
};

use super::upload::{BodyError, finish_checksum, hasher, mismatch};
use crate::error::ErrorReply;

const OBJECT_SIZE: &str = "x-amz-mp-object-size";
const CHECKSUM_TYPE: &str = "x-amz-checksum-type";
const CRC32: &str = "x-amz-checksum-crc32";
const CRC32C: &str = "x-amz-checksum-crc32c";
const CRC64NVME: &str = "x-amz-checksum-crc64nvme";
const SHA1: &str = "x-amz-checksum-sha1";
const SHA256: &str = "x-amz-checksum-sha256";

/// Base64 checksums by the header name of their algorithm.
type Checksums = BTreeMap<&'static str, String>;

/// The object size and checksums that a CompleteMultipartUpload request declares.
pub(super) struct IntegrityExpectations {
    size: Option<u64>,
    object: Option<ObjectChecksum>,
    parts: Vec<Checksums>,
}

/// The expected checksum of the object, with a hasher for each possible checksum type (full-object
/// or composite).
struct ObjectChecksum {
    header: &'static str,
    value: String,
    /// Hashes the bytes of the object.
    full: Option<ChecksumHasher>,
    /// Hashes the checksums of the parts.
    composite: Option<ChecksumHasher>,
}

/// The state of the stream that [`IntegrityExpectations::verified`] returns.
struct IntegrityVerifier {
    object: Option<ObjectChecksum>,
    part_count: usize,
    current: Option<PartVerifier>,
    remaining: vec::IntoIter<(ByteStream, Checksums)>,
    fault: BodyError,
}

struct PartVerifier {
    body: ByteStream,
    expected: Checksums,
    hashers: BTreeMap<&'static str, ChecksumHasher>,
}

impl IntegrityExpectations {
    pub(super) fn parse(
        headers: &HeaderMap,
        manifest: &CompletedMultipartUpload,
    ) -> Result<Self, ErrorReply> {
        let size = header(headers, OBJECT_SIZE).map(|text| {
            let message = "x-amz-mp-object-size must be an integer that is not negative";
            text.parse().map_err(|_| ErrorReply::argument(OBJECT_SIZE, &text, message))
        });
        Ok(Self {
            size: size.transpose()?,
            object: ObjectChecksum::parse(headers)?,
            parts: manifest.parts.iter().flatten().map(checksums_of).collect(),
        })
    }

    pub(super) fn check_size(&self, length: u64) -> Result<(), ErrorReply> {
        let Some(size) = self.size.filter(|size| *size != length) else { return Ok(()) };
        let message = format!(
            "The provided '{OBJECT_SIZE}' header value {size} does not match what was computed: \
             {length}"
        );
        Err(ErrorReply::bad_request("InvalidRequest", message))
    }

    /// Concatenates the part bodies and verifies them. On a size or checksum mismatch, the stream
    /// fails and the reason is recorded in `fault`.
    pub(super) fn verified(self, bodies: Vec<ByteStream>, fault: &BodyError) -> ByteStream {
        let parts: Vec<_> = bodies.into_iter().zip(self.parts).collect();
        let verifier = IntegrityVerifier {
            object: self.object,
            part_count: parts.len(),
            current: None,
            remaining: parts.into_iter(),
            fault: fault.clone(),
        };
        let chunks = stream::try_unfold(verifier, |mut verifier| async move {
            Ok(verifier.next_chunk().await?.map(|chunk| (chunk, verifier)))
        });
        chunks.boxed()
    }
}

/// Formats the expectations canonically, as input to the completion request's fingerprint.
impl fmt::Display for IntegrityExpectations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(size) = self.size {
            writeln!(f, "size {size}")?;
        }
        if let Some(ObjectChecksum { header, value, .. }) = &self.object {
            writeln!(f, "object {header} {value}")?;
        }
        for (index, checksums) in self.parts.iter().enumerate() {
            for (header, value) in checksums {
                writeln!(f, "{index} {header} {value}")?;
            }
        }
        Ok(())
    }
}

impl ObjectChecksum {
    fn parse(headers: &HeaderMap) -> Result<Option<Self>, ErrorReply> {
        let invalid = |message| Err(ErrorReply::bad_request("InvalidRequest", message));
        let algorithms = [CRC32, CRC32C, CRC64NVME, SHA1, SHA256].into_iter();
        let mut named = algorithms.filter_map(|name| Some((name, header(headers, name)?)));
        let Some((name, value)) = named.next() else { return Ok(None) };
        if named.next().is_some() {
            return invalid("Expecting a single x-amz-checksum- header.");
        }
        let (is_full, is_composite) = match header(headers, CHECKSUM_TYPE).as_deref() {
            Some("FULL_OBJECT") => (true, false),
            Some("COMPOSITE") => (false, true),
            Some(_) => return invalid("Value for x-amz-checksum-type header is invalid."),
            // The checksum type given in CreateMultipartUpload is not stored, so accept every type
            // that S3 allows for this algorithm.
            None => (![SHA1, SHA256].contains(&name), name != CRC64NVME),
        };
        let full = hasher(name).filter(|_| is_full);
        let composite = hasher(name).filter(|_| is_composite);
        Ok(Some(Self { header: name, value, full, composite }))
    }

    fn check(self, part_count: usize) -> Result<(), ErrorReply> {
        // A composite checksum may have the number of parts as a suffix.
        let digest = self.value.strip_suffix(&format!("-{part_count}")).unwrap_or(&self.value);
        let matches = self.full.and_then(finish_checksum).is_some_and(|it| it == self.value)
            || self.composite.and_then(finish_checksum).is_some_and(|it| it == digest);
        if matches { Ok(()) } else { Err(mismatch(self.header)) }
    }
}

impl IntegrityVerifier {
    async fn next_chunk(&mut self) -> larder_core::Result<Option<bytes::Bytes>> {
        loop {
            let Some(mut part) = self.current.take().or_else(|| self.begin_part()) else {
                let checked = self.object.take().map_or(Ok(()), |it| it.check(self.part_count));
                return checked.map(|()| None).map_err(|refusal| self.fault.record(refusal));
            };
            if let Some(chunk) = part.body.try_next().await? {
                let full = self.object.as_mut().and_then(|it| it.full.as_mut());
                part.hashers.values_mut().chain(full).for_each(|it| it.update(&chunk));
                self.current = Some(part);
                return Ok(Some(chunk));
            }
            self.end_part(part).map_err(|refusal| self.fault.record(refusal))?;
        }
    }

    fn begin_part(&mut self) -> Option<PartVerifier> {
        let (body, expected) = self.remaining.next()?;
        let composite = self.object.as_ref().filter(|it| it.composite.is_some());
        let headers = expected.keys().copied().chain(composite.map(|it| it.header));
        let hashers = headers.filter_map(|header| Some((header, hasher(header)?))).collect();
        Some(PartVerifier { body, expected, hashers })
    }

    fn end_part(&mut self, part: PartVerifier) -> Result<(), ErrorReply> {
        for (header, hasher) in part.hashers {
            let computed = finish_checksum(hasher).unwrap_or_default();
            if part.expected.get(header).is_some_and(|expected| *expected != computed) {
                let message = "The checksum of one of the specified parts does not match the part.";
                return Err(ErrorReply::bad_request("InvalidPart", message));
            }
            let object = self.object.as_mut().filter(|it| it.header == header);
            if let Some(composite) = object.and_then(|it| it.composite.as_mut()) {
                composite.update(&BASE64_STANDARD.decode(computed).expect("it was just encoded"));
            }
        }
        Ok(())
    }
}

fn checksums_of(part: &CompletedPart) -> Checksums {
    let named = [
        (CRC32, &part.checksum_crc32),
        (CRC32C, &part.checksum_crc32c),
        (CRC64NVME, &part.checksum_crc64nvme),
        (SHA1, &part.checksum_sha1),
        (SHA256, &part.checksum_sha256),
    ];
    let named = named.into_iter().filter_map(|(header, value)| Some((header, value.clone()?)));
    named.filter(|(_, value)| !value.is_empty()).collect()
}

fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    let value = headers.get(name).filter(|value| !value.is_empty())?;
    Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
}
