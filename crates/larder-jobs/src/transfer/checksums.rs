// SPDX-License-Identifier: Apache-2.0
//! Full-object checksums reported by stores.

use base64::{Engine, engine::general_purpose::STANDARD};
use crc_fast::CrcAlgorithm;
use larder_core::FileStatus;
use md5::{Digest as _, Md5};
use ring::digest;

/// Checksum algorithms as named in S3 headers, cheapest first.
const KINDS: [&str; 6] = ["crc64nvme", "crc32c", "crc32", "sha256", "sha1", "md5"];

/// Whether an entity tag looks like an MD5.
pub(crate) fn is_md5(tag: &str) -> bool {
    tag.len() == 32 && tag.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether both files have the same version, and that version is an MD5 or a multipart
/// ETag.
pub(crate) fn have_same_etag(one: &FileStatus, other: &FileStatus) -> bool {
    let tag = one.version.as_str();
    let (sum, parts) = tag.split_once('-').unwrap_or((tag, "1"));
    one.version == other.version && is_md5(sum) && parts.parse::<u32>().is_ok()
}

/// Compares the files by a checksum that both have. Returns `None` if they have none in common.
pub(crate) fn agree(one: &FileStatus, other: &FileStatus) -> Option<bool> {
    KINDS.iter().find_map(|kind| Some(reported(one, kind)?.eq(reported(other, kind)?)))
}

/// Returns whether an object's ETag derives from its content. With most encryption, it does not.
pub(super) fn has_plain_etag(status: &FileStatus) -> bool {
    status.attributes.is_some()
        && header(status, "x-amz-server-side-encryption").is_none_or(|it| it == "AES256")
        && header(status, "x-amz-server-side-encryption-customer-algorithm").is_none()
}

fn header<'a>(status: &'a FileStatus, wanted: &str) -> Option<&'a str> {
    let headers = &status.attributes.as_ref()?.passed_on;
    headers.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
}

fn reported<'a>(status: &'a FileStatus, kind: &str) -> Option<&'a str> {
    if kind == "md5" {
        return Some(status.version.as_str()).filter(|tag| has_plain_etag(status) && is_md5(tag));
    }
    // Use only full-object checksums, because a composite checksum depends on the part boundaries.
    let is_whole = match header(status, "x-amz-checksum-type") {
        Some(kind) => kind == "FULL_OBJECT",
        None => !status.version.as_str().contains('-'),
    };
    header(status, &format!("x-amz-checksum-{kind}")).filter(|sum| is_whole && !sum.contains('-'))
}

/// Computes a checksum and compares it with the one reported by the store.
pub(crate) struct ChecksumVerifier {
    pub(crate) kind: &'static str,
    expected: String,
    state: State,
}

enum State {
    /// A CRC and its length in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<digest::Context>),
    Md5(Md5),
}

impl ChecksumVerifier {
    /// Returns a verifier, or `None` if the store reports no full-object checksum.
    pub(crate) fn of(status: &FileStatus) -> Option<Self> {
        let (kind, expected) =
            KINDS.into_iter().find_map(|kind| Some((kind, reported(status, kind)?)))?;
        let crc = |kind, length| State::Crc(Box::new(crc_fast::Digest::new(kind)), length);
        let sha = |kind| State::Sha(Box::new(digest::Context::new(kind)));
        let state = match kind {
            "crc64nvme" => crc(CrcAlgorithm::Crc64Nvme, 8),
            "crc32c" => crc(CrcAlgorithm::Crc32Iscsi, 4),
            "crc32" => crc(CrcAlgorithm::Crc32IsoHdlc, 4),
            "sha256" => sha(&digest::SHA256),
            "sha1" => sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            _ => State::Md5(Md5::new()),
        };
        Some(Self { kind, expected: expected.to_owned(), state })
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match &mut self.state {
            State::Crc(sum, _) => sum.update(bytes),
            State::Sha(sum) => sum.update(bytes),
            State::Md5(sum) => sum.update(bytes),
        }
    }

    pub(crate) fn verify(self) -> bool {
        match self.state {
            State::Crc(sum, length) => {
                STANDARD.encode(&crc_fast::Digest::finalize(&sum).to_be_bytes()[8 - length..])
                    == self.expected
            }
            State::Sha(sum) => STANDARD.encode(sum.finish()) == self.expected,
            State::Md5(sum) => {
                u128::from_str_radix(&self.expected, 16)
                    == Ok(u128::from_be_bytes(sum.finalize().into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_core::{Attributes, UnixMillis, Version};

    use super::*;

    const MD5: &str = "25f9e794323b453885f5181f1b624d0b";

    fn file(tag: &str, name: &str, value: &str) -> FileStatus {
        let passed_on = vec![(format!("x-amz-{name}"), value.to_owned())];
        let attributes = Some(Box::new(Attributes { passed_on, ..Attributes::default() }));
        let version = Version::new(tag);
        let modified = UnixMillis(0);
        FileStatus { length: 9, version, modified, attributes, execute_bits: 0 }
    }

    #[test]
    fn each_kind_gives_its_check_value() {
        for status in [
            file("v", "checksum-crc32", "y/Q5Jg=="),
            file("v", "checksum-crc32c", "4waSgw=="),
            file("v", "checksum-crc64nvme", "rosUhgp5mIg="),
            file("v", "checksum-sha1", "98O8HYCOBHMq32eZZczDTKeuNEE="),
            file("v", "checksum-sha256", "FeKw08M4keuw8e9gnsQZQgwg4yDOlMZfvIwzEkSOsiU="),
            file(MD5, "server-side-encryption", "AES256"),
        ] {
            for (bytes, expected) in [(b"123456789", true), (b"123456780", false)] {
                let mut verifier =
                    ChecksumVerifier::of(&status).expect("the status has a checksum");
                bytes.chunks(4).for_each(|chunk| verifier.update(chunk));
                assert_eq!(verifier.verify(), expected, "{status:?}");
            }
        }
    }

    #[test]
    fn composite_checksums_and_encrypted_etags_are_ignored() {
        let plain = file(MD5, "checksum-crc32", "y/Q5Jg==");
        assert_eq!(agree(&plain, &file("v", "checksum-crc32", "AAAAAA==")), Some(false));
        assert_eq!(agree(&plain, &file("v-2", "checksum-crc32", "AAAAAA==-2")), None);
        assert_eq!(agree(&plain, &file(MD5, "server-side-encryption", "aws:kms")), None);
    }
}
