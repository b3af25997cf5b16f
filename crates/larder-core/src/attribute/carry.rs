// SPDX-License-Identifier: Apache-2.0
//! Decides what a copy does with each attribute of its source: the copy keeps the attribute, or
//! drops it and reports the loss. A copy that would lose a protection is refused, and so is a move
//! that would lose anything.
//!
//! [`Route::carry`] alone makes this decision, for every kind of copy.

use super::catalog::{Attribute, Encryption, field};
use crate::{Attributes, Error, ErrorKind, Result, UnixMillis};

/// The stores that have the same attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFamily {
    /// Amazon S3 and compatible servers.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
    /// A local directory.
    Directory,
    /// A store in which Larder sets at most the access rights: HDFS and the read-only stores.
    Plain,
}

/// One end of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreProfile {
    /// The kind of store.
    pub family: StoreFamily,
    /// The store's address, if it is not the default.
    pub endpoint: Option<String>,
    /// The bucket of an S3 store; the mount's URI for any other.
    pub bucket: String,
}

/// How far a copy goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distance {
    /// Within one bucket or mount.
    SameBucket,
    /// To another bucket at the same S3 endpoint.
    SameStore,
    /// Anywhere else.
    OtherStore,
}

/// The two ends of a copy, and the user's choices about its attributes.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    /// The source's kind of store.
    pub from: StoreFamily,
    /// The destination's kind of store.
    pub to: StoreFamily,
    /// How the two stores are related.
    pub distance: Distance,
    /// Whether tags go to another store too.
    pub with_tags: bool,
    /// Whether the storage class goes to another store too.
    pub with_storage_class: bool,
    /// Whether protection that the destination may lack is left out, instead of being required.
    pub drops_protection: bool,
    /// Whether the source is removed afterwards, so that what the copy lacks is gone for good.
    pub removes_source: bool,
    /// Whether the source's store encrypts every object, so that nobody chose its own key.
    source_always_encrypts: bool,
    destination_always_encrypts: bool,
}

/// What a destination gives to each new file, and whether it can lock one.
#[derive(Debug, Clone, Default)]
pub struct StoreDefaults {
    /// The encryption of a file whose writer names none.
    pub encryption: Encryption,
    /// Whether the bucket has not revealed that encryption.
    pub hides_encryption: bool,
    /// The region of an S3 bucket, which is the only one whose KMS keys it can use.
    pub region: Option<String>,
    /// The `Cache-Control` of a file whose writer names none.
    pub cache_control: Option<String>,
    /// Whether the bucket has Object Lock, if that is known.
    pub supports_lock: Option<bool>,
}

/// The attributes of a copy.
#[derive(Debug, Clone, Default)]
pub struct Carried {
    /// What to write.
    pub attributes: Attributes,
    /// What the source has and the copy will not.
    pub dropped: Vec<Attribute>,
    /// The encryption that the destination's default has to provide.
    by_default: Encryption,
}

impl StoreProfile {
    /// Returns the profile of a path on this machine.
    pub fn local() -> Self {
        Self { family: StoreFamily::Directory, endpoint: None, bucket: String::new() }
    }

    /// Returns whether the store has the API of S3, but is not Amazon's.
    pub fn is_s3_compatible(&self) -> bool {
        self.family == StoreFamily::S3
            && self.endpoint.as_ref().is_some_and(|endpoint| !endpoint.contains(".amazonaws.com"))
    }

    fn always_encrypts(&self) -> bool {
        match self.family {
            StoreFamily::S3 => !self.is_s3_compatible(),
            StoreFamily::Google | StoreFamily::Azure => true,
            StoreFamily::Directory | StoreFamily::Plain => false,
        }
    }
}

impl Route {
    /// Returns the route between two stores, with the default choices.
    pub fn between(from: &StoreProfile, to: &StoreProfile) -> Self {
        let are_s3 = from.family == StoreFamily::S3 && to.family == StoreFamily::S3;
        let distance = if from == to {
            Distance::SameBucket
        } else if are_s3 && from.endpoint == to.endpoint {
            Distance::SameStore
        } else {
            Distance::OtherStore
        };
        Self {
            from: from.family,
            to: to.family,
            distance,
            with_tags: false,
            with_storage_class: false,
            drops_protection: false,
            removes_source: false,
            source_always_encrypts: from.always_encrypts(),
            destination_always_encrypts: to.always_encrypts(),
        }
    }

    /// Returns whether a copy on this route is written with an attribute, if its source has it.
    pub fn keeps(&self, kind: Attribute) -> bool {
        use StoreFamily::{Azure, Directory, Plain, S3};
        let is_same_family = self.from == self.to;
        let is_near = self.distance != Distance::OtherStore;
        match kind {
            Attribute::Permissions => true,
            Attribute::ContentHeaders | Attribute::UserMetadata | Attribute::ModificationTime => {
                self.to != Plain
            }
            Attribute::Expires => matches!(self.to, S3 | Directory),
            Attribute::Redirect => self.to == S3,
            Attribute::StorageClass => is_same_family && (is_near || self.with_storage_class),
            Attribute::Tags => matches!(self.to, S3 | Azure) && (is_near || self.with_tags),
            Attribute::Encryption | Attribute::Lock => {
                is_same_family && (is_near || !self.drops_protection)
            }
            // Grants name the accounts of one store, and could make a private backup public.
            Attribute::Acl | Attribute::Owner if self.from != Directory => {
                self.distance == Distance::SameBucket
            }
            Attribute::Acl | Attribute::Owner | Attribute::ExtendedAttributes => {
                self.to == Directory
            }
            // Whoever may start a copy must not be able to plant a privileged program.
            Attribute::Privileges => false,
        }
    }

    /// Returns the attributes for a copy of a file that has `source`.
    ///
    /// Fails with `Unsupported` if the copy would lose protection.
    pub fn carry(
        &self,
        mut source: Attributes,
        defaults: &StoreDefaults,
        now: UnixMillis,
    ) -> Result<Carried> {
        source.remove_expired_retention(now);
        let attributes = source.writable().unarchived();
        let mut carried = Carried { attributes, ..Carried::default() };
        if self.distance != Distance::SameBucket {
            self.use_default_encryption(&mut carried, defaults)?;
        }
        for kind in Attribute::ALL {
            let is_kept = match (kind, defaults.supports_lock) {
                (Attribute::Lock, Some(supports)) if self.distance != Distance::SameBucket => {
                    supports && self.from == self.to
                }
                (Attribute::Tags, _) => self.keeps(kind) && carried.attributes.tags.is_some(),
                _ => self.keeps(kind),
            };
            if is_kept || !carried.attributes.has(kind) {
                continue;
            }
            if kind.is_protection() && !self.drops_protection {
                return Err(Self::refusal(&[kind]));
            }
            // A file of Larder's own user has no owner that anybody chose.
            if kind != Attribute::Owner || carried.has_foreign_owner() {
                carried.dropped.push(kind);
            }
            carried.attributes.remove(kind);
        }
        let control = &mut carried.attributes.cache_control;
        *control = control.take().or_else(|| defaults.cache_control.clone());
        Ok(carried)
    }

    /// Returns the error for a copy that cannot have the protection of its source.
    pub fn refusal(lost: &[Attribute]) -> Error {
        Error::unsupported(format!(
            "the destination cannot keep the file's {}; choose one that can, or add \
             --drop-protection",
            Attribute::list(lost)
        ))
        .permanent()
    }

    /// Fails with `Unsupported` if the attributes `lost` would disappear with the source.
    pub fn check_losses(&self, lost: &[Attribute]) -> Result<()> {
        if lost.is_empty() || !self.removes_source || self.drops_protection {
            return Ok(());
        }
        let on_request = Self { with_tags: true, with_storage_class: true, ..*self };
        if lost.iter().all(|kind| on_request.keeps(*kind) && !self.keeps(*kind)) {
            return Err(Error::unsupported(format!(
                "the move would lose the file's {}; add --metadata tags,storage-class, or \
                 --drop-protection",
                Attribute::list(lost)
            ))
            .permanent());
        }
        Err(Self::refusal(lost))
    }

    /// Adds the likely cause to the `error` with which another store refused a protected copy.
    pub fn explain(&self, carried: &Carried, error: Error) -> Error {
        let names_key = self.distance != Distance::SameBucket
            && carried.attributes.field(field::S3_KEY).is_some();
        if names_key && error.kind() == ErrorKind::Denied {
            return error.context(
                "the copy with the file's KMS key was denied (a default KMS key of the \
                 destination would replace it)",
            );
        }
        let is_refusal = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Unsupported);
        if !is_refusal || self.distance != Distance::OtherStore || !carried.has_protection() {
            return error;
        }
        error.context(
            "the destination refused a copy with the file's encryption or lock (--drop-protection \
             leaves them out)",
        )
    }

    /// Leaves encryption to another bucket whose default is at least as strong. The source's key
    /// may belong to another region or account, and naming a weaker one would override the default.
    fn use_default_encryption(
        &self,
        carried: &mut Carried,
        defaults: &StoreDefaults,
    ) -> Result<()> {
        let own = carried.attributes.encryption();
        let is_implied = self.source_always_encrypts || self.destination_always_encrypts;
        if own == Encryption::StoreKey && is_implied {
            carried.attributes.remove(Attribute::Encryption);
        } else if own <= defaults.encryption {
            carried.attributes.remove(Attribute::Encryption);
            carried.by_default = own;
        } else if let Some(obstacle) = defaults.obstacle_to_key(&carried.attributes) {
            if !self.drops_protection {
                return Err(Error::unsupported(format!(
                    "the destination cannot take the file's KMS key, because {obstacle}, name a \
                     key in its mount's write_headers, or add --drop-protection"
                ))
                .permanent());
            }
            carried.attributes.remove(Attribute::Encryption);
            carried.dropped.push(Attribute::Encryption);
        }
        Ok(())
    }
}

impl StoreDefaults {
    /// Returns why a copy must not name the KMS key of `source`, and the first remedy.
    fn obstacle_to_key(&self, source: &Attributes) -> Option<&'static str> {
        let arn: Vec<_> = source.field(field::S3_KEY)?.split(':').collect();
        match (&arn[..], self.region.as_deref()) {
            _ if self.hides_encryption => {
                Some("it may have a key of its own; allow s3:GetEncryptionConfiguration")
            }
            (["arn", _, "kms", region, _, _], Some(own)) if *region != own => {
                Some("it is in another region; give it a default KMS key")
            }
            _ => None,
        }
    }
}

impl Carried {
    /// Returns the attributes of a copy that gets exactly `attributes`, and has lost none.
    pub fn whole(attributes: Attributes) -> Self {
        Self { attributes, ..Self::default() }
    }

    /// Returns the store-specific attributes that `copy` should have and lacks.
    pub fn missing_in(&self, copy: &Attributes) -> Vec<Attribute> {
        let is_missing = |kind: &Attribute| {
            self.attributes.is_missing_in(*kind, copy)
                || (*kind == Attribute::Encryption && copy.encryption() < self.by_default)
        };
        Attribute::ALL.into_iter().filter(is_missing).collect()
    }

    /// Returns whether a write may succeed without an attribute that matters. Some stores ignore
    /// the headers that they do not implement, and only root may give a file away.
    pub fn needs_check(&self) -> bool {
        let is_native = |kind| self.is_local() && self.attributes.has(kind);
        self.has_protection()
            || self.has_foreign_owner()
            || [Attribute::Acl, Attribute::ExtendedAttributes].into_iter().any(is_native)
    }

    /// Returns all that a new copy with the attributes `found` has lost.
    ///
    /// Fails with `Unsupported` if that includes protection.
    pub fn check(self, found: &Attributes) -> Result<Vec<Attribute>> {
        let mut lost = self.missing_in(found);
        // These are known only after a lookup of their own, or are the store's to choose.
        lost.retain(|kind| match kind {
            Attribute::Tags | Attribute::StorageClass => false,
            Attribute::Acl => self.is_local(),
            _ => true,
        });
        if lost.iter().any(|kind| kind.is_protection()) {
            lost.retain(|kind| kind.is_protection());
            return Err(Route::refusal(&lost).context("the store wrote an unprotected copy"));
        }
        Ok([self.dropped, lost].concat())
    }

    fn is_local(&self) -> bool {
        self.attributes.field(field::OWNER).is_some()
    }

    fn has_protection(&self) -> bool {
        self.missing_in(&Attributes::default()).into_iter().any(Attribute::is_protection)
    }

    /// Returns whether the file belongs to another user than the one that runs Larder.
    pub fn has_foreign_owner(&self) -> bool {
        let own = format!("{}:", rustix::process::geteuid().as_raw());
        self.attributes.field(field::OWNER).is_some_and(|owner| !owner.starts_with(&own))
            || self.attributes.field(field::HDFS_OWNER).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KMS: [(&str, &str); 2] = [(field::S3_ENCRYPTION, "aws:kms"), (field::S3_KEY, "hr")];
    const AES: [(&str, &str); 1] = [(field::S3_ENCRYPTION, "AES256")];

    fn with(fields: &[(&str, &str)]) -> Attributes {
        let passed_on = fields.iter().map(|(name, it)| ((*name).into(), (*it).into())).collect();
        Attributes { passed_on, ..Attributes::default() }
    }

    fn s3(endpoint: Option<&str>, bucket: &str) -> StoreProfile {
        let endpoint = endpoint.map(str::to_owned);
        let bucket = bucket.to_owned();
        StoreProfile { family: StoreFamily::S3, endpoint, bucket }
    }

    #[test]
    fn encryption_is_never_weakened() {
        let amazon = s3(None, "a");
        let private = s3(Some("http://minio"), "a");
        let other = s3(None, "b");
        let disk = StoreProfile::local();
        let none = Encryption::None;
        let key = Encryption::ManagedKey;
        for (from, to, source, encryption, written) in [
            (&amazon, &amazon, &KMS[..], key, Some(&KMS[..])),
            (&amazon, &other, &KMS, none, Some(&KMS)),
            (&amazon, &other, &KMS, key, Some(&[])),
            (&amazon, &other, &AES, key, Some(&[])),
            (&amazon, &disk, &AES, none, Some(&[])),
            (&amazon, &disk, &KMS, none, None),
            (&private, &disk, &AES, none, None),
        ] {
            let defaults = StoreDefaults { encryption, ..StoreDefaults::default() };
            let carried =
                Route::between(from, to).carry(with(source), &defaults, UnixMillis(0)).ok();
            assert_eq!(carried.map(|it| it.attributes), written.map(with), "{to:?} {source:?}");
        }
    }

    #[test]
    fn a_move_loses_nothing_unasked() {
        let copy = Route::between(&s3(None, "a"), &StoreProfile::local());
        let moved = Route { removes_source: true, ..copy };
        let lost = [Attribute::Tags];
        assert!(copy.check_losses(&lost).is_ok() && moved.check_losses(&[]).is_ok());
        assert!(moved.check_losses(&lost).is_err());
        assert!(Route { drops_protection: true, ..moved }.check_losses(&lost).is_ok());
    }

    #[test]
    fn retention_protects_until_it_ends() {
        let locked = with(&[
            (field::S3_LOCK_MODE, "COMPLIANCE"),
            (field::S3_RETAIN_UNTIL, "2024-02-29T12:00:01.000Z"),
        ]);
        let route = Route::between(&s3(None, "a"), &StoreProfile::local());
        let carry = |now| route.carry(locked.clone(), &StoreDefaults::default(), UnixMillis(now));
        assert!(carry(1_709_208_000_999).is_err());
        assert_eq!(carry(1_709_208_001_000).expect("no lock").dropped, []);
    }

    #[test]
    fn a_copy_must_have_the_encryption_that_was_left_to_its_bucket() {
        let defaults = StoreDefaults { encryption: Encryption::ManagedKey, ..Default::default() };
        let route = Route::between(&s3(None, "a"), &s3(None, "b"));
        let carried = route.carry(with(&KMS), &defaults, UnixMillis(0)).expect("a default key");
        assert_eq!(carried.missing_in(&with(&AES)), [Attribute::Encryption]);
        assert_eq!(carried.missing_in(&with(&[KMS[0], (field::S3_KEY, "backup")])), []);
    }
}
