// SPDX-License-Identifier: Apache-2.0
//! Filters a store's XML documents (listings, results and errors) for the client.
//!
//! Each document is parsed and rebuilt from an allow-list of elements, with the mount's names in
//! place of the store's. A store may ignore the parameters that a policy has tested, so entries
//! outside `prefix` are dropped, and those beyond `delimiter` are grouped.

use std::{borrow::Cow, collections::BTreeSet};

use http::StatusCode;
use larder_client::MountRecord;
use larder_xml::Element;
use percent_encoding::percent_decode_str;

use crate::{
    allow_list::in_list, error::ErrorReply, list::Encoding, operation::Operation, redact::redact,
};

/// Elements that contain no bucket, key or account name, and pass through unchanged.
const NEUTRAL: &str = "ChecksumAlgorithm ChecksumCRC32 ChecksumCRC32C ChecksumCRC64NVME \
    ChecksumMD5 ChecksumSHA1 ChecksumSHA256 ChecksumSHA512 ChecksumType ChecksumXXHASH128 \
    ChecksumXXHASH3 ChecksumXXHASH64 Code DeleteMarker DeleteMarkerVersionId Delimiter ETag \
    EncodingType Initiated IsLatest IsRestoreInProgress IsTruncated LastModified MaxKeys MaxParts \
    MaxUploads NextPartNumberMarker NextUploadIdMarker NextVersionIdMarker Part PartNumber \
    PartNumberMarker RestoreExpiryDate RestoreStatus Size StorageClass UploadId UploadIdMarker \
    VersionId VersionIdMarker";
/// Elements of a listing or a DeleteResult that describe one key or common prefix.
const ENTRIES: &str = "CommonPrefixes DeleteMarker Deleted Error Upload Version";
/// Elements of an error document that pass through unchanged.
const DETAILS: &str = "ActualObjectSize ArgumentName Condition ETag Header MaxSizeAllowed \
    MinSizeAllowed PartNumber ProposedSize RangeRequested StorageClass UploadId VersionId";

/// Bucket settings that apply equally to all keys and name no key, bucket or user.
const UNIFORM_SETTINGS: &str = "abac accelerate default-storage-class encryption object-lock \
    ownershipControls policyStatus publicAccessBlock requestPayment versioning";

/// Determines what one request may see of the store's reply.
pub(super) struct ClientView {
    /// The bucket, as the client named it.
    pub(super) mount: String,
    /// What the store's names have in place of `directory`.
    pub(super) prefix: String,
    /// The mount's directory in the client's bucket.
    pub(super) directory: String,
    /// `None` for a bucket that is being created.
    pub(super) record: Option<MountRecord>,
    pub(super) operation: Operation,
    /// The key of the request; empty for bucket operations.
    pub(super) key: String,
    /// The `prefix` parameter of a listing, after `directory`.
    pub(super) listed: String,
    /// The `delimiter` parameter of a listing; empty if it has none.
    pub(super) delimiter: String,
    /// The base URL that the client used to reach this front end.
    pub(super) base: String,
    /// Whether the request is for the content of an annotation.
    pub(super) names_annotation: bool,
    /// Whether the caller has fewer permissions than an owner.
    pub(super) is_restricted: bool,
}

impl ClientView {
    /// Returns whether the store's bucket or key names differ from the client's.
    pub(super) fn is_renamed(&self) -> bool {
        let bucket = self.record.as_ref().and_then(|it| it.bucket.as_ref());
        bucket.is_some_and(|it| it.name != self.mount || self.prefix != self.directory)
    }

    /// Returns whether anything about the bucket must be hidden from the caller.
    pub(super) fn is_confined(&self) -> bool {
        self.is_restricted || self.is_renamed()
    }

    /// Rejects a read whose reply would reveal names outside the mount and cannot be rewritten.
    pub(super) fn check_is_visible(&self) -> Result<(), ErrorReply> {
        let is_hidden = match self.operation {
            // A torrent contains the store's name for the object and the address of its tracker.
            Operation::GetObjectTorrent => self.is_renamed(),
            Operation::Resource(it) if self.key.is_empty() && !self.prefix.is_empty() => {
                !in_list(UNIFORM_SETTINGS, it.parameter)
            }
            _ => false,
        };
        if !is_hidden {
            return Ok(());
        }
        Err(ErrorReply::denied(format!(
            "{} would reveal information outside mount '{}'; send the request to the store, or \
             mount the entire bucket under its own name",
            self.operation.name(),
            self.mount
        )))
    }

    /// Returns whether the store has listed the parts of another key's upload, as one would that
    /// finds an upload by its id alone.
    pub(super) fn lists_other_upload(&self, root: &Element) -> bool {
        let expected = format!(
            "{}{}",
            self.prefix,
            self.key.strip_prefix(&self.directory).unwrap_or_default()
        );
        // Stores differ in how they put control characters into XML.
        let is_comparable = root.name == "ListPartsResult" && !expected.contains(char::is_control);
        let differs = |key: &str| key != expected && decode_name(key, true) != expected;
        is_comparable && root.text("Key").is_some_and(|key| !key.is_empty() && differs(key))
    }

    /// Builds the error document for the client. `root` is `None` if the store or a proxy did not
    /// send XML.
    pub(super) fn error(&self, status: StatusCode, root: Option<Element>) -> Element {
        let root = root.filter(|it| it.name == "Error").unwrap_or_default();
        let reason = status.canonical_reason().unwrap_or("InternalError").replace(' ', "");
        let code = &*root.lossy_text("Code").unwrap_or(reason.into());
        let mount = self.mount.as_str();
        let mut children = vec![Element::new("Code", code)];
        children.extend(root.lossy_text("Message").map(|it| self.message(code, &it)));
        for child in &root.children {
            children.push(match child.name.as_str() {
                "BucketName" => Element::new("BucketName", mount),
                "Key" if !self.key.is_empty() => Element::new("Key", &self.key),
                name if in_list(DETAILS, name) => Element::new(name, &child.content()),
                _ => continue,
            });
        }
        children.push(Element::new("Resource", &format!("/{mount}/{}", self.key)));
        Element::with_children("Error", children)
    }

    fn message(&self, code: &str, text: &str) -> Element {
        // Replace the message: Amazon's AccessDenied messages reveal the mount's role, account and
        // policies.
        if code == "AccessDenied" && self.is_confined() {
            return Element::new("Message", "The store denied access");
        }
        let text = percent_decode_str(text).decode_utf8_lossy();
        let redacted = self.record.as_ref().map(|record| redact(record, &text));
        Element::new("Message", redacted.as_deref().unwrap_or(&text))
    }

    /// Filters a listing or a result document. Returns `None` if the next page of a truncated
    /// listing would start at a key before the listed prefix.
    pub(super) fn document(&self, mut root: Element) -> Option<Element> {
        if root.name == "Error" {
            return Some(self.error(StatusCode::INTERNAL_SERVER_ERROR, Some(root)));
        }
        let is_encoded = root.text("EncodingType") == Some("url");
        let listed = format!("{}{}", self.prefix, self.listed);
        let is_outside = |key: &str| strip_key_prefix(key, &listed, is_encoded).is_none();
        if let Some(next) =
            root.lossy_text("NextKeyMarker").filter(|it| !it.is_empty() && is_outside(it))
        {
            let next = decode_name(&next, is_encoded);
            if *next < *listed && root.text("IsTruncated") == Some("true") {
                return None;
            }
            root.children.retain(|it| !it.name.starts_with("Next") && it.name != "IsTruncated");
            root.children.push(Element::new("IsTruncated", "false"));
        }
        root.children.retain(|it| {
            let name = entry_name(it);
            // Skip the directory marker of the mount's root, whose key in the mount would be empty.
            let is_inside = |name| {
                !is_outside(name) && strip_key_prefix(name, &self.prefix, is_encoded) != Some("")
            };
            !in_list(ENTRIES, &it.name) || name.as_deref().is_some_and(is_inside)
        });
        self.group_by_delimiter(&mut root, &listed, is_encoded);
        self.filter(&mut root, is_encoded);
        Some(root)
    }

    /// Replaces the entries whose names continue after the delimiter with common prefixes.
    fn group_by_delimiter(&self, root: &mut Element, listed: &str, is_encoded: bool) {
        if self.delimiter.is_empty() {
            return;
        }
        let mut groups = BTreeSet::new();
        let mut is_regrouped = false;
        root.children.retain(|entry| {
            let name = entry_name(entry).filter(|_| in_list(ENTRIES, &entry.name));
            let name = name.as_deref().map(|it| decode_name(it, is_encoded));
            let rest = name.as_deref().and_then(|it| it.strip_prefix(listed));
            let group = rest.and_then(|it| it.split_once(&self.delimiter));
            groups.extend(group.map(|(first, _)| format!("{listed}{first}{}", self.delimiter)));
            is_regrouped |= group.is_some_and(|(_, deeper)| !deeper.is_empty());
            group.is_none()
        });
        let encoding = if is_encoded { Encoding::Url } else { Encoding::Raw };
        // The next page starts after the last group, so that its marker names nothing inside.
        if let Some(last) = groups.last().filter(|_| is_regrouped)
            && let Some(next) = root.children.iter_mut().find(|it| it.name == "NextKeyMarker")
            && decode_name(&next.content(), is_encoded).starts_with(last)
        {
            next.set_content(encoding.apply(&format!("{last}{}", char::MAX)));
            root.children.retain(|it| !in_list("NextUploadIdMarker NextVersionIdMarker", &it.name));
        }
        let prefixes = groups.iter().map(|it| Element::new("Prefix", &encoding.apply(it)));
        root.children.extend(prefixes.map(|it| Element::with_children("CommonPrefixes", vec![it])));
    }

    fn filter(&self, parent: &mut Element, is_encoded: bool) {
        let mount = self.mount.as_str();
        let code = parent.text("Code").map(str::to_owned);
        let is_annotation = matches!(self.operation, Operation::Resource(_));
        parent.children.retain_mut(|it| {
            match it.name.as_str() {
                "Bucket" | "Name" => it.set_content(mount),
                "Location" => it.set_content(format!("{}/{mount}/{}", self.base, self.key)),
                "Key" if !self.key.is_empty() => it.set_content(&self.key),
                "Key" | "KeyMarker" | "NextKeyMarker" | "Prefix" => {
                    let key = it.content().into_owned();
                    let rest = strip_key_prefix(&key, &self.prefix, is_encoded);
                    // A marker that is not set stays so.
                    let rest = rest.filter(|_| !key.is_empty() || it.name == "Prefix");
                    let encoding = if is_encoded { Encoding::Url } else { Encoding::Raw };
                    let name = rest.map(|rest| [&encoding.apply(&self.directory), rest].concat());
                    it.set_content(name.unwrap_or_default());
                }
                "Message" => *it = self.message(code.as_deref().unwrap_or_default(), &it.content()),
                "Initiator" | "Owner" => {
                    if self.is_confined() {
                        it.children =
                            ["ID", "DisplayName"].map(|name| Element::new(name, "larder")).into();
                    }
                    return true;
                }
                name if in_list(NEUTRAL, name) || in_list(ENTRIES, name) || is_annotation => {}
                _ => return false,
            }
            self.filter(it, is_encoded);
            true
        });
    }
}

/// Returns the key or the common prefix that an entry describes.
pub(super) fn entry_name(entry: &Element) -> Option<Cow<'_, str>> {
    entry.lossy_text("Key").or_else(|| entry.lossy_text("Prefix"))
}

/// Decodes a name in a listing. Its URL encoding has `+` for a space.
pub(super) fn decode_name(name: &str, is_encoded: bool) -> Cow<'_, str> {
    match is_encoded {
        true => percent_decode_str(&name.replace('+', " ")).decode_utf8_lossy().into_owned().into(),
        false => name.into(),
    }
}

/// Returns `key` without `prefix`, allowing for differences in which characters stores URL-encode.
fn strip_key_prefix<'a>(key: &'a str, prefix: &str, is_encoded: bool) -> Option<&'a str> {
    let decoded = || {
        prefix.bytes().try_fold(key, |rest, wanted| {
            let (byte, length) = match rest.bytes().next()? {
                b'%' => (u8::from_str_radix(rest.get(1..3)?, 16).ok()?, 3),
                b'+' => (b' ', 1),
                byte => (byte, 1),
            };
            rest.get(length..).filter(|_| byte == wanted)
        })
    };
    is_encoded.then(decoded).flatten().or_else(|| key.strip_prefix(prefix))
}
