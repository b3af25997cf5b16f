// SPDX-License-Identifier: Apache-2.0
//! The attributes of S3 objects that depend on the bucket or cost a request: encryption, Object
//! Lock, tags and the ACL.
//!
//! A new object has only the encryption, lock and ACL that its request names or its bucket adds,
//! even if the object is a copy. So every write sends the encryption, lock and ACL in its
//! [`Attributes`].

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{CONTENT_LENGTH, RANGE},
};
use larder_core::{
    Attribute, Attributes, Error, ErrorKind, FileStatus, FixedCache, Key, Result, UnixMillis,
    Version,
    attribute::{Encryption, Lookups, StoreDefaults, field},
    path::SNAPSHOTS,
};
use larder_xml::Element;
use parking_lot::Mutex;

use crate::{http::headers::value, layer::budget::Access, metadata::encode_tags};

use super::{
    client::{S3Call, ServerKind},
    store::S3Store,
    xml,
};

/// The query of the requests for an object's tags.
const TAGGING: &[(&str, &str)] = &[("tagging", "")];
/// The bucket setting with the default encryption.
const ENCRYPTION: &str = "encryption";
/// How long a bucket's setting, or the ACL of an object that this mount wrote, is trusted.
const TRUSTED_FOR: Duration = Duration::from_secs(60);
/// Maximum number of written objects that are remembered.
const WRITTEN_MAX: usize = 4_096;
/// The bucket settings that are read: encryption, Object Lock and object ownership.
const SETTINGS: usize = 3;
/// Limits the response of a store that ignores `?acl` and sends the object.
const ACL_RANGE: &str = "bytes=0-65535";
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

/// What a store has recently learned, so that it can skip requests.
#[derive(Debug, Default)]
pub(super) struct AttributeMemory {
    /// The objects that were written without grants.
    written: FixedCache<String, WrittenObject, WRITTEN_MAX>,
    settings: FixedCache<&'static str, (BucketSetting, Duration), { 4 * SETTINGS }>,
    /// Whether the store has no ACLs.
    lacks_acls: AtomicBool,
    /// Whether any ACL could be read, so that a denial concerns only its own object.
    has_read_acl: AtomicBool,
    has_warned: AtomicBool,
    /// The object that this mount wrote last, and when the ACL of such an object was denied.
    last_written: Mutex<Option<String>>,
    acl_denied: Mutex<Option<Duration>>,
}

/// An object that this mount has written.
#[derive(Debug, Clone)]
struct WrittenObject {
    version: Version,
    /// The modification time, by the store's clock.
    modified: UnixMillis,
    /// The time of the write, by this node's monotonic clock.
    at: Duration,
}

#[derive(Debug, Clone)]
enum BucketSetting {
    Set(Element),
    Unset,
    /// The mount's credentials may not read the setting.
    Unknown,
}

impl S3Store {
    /// Returns the headers that give a new object the encryption, lock and ACL in `attributes`.
    pub(super) async fn protection_headers(&self, attributes: &Attributes) -> Result<HeaderMap> {
        let mut wanted =
            Attributes { passed_on: attributes.passed_on.clone(), ..Default::default() };
        // Amazon reports its own key for every object that has no other. Naming that key would
        // override a stronger default, and a bucket policy may forbid it.
        let has_default = self.is_amazon() || self.write_header(field::S3_ENCRYPTION).is_some();
        if wanted.encryption() == Encryption::StoreKey && has_default {
            wanted.remove(Attribute::Encryption);
        }
        wanted.remove_expired_retention(self.client.http.clock().now());
        if Box::pin(self.is_retained_by_default(&wanted)).await? {
            wanted.remove_retention();
        }
        let kinds = [Attribute::Encryption, Attribute::Lock, Attribute::Acl];
        let fields = kinds.into_iter().flat_map(|kind| wanted.fields(kind));
        let header = |(name, text): (&str, &str)| {
            let name = HeaderName::try_from(name)
                .map_err(|_| Error::invalid(format!("{name:?} is not a valid header name")))?;
            Ok((name, value(text)?))
        };
        fields.filter(|(name, _)| name.starts_with("x-amz-")).map(header).collect()
    }

    /// Returns whether [`S3Store::look_up`] may have to send a request.
    pub(crate) fn needs_lookup(
        &self,
        key: &Key,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> bool {
        let is_unknown = known.is_some_and(FileStatus::is_from_write)
            || (lookups.acl && self.may_have_acls())
            || (lookups.is_edit && self.client.server() == ServerKind::Amazon);
        lookups.tags || (is_unknown && !self.has_written(key, known))
    }

    /// Fetches what `known`, the object's metadata if any, does not include.
    pub(crate) async fn look_up(
        &self,
        key: &Key,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes> {
        let mut found = Attributes::default();
        let is_own = self.has_written(key, known);
        if !is_own && known.is_some_and(FileStatus::is_from_write) {
            let status = self.fetch_status(key).await?;
            found.absorb(&status.attributes.unwrap_or_default());
        }
        if lookups.is_edit && !is_own && self.has_annotations(key).await? {
            return Err(Error::unsupported(format!(
                "an edit would lose the annotations of {}; remove them, or write a new file",
                self.client.endpoint.uri(key)
            ))
            .permanent());
        }
        if lookups.tags {
            found.tags = self.tags(key).await?;
        }
        if lookups.acl && !is_own && self.may_have_acls() && !self.has_disabled_acls().await? {
            found.passed_on.extend(self.grants(key).await?);
        }
        Ok(found)
    }

    /// Returns the defaults of the mount and its bucket that matter for a copy of `source`.
    pub(crate) async fn defaults(&self, source: &Attributes) -> Result<StoreDefaults> {
        let cache_control = self.write_header("cache-control").map(str::to_owned);
        let mut defaults = StoreDefaults { cache_control, ..StoreDefaults::default() };
        if source.has(Attribute::Encryption) {
            let algorithm = match self.write_header(field::S3_ENCRYPTION) {
                Some(algorithm) => Some(algorithm.to_owned()),
                None => match self.setting(ENCRYPTION).await? {
                    BucketSetting::Set(root) => root.find_text("SSEAlgorithm"),
                    BucketSetting::Unset => None,
                    BucketSetting::Unknown => {
                        defaults.hides_encryption = true;
                        None
                    }
                },
            };
            defaults.region = Some(self.client.endpoint.region.clone());
            defaults.encryption = match algorithm.as_deref() {
                None => Encryption::None,
                Some("AES256") => Encryption::StoreKey,
                Some(_) => Encryption::ManagedKey,
            };
        }
        if source.has(Attribute::Lock) {
            defaults.supports_lock = match self.setting("object-lock").await? {
                BucketSetting::Set(root) => Some(root.text("ObjectLockEnabled") == Some("Enabled")),
                BucketSetting::Unset => Some(false),
                BucketSetting::Unknown => None,
            };
        }
        Ok(defaults)
    }

    /// Records that `key` was just written with `attributes`. Programs often rename a new file or
    /// set its mode, which then needs no request for its ACL.
    pub(super) fn record_written(&self, key: &Key, status: &FileStatus, attributes: &Attributes) {
        let Ok(name) = self.client.endpoint.name_to_find(key) else { return };
        if attributes.has(Attribute::Acl) {
            return self.forget_written(&name);
        }
        let entry = WrittenObject {
            version: status.version.clone(),
            modified: status.modified,
            at: self.client.http.clock().elapsed(),
        };
        *self.attribute_memory.last_written.lock() = Some(name.to_string());
        self.attribute_memory.written.insert(name.to_string(), entry);
    }

    /// Records that the object `name` may be changed by a request that Larder only forwards.
    pub(crate) fn forget_written(&self, name: &str) {
        self.attribute_memory.written.remove(name);
    }

    /// Returns an object's tags in `x-amz-tagging` format. Some stores do not support tags.
    pub(super) async fn tags(&self, key: &Key) -> Result<Option<String>> {
        Ok(self.tagging(key).await?.map(|(tags, _)| tags))
    }

    /// Returns an object's tags, if it has any, together with the store's tagging XML.
    pub(super) async fn tagging(&self, key: &Key) -> Result<Option<(String, String)>> {
        let name = self.client.endpoint.name_to_find(key)?;
        let query = [TAGGING, key.version_id().map(|it| ("versionId", it)).as_slice()].concat();
        let call = S3Call::new(Method::GET, Some(&name)).query(&query);
        let reply = self.request("stat", call).await?;
        if reply.status() == StatusCode::FORBIDDEN {
            return Err(self.error(&reply, &self.client.endpoint.uri(key)));
        }
        if reply.status() != StatusCode::OK {
            return Ok(None);
        }
        let tags = encode_tags(&xml::parse(reply.body())?);
        Ok(tags.map(|tags| (tags, String::from_utf8_lossy(reply.body()).into_owned())))
    }

    /// Writes the tagging XML `document` to a copy that has lost its tags. Does nothing if the copy
    /// has tags, or the credentials may not read them.
    pub(super) async fn restore_tags(&self, key: &Key, document: &str) -> Result<()> {
        match self.tagging(key).await {
            Ok(None) => {}
            Err(error) if error.kind() != ErrorKind::Denied => return Err(error),
            Ok(Some(_)) | Err(_) => return Ok(()),
        }
        let name = self.client.endpoint.name_to_write(key)?;
        let mut call = S3Call::new(Method::PUT, Some(&name)).query(TAGGING);
        call.headers.insert(CONTENT_LENGTH, document.len().into());
        let call = call.repeatable(document);
        let reply = self
            .step(Access::Write(&name), Error::is_transient, || self.exchange("write", call()))
            .await?;
        match reply.status().is_success() {
            true => Ok(()),
            false => Err(self
                .error(&reply, &self.client.endpoint.uri(key))
                .context("failed to restore the tags of a copy")),
        }
    }

    /// Returns whether `key` has annotations, which Amazon copies only in a single request.
    pub(super) async fn has_annotations(&self, key: &Key) -> Result<bool> {
        if self.client.server() != ServerKind::Amazon {
            return Ok(false);
        }
        let name = self.client.endpoint.name_to_find(key)?;
        let call = S3Call::new(Method::GET, Some(&name)).query(&[("annotation", "")]);
        let listed = xml::parse(self.request("stat", call).await?.body());
        Ok(listed.is_ok_and(|it| it.find_text("AnnotationName").is_some()))
    }

    fn has_written(&self, key: &Key, known: Option<&FileStatus>) -> bool {
        let name = self.client.endpoint.name_to_find(key).ok();
        let written = name.and_then(|name| self.attribute_memory.written.get(&*name));
        written.zip(known).is_some_and(|(WrittenObject { version, modified, at }, known)| {
            known.version == version
                && known.modified.0 / 1_000 <= modified.0 / 1_000
                && self.client.http.clock().elapsed() < at + TRUSTED_FOR
        })
    }

    /// Returns whether objects may have grants that a write has to repeat.
    fn may_have_acls(&self) -> bool {
        let mut names =
            self.opened_with.settings.write_headers.keys().map(|it| it.to_ascii_lowercase());
        let memory = &self.attribute_memory;
        let now = self.client.http.clock().elapsed();
        let is_denied = memory.acl_denied.lock().is_some_and(|at| now < at + TRUSTED_FOR);
        // MinIO reports one fixed ACL, and Google accepts no grants in S3's format.
        !(memory.lacks_acls.load(Ordering::Relaxed)
            || is_denied
            || self.client.server() == ServerKind::Minio
            || self.authority().ends_with("storage.googleapis.com")
            || names.any(|name| name == "x-amz-acl" || name.starts_with(field::S3_GRANT)))
    }

    async fn has_disabled_acls(&self) -> Result<bool> {
        if !self.is_amazon() {
            return Ok(false);
        }
        let BucketSetting::Set(root) = self.setting("ownershipControls").await? else {
            return Ok(false);
        };
        Ok(root.find_text("ObjectOwnership").as_deref() == Some("BucketOwnerEnforced"))
    }

    /// Returns the headers that repeat an object's ACL; none if it is private.
    async fn grants(&self, key: &Key) -> Result<Vec<(String, String)>> {
        let name = self.client.endpoint.name_to_find(key)?;
        let uri = self.client.endpoint.uri(key);
        let reply = self.request_acl(&name).await?;
        let memory = &self.attribute_memory;
        // The object may belong to another account. So a denial counts for the whole bucket only if
        // the ACL of an object that this mount wrote is denied too.
        let own = memory.last_written.lock().clone();
        if let Some(own) = own.filter(|_| reply.status() == StatusCode::FORBIDDEN)
            && !memory.has_read_acl.load(Ordering::Relaxed)
            && self.request_acl(&own).await?.status() == StatusCode::FORBIDDEN
        {
            *memory.acl_denied.lock() = Some(self.client.http.clock().elapsed());
        }
        match reply.status() {
            StatusCode::OK => {
                let root = xml::parse(reply.body());
                return Ok(root.map(|root| grant_headers(&root)).unwrap_or_default());
            }
            StatusCode::FORBIDDEN if !memory.has_warned.swap(true, Ordering::Relaxed) => {
                tracing::warn!(
                    uri,
                    "cannot read ACLs; ignore this unless the bucket uses them, in which case a \
                     rewritten or renamed object becomes private without s3:GetObjectAcl"
                );
            }
            StatusCode::NOT_IMPLEMENTED
            | StatusCode::METHOD_NOT_ALLOWED
            | StatusCode::PARTIAL_CONTENT => memory.lacks_acls.store(true, Ordering::Relaxed),
            _ => {}
        }
        Ok(Vec::new())
    }

    async fn request_acl(&self, name: &str) -> Result<http::Response<bytes::Bytes>> {
        let mut call = S3Call::new(Method::GET, Some(name)).query(&[("acl", "")]);
        call.headers.insert(RANGE, value(ACL_RANGE)?);
        let reply = self.request("stat", call).await?;
        self.attribute_memory.has_read_acl.fetch_or(reply.status().is_success(), Ordering::Relaxed);
        Ok(reply)
    }

    /// Returns whether the bucket retains a new object at least as `wanted` asks. Naming the
    /// retention would then shorten it, and needs a further permission.
    async fn is_retained_by_default(&self, wanted: &Attributes) -> Result<bool> {
        let Some(until) = wanted.retained_until() else { return Ok(false) };
        let BucketSetting::Set(root) = self.setting("object-lock").await? else { return Ok(false) };
        let number = |name| root.find_text(name).and_then(|it| it.parse::<u16>().ok());
        let days = [("Days", 1), ("Years", 366)]
            .map(|(name, days)| i64::from(number(name).unwrap_or(0)) * days);
        let end = self.client.http.clock().now().0 + (days[0] + days[1]) * DAY_MS;
        let mode = root.find_text("Mode");
        let modes = [Some("COMPLIANCE"), wanted.field(field::S3_LOCK_MODE)];
        Ok(mode.is_some() && modes.contains(&mode.as_deref()) && until.0 <= end)
    }

    /// Learns the bucket's default encryption without the permission to read it: the response that
    /// begins an upload names it.
    async fn probe_encryption(&self) -> Result<BucketSetting> {
        let name = format!("{}{SNAPSHOTS}probe-encryption", self.client.endpoint.prefix());
        let reply = self.probe_upload(&name, HeaderMap::new(), |_| true).await?;
        let algorithm = reply.headers().get(field::S3_ENCRYPTION).and_then(|it| it.to_str().ok());
        let rule = algorithm.map(|it| format!("<Rule><SSEAlgorithm>{it}</SSEAlgorithm></Rule>"));
        let rule = rule.and_then(|it| xml::parse(it.as_bytes()).ok());
        Ok(rule.map_or(BucketSetting::Unknown, BucketSetting::Set))
    }

    async fn setting(&self, name: &'static str) -> Result<BucketSetting> {
        let settings = &self.attribute_memory.settings;
        let now = self.client.http.clock().elapsed();
        settings.remove_if(name, |(_, at)| *at + TRUSTED_FOR <= now);
        let fetch = async {
            let query = [(name, "")];
            let call = S3Call::new(Method::GET, None).query(&query);
            let reply = self.request("stat", call).await?;
            let setting = match reply.status() {
                StatusCode::OK => {
                    xml::parse(reply.body()).map_or(BucketSetting::Unknown, BucketSetting::Set)
                }
                StatusCode::FORBIDDEN if name == ENCRYPTION => self.probe_encryption().await?,
                StatusCode::FORBIDDEN => BucketSetting::Unknown,
                _ => BucketSetting::Unset,
            };
            Ok((setting, now))
        };
        let (setting, _) = settings.get_or_insert_async(&name, fetch).await?;
        Ok(setting)
    }

    fn write_header(&self, name: &str) -> Option<&str> {
        let mut headers = self.opened_with.settings.write_headers.iter();
        headers
            .find(|(header, _)| header.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }
}

/// Converts an `AccessControlPolicy` to one header for each permission.
fn grant_headers(policy: &Element) -> Vec<(String, String)> {
    let owner = policy.child("Owner").and_then(|owner| owner.text("ID"));
    let mut headers = Vec::<(String, String)>::new();
    let mut is_private = true;
    for grant in policy.all("AccessControlList").flat_map(|list| list.all("Grant")) {
        let Some((grantee, permission)) = grant.child("Grantee").zip(grant.text("Permission"))
        else {
            continue;
        };
        let kinds = [("URI", "uri"), ("ID", "id"), ("EmailAddress", "emailAddress")];
        let Some((kind, who)) = kinds.into_iter().find_map(|(element, kind)| {
            Some((kind, grantee.text(element).filter(|it| !it.is_empty())?))
        }) else {
            continue;
        };
        is_private &= kind == "id" && owner.is_none_or(|owner| owner == who);
        let name = format!("{}{}", field::S3_GRANT, permission.to_lowercase().replace('_', "-"));
        match headers.iter_mut().find(|(header, _)| *header == name) {
            Some((_, all)) => all.push_str(&format!(", {kind}=\"{who}\"")),
            None => headers.push((name, format!("{kind}=\"{who}\""))),
        }
    }
    if is_private { Vec::new() } else { headers }
}
