// SPDX-License-Identifier: Apache-2.0
//! The kinds of attribute, and the fields of [`Attributes`] that belong to each.

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{Attributes, UnixMillis, identity};

/// The storage classes whose objects must be restored before they can be read.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// Names and name prefixes in [`Attributes::passed_on`]. Stores' headers keep their own names.
pub mod field {
    /// S3's encryption algorithm, and the prefix of its other encryption headers.
    pub const S3_ENCRYPTION: &str = "x-amz-server-side-encryption";
    /// The id of an S3 object's KMS key.
    pub const S3_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
    /// The prefix of S3's Object Lock headers.
    pub const S3_LOCK: &str = "x-amz-object-lock-";
    /// The retention mode of an S3 object.
    pub const S3_LOCK_MODE: &str = "x-amz-object-lock-mode";
    /// The end of an S3 object's retention, in RFC 3339 format.
    pub const S3_RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";
    /// The prefix of the headers that give an S3 object's ACL.
    pub const S3_GRANT: &str = "x-amz-grant-";
    /// The number of an S3 object's tags.
    pub const S3_TAG_COUNT: &str = "x-amz-tagging-count";
    /// The encryption scope of an Azure blob.
    pub const AZURE_SCOPE: &str = "x-ms-encryption-scope";
    /// The access tier that was set on an Azure blob.
    pub const AZURE_TIER: &str = "x-ms-access-tier";
    /// The prefix of the headers of an Azure blob's immutability policy.
    pub const AZURE_POLICY: &str = "x-ms-immutability-policy-";
    /// The end of that policy, as an HTTP date.
    pub const AZURE_RETAIN_UNTIL: &str = "x-ms-immutability-policy-until-date";
    /// Whether an Azure blob has a legal hold.
    pub const AZURE_HOLD: &str = "x-ms-legal-hold";
    /// The ACL of a file in an Azure account with a hierarchical namespace.
    pub const AZURE_ACL: &str = "x-ms-acl";
    /// The number of an Azure blob's index tags.
    pub const AZURE_TAG_COUNT: &str = "x-ms-tag-count";
    /// The Cloud KMS key of a Google object, without the key's version.
    pub const GOOGLE_KEY: &str = "x-goog-encryption-kms-key-name";
    /// The storage class of a Google object.
    pub const GOOGLE_CLASS: &str = "x-goog-storage-class";
    /// The ACL of a Google object, as the JSON API takes it.
    pub const GOOGLE_ACL: &str = "google-acl";
    /// The prefix of a hold on a Google object. The rest is its name in the JSON API.
    pub const GOOGLE_HOLD: &str = "google-hold:";
    /// The owner of a file in HDFS, unless that is the mount's own user.
    pub const HDFS_OWNER: &str = "hdfs-owner";
    /// The ACL of a file in HDFS, as `hdfs dfs -setfacl --set` takes it.
    pub const HDFS_ACL: &str = "hdfs-acl";
    /// The owner of a local file: `UID:GID`.
    pub const OWNER: &str = "posix-owner";
    /// The mode of a local directory, in octal.
    pub const DIRECTORY_MODE: &str = "posix-directory-mode";
    /// Present in a write if a program has set the mode, which a local file then does not inherit.
    pub const EXACT_MODE: &str = "posix-exact-mode";
    /// Like [`EXACT_MODE`], in the write or copy by which the FUSE mount renames a file.
    pub const RENAMED: &str = "posix-renamed";
    /// The prefix of an extended attribute that holds an ACL. The value is in Base64.
    pub const ACL: &str = "posix-acl:";
    /// The prefix of any other extended attribute. The value is in Base64.
    pub const XATTR: &str = "posix-xattr:";
    /// The prefix of `DEPTH:FIELD`, by which a snapshot records a field of a file's parent.
    pub const PARENT: &str = "posix-parent:";
    /// Present if a local file is setuid or setgid, or has capabilities.
    pub const PRIVILEGES: &str = "posix-privileges";
}

/// The kind of each name prefix in [`Attributes::passed_on`]. Other names, such as checksums,
/// describe one stored object and are never written.
const FIELDS: [(&str, Attribute); 21] = [
    (field::S3_ENCRYPTION, Attribute::Encryption),
    (field::AZURE_SCOPE, Attribute::Encryption),
    (field::GOOGLE_KEY, Attribute::Encryption),
    (field::S3_LOCK, Attribute::Lock),
    (field::AZURE_POLICY, Attribute::Lock),
    (field::AZURE_HOLD, Attribute::Lock),
    (field::GOOGLE_HOLD, Attribute::Lock),
    (field::S3_GRANT, Attribute::Acl),
    (field::ACL, Attribute::Acl),
    (field::AZURE_ACL, Attribute::Acl),
    (field::GOOGLE_ACL, Attribute::Acl),
    (field::HDFS_ACL, Attribute::Acl),
    (field::S3_TAG_COUNT, Attribute::Tags),
    (field::AZURE_TAG_COUNT, Attribute::Tags),
    (field::AZURE_TIER, Attribute::StorageClass),
    (field::GOOGLE_CLASS, Attribute::StorageClass),
    (field::OWNER, Attribute::Owner),
    (field::HDFS_OWNER, Attribute::Owner),
    (field::DIRECTORY_MODE, Attribute::Permissions),
    (field::XATTR, Attribute::ExtendedAttributes),
    (field::PRIVILEGES, Attribute::Privileges),
];
/// The values with which stores say that a hold or a count is absent.
const UNSET: [&str; 3] = ["OFF", "false", "0"];

/// A kind of attribute. A copy keeps or loses each kind as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Attribute {
    /// `Content-Type`, `-Encoding`, `-Language`, `-Disposition` and `Cache-Control`.
    #[display("content headers")]
    ContentHeaders,
    /// The `Expires` header.
    #[display("Expires header")]
    Expires,
    /// User metadata, apart from the mode and the modification time that it may hold.
    #[display("user metadata")]
    UserMetadata,
    /// The mode of a file or directory.
    #[display("permissions")]
    Permissions,
    /// The modification time that a user sees.
    #[display("modification time")]
    ModificationTime,
    /// S3's website redirect.
    #[display("website redirect")]
    Redirect,
    /// The storage class or access tier.
    #[display("storage class")]
    StorageClass,
    /// Object tags or blob index tags.
    #[display("tags")]
    Tags,
    /// Server-side encryption, with its key and context.
    #[display("encryption")]
    Encryption,
    /// Retention and legal hold.
    #[display("object lock")]
    Lock,
    /// The access control list of an object, a file or a directory.
    #[display("ACL")]
    Acl,
    /// The user and group that own a local file; the owner of a file in HDFS.
    #[display("owner")]
    Owner,
    /// The extended attributes of a local file.
    #[display("extended attributes")]
    ExtendedAttributes,
    /// The setuid and setgid bits and the capabilities of a local file.
    #[display("setuid, setgid or capabilities")]
    Privileges,
}

/// How a file is encrypted in its store, from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Encryption {
    /// The store reports no encryption.
    #[default]
    None,
    /// With a key that the store manages, as by SSE-S3.
    StoreKey,
    /// With a key that has its own access rules, as by SSE-KMS.
    ManagedKey,
}

/// Selects the attributes that cost a request of their own. The owner and the extended attributes
/// of a local file are always included.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lookups {
    /// Whether to fetch the tags.
    pub tags: bool,
    /// Whether to fetch an object's ACL. Its holds at Google and its owner in HDFS come with it.
    pub acl: bool,
    /// Whether an upload will replace the object, which is refused if it has annotations.
    pub is_edit: bool,
    /// Whether a job asks, so that readers go first.
    pub is_bulk: bool,
}

impl Attribute {
    /// Every kind.
    pub const ALL: [Self; 14] = [
        Self::ContentHeaders,
        Self::Expires,
        Self::UserMetadata,
        Self::Permissions,
        Self::ModificationTime,
        Self::Redirect,
        Self::StorageClass,
        Self::Tags,
        Self::Encryption,
        Self::Lock,
        Self::Acl,
        Self::Owner,
        Self::ExtendedAttributes,
        Self::Privileges,
    ];

    /// Returns whether the attribute protects a file, so that a copy without it is refused.
    pub fn is_protection(self) -> bool {
        matches!(self, Self::Encryption | Self::Lock)
    }

    /// Joins the names of `attributes` for a message.
    pub fn list(attributes: &[Self]) -> String {
        attributes.iter().map(Self::to_string).collect::<Vec<_>>().join(", ")
    }

    fn of_field(name: &str) -> Option<Self> {
        FIELDS.iter().find(|(prefix, _)| name.starts_with(prefix)).map(|(_, kind)| *kind)
    }

    fn of_user_metadata(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            "mode" | "larderposix" => Self::Permissions,
            "mtime" | "larderedit" | identity::FIELD => Self::ModificationTime,
            _ => Self::UserMetadata,
        }
    }
}

impl Attributes {
    /// Returns the value of a store-specific field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.passed_on.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Adds a store-specific field that has no value.
    pub fn set_flag(&mut self, name: &str) {
        if self.field(name).is_none() {
            self.passed_on.push((name.to_owned(), String::new()));
        }
    }

    /// Returns the store-specific fields of one kind that are set.
    pub fn fields(&self, kind: Attribute) -> impl Iterator<Item = (&str, &str)> {
        let fields = self.passed_on.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        fields.filter(move |(name, value)| {
            Attribute::of_field(name) == Some(kind) && !UNSET.contains(value)
        })
    }

    /// Returns whether one of the fields is known only after a lookup with [`Lookups::acl`].
    pub fn needs_acl_lookup(&self) -> bool {
        self.has(Attribute::Acl)
            || self.field(field::HDFS_OWNER).is_some()
            || self.fields(Attribute::Lock).any(|(name, _)| name.starts_with(field::GOOGLE_HOLD))
    }

    /// Returns the user metadata of one kind.
    pub fn user_metadata(&self, kind: Attribute) -> impl Iterator<Item = &(String, String)> {
        self.user.iter().filter(move |(name, _)| Attribute::of_user_metadata(name) == kind)
    }

    /// Returns what a snapshot has recorded about the file's parent with `depth` segments.
    #[must_use]
    pub fn parent(&self, depth: usize) -> Option<Self> {
        let prefix = format!("{}{depth}:", field::PARENT);
        let fields = self.passed_on.iter();
        let passed_on: Vec<_> = fields
            .filter_map(|(name, value)| Some((name.strip_prefix(&prefix)?.into(), value.clone())))
            .collect();
        (!passed_on.is_empty()).then(|| Self { passed_on, ..Self::default() })
    }

    /// Returns the mode of a local directory.
    pub fn directory_mode(&self) -> Option<u16> {
        u16::from_str_radix(self.field(field::DIRECTORY_MODE)?, 8).ok()
    }

    /// Returns whether this is a local directory that not everybody may list and enter.
    pub fn is_private_directory(&self) -> bool {
        self.directory_mode().is_some_and(|mode| mode & 0o055 != 0o055)
    }

    /// Returns whether the file has an attribute. Its tags may be only counted, and not yet known.
    pub fn has(&self, kind: Attribute) -> bool {
        let is_named = match kind {
            Attribute::ContentHeaders => {
                self.content_type.as_ref().is_some_and(|it| !it.ends_with("/octet-stream"))
                    || self.content_encoding.is_some()
                    || self.content_language.is_some()
                    || self.content_disposition.is_some()
                    || self.cache_control.is_some()
            }
            Attribute::Expires => self.expires.is_some(),
            Attribute::Redirect => self.website_redirect.is_some(),
            Attribute::StorageClass => {
                self.storage_class.as_ref().is_some_and(|it| it != "STANDARD")
            }
            Attribute::Tags => self.tags.is_some(),
            _ => self.user_metadata(kind).next().is_some(),
        };
        is_named || self.fields(kind).next().is_some()
    }

    /// Removes an attribute.
    pub fn remove(&mut self, kind: Attribute) {
        self.passed_on.retain(|(name, _)| Attribute::of_field(name) != Some(kind));
        self.user.retain(|(name, _)| Attribute::of_user_metadata(name) != kind);
        match kind {
            Attribute::ContentHeaders => {
                let headers = self.headers_mut().into_iter();
                headers.filter(|(name, _)| *name != "expires").for_each(|(_, it)| *it = None);
            }
            Attribute::Expires => self.expires = None,
            Attribute::Redirect => self.website_redirect = None,
            Attribute::StorageClass => self.storage_class = None,
            Attribute::Tags => self.tags = None,
            _ => {}
        }
    }

    /// Replaces the store-specific fields of one kind with those of `other`.
    pub fn take_fields(&mut self, kind: Attribute, other: &Self) {
        self.passed_on.retain(|(name, _)| Attribute::of_field(name) != Some(kind));
        self.passed_on.extend(other.fields(kind).map(|(name, it)| (name.into(), it.into())));
    }

    /// Adds the tags and store-specific fields that a separate lookup has found.
    pub fn absorb(&mut self, found: &Self) {
        for kind in Attribute::ALL.into_iter().filter(|it| found.fields(*it).next().is_some()) {
            self.take_fields(kind, found);
        }
        self.tags = found.tags.clone().or(self.tags.take());
    }

    /// Takes the encryption of `other` if that is stronger. Returns whether it was.
    pub fn inherit_encryption(&mut self, other: &Self) -> bool {
        let is_stronger = other.encryption() > self.encryption();
        if is_stronger {
            self.take_fields(Attribute::Encryption, other);
        }
        is_stronger
    }

    /// Returns the attributes without those that describe one stored object: its version id,
    /// checksums, and expiration, restore and replication status.
    #[must_use]
    pub fn writable(mut self) -> Self {
        self.passed_on.retain(|(name, _)| Attribute::of_field(name).is_some());
        Self { version_id: None, ..self }
    }

    /// Returns the attributes without a storage class that archives the object.
    ///
    /// A restored object still reports such a class. A copy or a new version that inherited the
    /// class could not be read.
    #[must_use]
    pub fn unarchived(mut self) -> Self {
        self.storage_class.take_if(|class| ARCHIVE_CLASSES.contains(&class.as_str()));
        self
    }

    /// Returns how the file is encrypted.
    pub fn encryption(&self) -> Encryption {
        match self.field(field::S3_ENCRYPTION) {
            Some("AES256") => Encryption::StoreKey,
            _ if self.has(Attribute::Encryption) => Encryption::ManagedKey,
            _ => Encryption::None,
        }
    }

    /// Returns whether `copy` lacks the file's store-specific value of one kind. Stronger
    /// encryption and longer retention will do.
    pub fn is_missing_in(&self, kind: Attribute, copy: &Self) -> bool {
        let differs = |name| self.field(name).is_some_and(|it| copy.field(name) != Some(it));
        match kind {
            Attribute::Encryption => {
                let key_fields = [field::S3_KEY, field::AZURE_SCOPE, field::GOOGLE_KEY];
                copy.encryption() < self.encryption() || key_fields.into_iter().any(differs)
            }
            Attribute::Lock => {
                self.fields(kind).any(|(name, own)| match (name, copy.field(name)) {
                    (_, None) => true,
                    (field::S3_RETAIN_UNTIL, _) => copy.retained_until() < self.retained_until(),
                    (_, Some(other)) => other != own && other != "COMPLIANCE",
                })
            }
            Attribute::Tags => self.tags.is_some() && self.sorted_tags() != copy.sorted_tags(),
            Attribute::StorageClass if self.storage_class.is_some() => {
                self.has(kind) && self.storage_class != copy.storage_class
            }
            _ => self.fields(kind).any(|(name, _)| differs(name)),
        }
    }

    /// Returns the end of an S3 object's retention, in whole seconds.
    pub fn retained_until(&self) -> Option<UnixMillis> {
        let until = OffsetDateTime::parse(self.field(field::S3_RETAIN_UNTIL)?, &Rfc3339).ok()?;
        Some(UnixMillis(until.unix_timestamp() * 1_000))
    }

    /// Removes a retention that has ended. It protects nothing, and S3 rejects it on a write.
    pub fn remove_expired_retention(&mut self, now: UnixMillis) {
        if self.retained_until().is_some_and(|until| until <= now) {
            self.remove_retention();
        }
    }

    /// Removes an S3 object's retention, but not its legal hold.
    pub fn remove_retention(&mut self) {
        let retention = [field::S3_LOCK_MODE, field::S3_RETAIN_UNTIL];
        self.passed_on.retain(|(name, _)| !retention.contains(&name.as_str()));
    }

    fn sorted_tags(&self) -> Vec<&str> {
        let mut tags: Vec<_> = self.tags.iter().flat_map(|it| it.split('&')).collect();
        tags.sort_unstable();
        tags
    }
}
