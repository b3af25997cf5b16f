// SPDX-License-Identifier: Apache-2.0
//! What the client calls a bucket or a key, and what the store does: a mount may have another name
//! than its bucket, and begin at a prefix.
//!
//! Documents are rewritten where they stand: of what a store says, only names change.

use bytes::Bytes;
use larder_client::MountRecord;
use s3s::dto::{Delete, TimestampFormat};

use crate::xml::{self, Document};

/// Elements that hold a key, or the beginning of one.
const KEYS: [&str; 5] = ["Key", "Prefix", "KeyMarker", "NextKeyMarker", "CommonPrefix"];
/// Elements that hold the name of the bucket.
const BUCKETS: [&str; 3] = ["Bucket", "BucketName", "Name"];

/// A place in a store, and its name here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Names {
    pub(super) mount: String,
    pub(super) bucket: String,
    /// What stands before every key; empty or ends with a slash.
    pub(super) prefix: String,
    /// Where the store answers; `None`: at Amazon.
    pub(super) endpoint: Option<String>,
    /// By which name the client reaches this face.
    pub(super) base: String,
}

impl Names {
    /// `None` where the mount's store has no S3 interface.
    pub(super) fn of(record: &MountRecord, base: String) -> Option<Self> {
        let bucket = record.bucket.clone()?;
        Some(Self {
            mount: record.name.to_string(),
            bucket: bucket.name,
            prefix: bucket.prefix,
            endpoint: record.endpoint.clone(),
            base,
        })
    }

    /// The name of a key at the store.
    pub(super) fn to_store(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// A document of the store as the client shall see it.
    pub(super) fn to_client(&self, document: &Bytes) -> Bytes {
        let Ok(text) = std::str::from_utf8(document) else { return document.clone() };
        let is_same = self.mount == self.bucket && self.prefix.is_empty();
        // The keys of tags are no keys of objects.
        if (is_same && !text.contains("<Location>")) || text.contains("<TagSet") {
            return document.clone();
        }
        let is_encoded = text.contains("<EncodingType>url<");
        let strip = |key: &str| {
            let rest = key.strip_prefix(&self.prefix);
            rest.or_else(|| behind_encoded(key, &self.prefix).filter(|_| is_encoded))
                .unwrap_or(key)
                .to_owned()
        };
        let mut text = text.to_owned();
        for name in KEYS {
            text = xml::replace(&text, name, strip);
        }
        for name in BUCKETS {
            text = xml::replace(&text, name, |_| self.mount.clone());
        }
        let key = xml::element(&text, "Key").unwrap_or_default();
        let here = format!("/{}/{key}", self.mount);
        text = xml::replace(&text, "Location", |_| format!("{}{here}", self.base));
        text = xml::replace(&text, "Resource", |_| here.clone());
        Bytes::from(text)
    }

    /// What the store is asked to remove. Written anew: of a client's document only what was
    /// understood of it may go to the store, or it would remove what the client did not name.
    pub(super) fn removal(&self, removal: &Delete) -> String {
        let mut document = Document::new("Delete");
        for object in &removal.objects {
            document.open("Object");
            document.text("Key", &self.to_store(&object.key));
            if let Some(version) = &object.version_id {
                document.text("VersionId", version);
            }
            if let Some(etag) = &object.e_tag {
                document.text("ETag", &format!("\"{}\"", etag.value()));
            }
            let mut time = Vec::new();
            let told = object.last_modified_time.as_ref();
            if told.is_some_and(|told| told.format(TimestampFormat::HttpDate, &mut time).is_ok()) {
                document.text("LastModifiedTime", &String::from_utf8_lossy(&time));
            }
            if let Some(size) = object.size {
                document.value("Size", size);
            }
            document.close("Object");
        }
        if let Some(quiet) = removal.quiet {
            document.value("Quiet", quiet);
        }
        document.finish("Delete")
    }
}

/// What follows a prefix in a key that is URL-encoded; stores differ in what they encode.
fn behind_encoded<'a>(key: &'a str, prefix: &str) -> Option<&'a str> {
    prefix.bytes().try_fold(key, |rest, wanted| {
        let (byte, length) = match rest.bytes().next()? {
            b'%' => (u8::from_str_radix(rest.get(1..3)?, 16).ok()?, 3),
            b'+' => (b' ', 1),
            byte => (byte, 1),
        };
        rest.get(length..).filter(|_| byte == wanted)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(mount: &str, prefix: &str) -> Names {
        Names {
            mount: mount.into(),
            bucket: "bucket".into(),
            prefix: prefix.into(),
            endpoint: None,
            base: "http://here:1".into(),
        }
    }

    #[test]
    fn documents_tell_the_names_of_the_client() {
        let told = "<R><Location>http://s3/bucket/p/a%26</Location><Bucket>bucket</Bucket>\
            <Key>p/a&amp;</Key><ETag>\"p/\"</ETag></R>";
        let seen = "<R><Location>http://here:1/lake/a&amp;</Location><Bucket>lake</Bucket>\
            <Key>a&amp;</Key><ETag>\"p/\"</ETag></R>";
        assert_eq!(names("lake", "p/").to_client(&Bytes::from(told)), seen);
        let same = Bytes::from("<R><Bucket>bucket</Bucket><Key>p/a</Key></R>");
        assert_eq!(names("bucket", "").to_client(&same), same);
    }

    #[test]
    fn what_is_removed_lies_below_the_prefix_however_it_is_written() {
        let sent = "<Delete><Object><Key >it&#39;s &lt;b</Key ></Object><Object><VersionId>7\
            </VersionId><Key>c</Key></Object><Quiet>true</Quiet></Delete>";
        let removal: Delete = crate::write::forward::parse(sent.as_bytes()).expect("understood");
        let stored = names("lake", "p/").removal(&removal);
        let inside = stored.split_once("2006-03-01/\">").expect("a name space").1;
        assert_eq!(
            inside,
            "<Object><Key>p/it's &lt;b</Key></Object><Object><Key>p/c</Key>\
            <VersionId>7</VersionId></Object><Quiet>true</Quiet></Delete>"
        );
    }
}
