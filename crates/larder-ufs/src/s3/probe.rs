// SPDX-License-Identifier: Apache-2.0
//! Probes whether a store enforces a write precondition, with two requests on a scratch object: one
//! that must fail and one that must succeed.
//!
//! Scratch objects have random names in the mount's reserved directory. Credentials scoped to the
//! mount can access that directory, while listings, jobs and snapshots skip it. Every object
//! version that a probe creates is removed afterwards. If cleanup is known to be impossible, the
//! probe creates nothing and is inconclusive. The only cost of that is a HEAD request before each
//! conditional write. A probe is journaled, so that the next process cleans up after a crash.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{CONTENT_LENGTH, IF_MATCH, IF_NONE_MATCH},
};
use larder_core::{Error, ErrorKind, Key, Random, Result, path::SNAPSHOTS};
use larder_xml::{Element, XmlWriter};
use md5::{Digest, Md5};

use crate::{
    capabilities::MissingCapability,
    http::headers::{text, value},
    layer::budget::Access,
    layer::retry::{Repeat, Retrier},
    multipart::journal::ProbeJournalEntry,
};

use super::{
    client::S3Call, conditional::rejects_header, endpoint::encode_path,
    error_response::S3ErrorResponse, preconditions::PreconditionKind, store::S3Store, write::etag,
    xml,
};

/// The length of the random part of a scratch object's name.
const ID_DIGITS: usize = 16;
/// An ETag that no object has.
const WRONG_ETAG: &str = "\"00000000000000000000000000000000\"";
const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");

type Header<'a> = (HeaderName, &'a str);

impl S3Store {
    /// Returns whether the store enforces `kind`.
    ///
    /// Fails if the probe is inconclusive.
    pub(super) async fn probe(&self, kind: PreconditionKind) -> Result<bool> {
        let retrier = Retrier::foreground(self.client.http.clock());
        retrier.run(|error| error.kind() == ErrorKind::Unavailable, || self.probe_once(kind)).await
    }

    async fn probe_once(&self, kind: PreconditionKind) -> Result<bool> {
        let slash = if kind == PreconditionKind::MarkerAbsent { "/" } else { "" };
        let (mut probe, entry) = self.begin_probe(slash).await?;
        let verdict = Box::pin(probe.run(kind)).await;
        probe.finish(entry).await;
        verdict
    }

    /// Writes a scratch object with `headers`. Returns whether `is_applied` accepts the headers of
    /// the response, or else those of the object.
    pub(super) async fn probe_put(
        &self,
        headers: &[Header<'_>],
        is_applied: impl Fn(&HeaderMap) -> bool,
    ) -> Result<bool> {
        let (mut probe, entry) = self.begin_probe("").await?;
        let put = async {
            probe.check_can_delete().await?;
            let name = probe.name.clone();
            if is_applied(&probe.put(&name, headers).await?.headers) {
                return Ok(true);
            }
            let head = self.request("stat", S3Call::new(Method::HEAD, Some(&name))).await?;
            Ok(is_applied(head.headers()))
        };
        let verdict = Box::pin(put).await;
        probe.finish(entry).await;
        verdict
    }

    /// Names a scratch object, which ends with `suffix`, and journals it.
    async fn begin_probe(
        &self,
        suffix: &str,
    ) -> Result<(PreconditionProbe<'_>, Option<ProbeJournalEntry>)> {
        let id = Random::new().next();
        let key = Key::new(&format!("{SNAPSHOTS}probe-{id:0ID_DIGITS$x}{suffix}"))?;
        let name = self.client.endpoint.name_to_write(&key)?;
        // A full state disk must not make the probe inconclusive.
        let entry = match self.journal.get() {
            Some(journal) => journal.record_probe(&name).await.ok(),
            None => None,
        };
        Ok((PreconditionProbe { store: self, name, created: Vec::new(), upload: None }, entry))
    }

    /// Removes what the probe of an earlier process may have created, unless it belongs to another
    /// mount of the bucket.
    ///
    /// Fails if the store is unavailable.
    pub(super) async fn clean_up_interrupted_probe(&self, entry: &ProbeJournalEntry) -> Result<()> {
        let name = entry.name.clone();
        // An entry that was cut short would match the probes of other nodes.
        let id = name.strip_prefix(&format!("{}{SNAPSHOTS}probe-", self.client.endpoint.prefix()));
        if id.is_none_or(|id| id.len() < ID_DIGITS) {
            return Ok(());
        }
        let mut probe = PreconditionProbe { store: self, name, created: Vec::new(), upload: None };
        let remove = async {
            // In a versioned bucket these add delete markers, so `clean_up` lists all versions.
            probe.delete(&entry.name, &[]).await?;
            probe.delete(&probe.copy_source(), &[]).await?;
            probe.clean_up().await;
            Ok(())
        };
        match self.with_permit(Box::pin(remove)).await {
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => {
                tracing::warn!(object = entry.name, %error, "failed to clean up after a probe");
            }
            Ok(()) => {}
        }
        entry.remove().await;
        Ok(())
    }

    /// Checks with one object that [`Self::remove_scratch_versions`] would remove everything.
    pub(crate) async fn check_can_clean_up(&self, prefix: &str) -> Result<()> {
        let name = self.client.endpoint.name_to_write(&Key::new(prefix)?)?;
        let mut probe = PreconditionProbe { store: self, name, created: Vec::new(), upload: None };
        let checked = Box::pin(probe.check_can_clean_up()).await;
        probe.clean_up().await;
        checked
    }

    /// Removes what a versioned bucket has kept of the deleted objects below `prefix`.
    pub(crate) async fn remove_scratch_versions(&self, prefix: &str) -> Result<()> {
        let name = self.client.endpoint.name_to_write(&Key::new(prefix)?)?;
        let probe = PreconditionProbe { store: self, name, created: Vec::new(), upload: None };
        for (name, version) in probe.listed_versions().await.unwrap_or_default() {
            probe.erase(&name, version.as_deref()).await?;
        }
        Ok(())
    }

    /// Tests whether the store can list object versions. If it cannot, the S3 client records the
    /// missing capability.
    pub(super) async fn probe_versions(&self) -> Result<()> {
        let prefix = format!("{}{SNAPSHOTS}probe-", self.client.endpoint.prefix());
        let query = [("max-keys", "1"), ("prefix", prefix.as_str()), ("versions", "")];
        let call = S3Call::new(Method::GET, None).query(&query);
        self.request("list", call).await.map(drop)
    }

    /// Returns whether Object Lock would prevent deleting new objects, as far as the mount's
    /// credentials can determine.
    async fn retains_new_objects(&self) -> Result<bool> {
        let mut headers = self.opened_with.settings.write_headers.keys();
        if headers.any(|name| name.to_ascii_lowercase().starts_with("x-amz-object-lock-")) {
            return Ok(true);
        }
        let call = S3Call::new(Method::GET, None).query(&[("object-lock", "")]);
        let root = xml::parse(self.request("stat", call).await?.body());
        let has_default = |rule: &Element| rule.all("DefaultRetention").next().is_some();
        Ok(root.is_ok_and(|root| root.all("Rule").any(has_default)))
    }
}

fn version_id(headers: &HeaderMap) -> Option<String> {
    text(headers, &VERSION_ID).filter(|id| !id.is_empty())
}

struct PreconditionProbe<'a> {
    store: &'a S3Store,
    /// The key of the scratch object.
    name: String,
    /// Keys and version ids that may have been created and need cleanup.
    created: Vec<(String, Option<String>)>,
    /// The id of the open multipart upload, if any.
    upload: Option<String>,
}

struct ProbeResponse {
    headers: HeaderMap,
    document: Option<Element>,
}

impl PreconditionProbe<'_> {
    /// Returns the key of the object that the probe of a copy reads.
    fn copy_source(&self) -> String {
        format!("{}-source", self.name.trim_end_matches('/'))
    }

    async fn check_can_delete(&mut self) -> Result<()> {
        if self.store.retains_new_objects().await? {
            return Err(Error::unsupported("Object Lock would retain the scratch object"));
        }
        // First delete a nonexistent key, so that credentials without delete permission fail before
        // anything is created.
        self.delete(&format!("{}-absent", self.name.trim_end_matches('/')), &[]).await.map(drop)
    }

    async fn check_can_clean_up(&mut self) -> Result<()> {
        self.check_can_delete().await?;
        let name = self.name.clone();
        let version = version_id(&self.put(&name, &[]).await?.headers);
        let Some(version) = version.filter(|id| id != "null") else { return Ok(()) };
        let stays = format!("a version of {name} stays in the bucket, and so would many more");
        let listed = self.listed_versions().await;
        if self.store.lacks(MissingCapability::Versions) {
            return Ok(());
        }
        self.remove(&name, Some(&version)).await.map_err(|error| error.context(stays))?;
        listed.map(drop).ok_or_else(|| {
            Error::denied("cannot list versions to remove them; allow s3:ListBucketVersions")
        })
    }

    async fn run(&mut self, kind: PreconditionKind) -> Result<bool> {
        self.check_can_delete().await?;
        let absent = (IF_NONE_MATCH, "*");
        let wrong = (IF_MATCH, WRONG_ETAG);
        match kind {
            PreconditionKind::PutAbsent
            | PreconditionKind::MarkerAbsent
            | PreconditionKind::CompleteAbsent
            | PreconditionKind::CopyAbsent => Ok(self.accepts(kind, absent.clone()).await?
                == Some(true)
                && self.accepts(kind, absent).await? == Some(false)),
            PreconditionKind::PutPresent => Ok(self.accepts(kind, wrong).await? == Some(false)),
            PreconditionKind::PutVersion
            | PreconditionKind::CompleteVersion
            | PreconditionKind::CopyVersion
            | PreconditionKind::DeleteVersion
            | PreconditionKind::BatchDeleteVersion => {
                let right = etag(&self.put(&self.name.clone(), &[]).await?.headers);
                Ok(self.accepts(kind, wrong).await? == Some(false)
                    && self.accepts(kind, (IF_MATCH, &right)).await? == Some(true))
            }
        }
    }

    /// Returns whether the store executes a conditional request, or `None` if it rejects the
    /// header.
    async fn accepts(
        &mut self,
        kind: PreconditionKind,
        condition: Header<'_>,
    ) -> Result<Option<bool>> {
        let header = condition.0.clone();
        let reply = match kind {
            PreconditionKind::PutAbsent
            | PreconditionKind::PutVersion
            | PreconditionKind::PutPresent
            | PreconditionKind::MarkerAbsent => self.put(&self.name.clone(), &[condition]).await,
            PreconditionKind::CompleteAbsent | PreconditionKind::CompleteVersion => {
                let (id, parts) = self.open_upload().await?;
                let name = self.name.clone();
                let query = [("uploadId", id.as_str())];
                let call = S3Call::new(Method::POST, Some(&name)).query(&query);
                let completed = self.send_write(call, &[condition], &parts).await;
                if completed.is_ok() {
                    self.upload = None;
                }
                completed
            }
            PreconditionKind::CopyAbsent | PreconditionKind::CopyVersion => {
                let name = self.name.clone();
                let source = self.copy_source();
                self.put(&source, &[]).await?;
                let bucket = &self.store.client.endpoint.bucket;
                let source = format!("/{bucket}/{}", encode_path(&source));
                let source = (HeaderName::from_static("x-amz-copy-source"), source.as_str());
                self.send_write(S3Call::new(Method::PUT, Some(&name)), &[condition, source], "")
                    .await
            }
            PreconditionKind::DeleteVersion => self.delete(&self.name.clone(), &[condition]).await,
            PreconditionKind::BatchDeleteVersion => self.delete_in_batch(condition.1).await,
        };
        match reply {
            Ok(_) => Ok(Some(true)),
            Err(error) => match error.kind() {
                ErrorKind::Stale => Ok(Some(false)),
                ErrorKind::NotFound if kind == PreconditionKind::PutPresent => Ok(Some(false)),
                _ if rejects_header(&error, &header) => Ok(None),
                _ => Err(error),
            },
        }
    }

    async fn put(&mut self, name: &str, headers: &[Header<'_>]) -> Result<ProbeResponse> {
        let body = if name.ends_with('/') { "" } else { "x" };
        self.send_write(S3Call::new(Method::PUT, Some(name)), headers, body).await
    }

    async fn delete(&mut self, name: &str, headers: &[Header<'_>]) -> Result<ProbeResponse> {
        let reply = match self.send(S3Call::new(Method::DELETE, Some(name)), headers, "").await {
            // Treat a missing object as deleted. Some stores return 404 for it, whereas AWS returns
            // 204.
            Err(error) if error.kind() == ErrorKind::NotFound && headers.is_empty() => {
                ProbeResponse { headers: HeaderMap::new(), document: None }
            }
            reply => reply?,
        };
        self.created.extend(version_id(&reply.headers).map(|id| (name.to_owned(), Some(id))));
        Ok(reply)
    }

    async fn delete_in_batch(&mut self, etag: &str) -> Result<ProbeResponse> {
        let mut document = XmlWriter::fragment("Delete");
        document.open("Object");
        document.text("Key", &self.name);
        document.text("ETag", etag);
        document.close("Object");
        let body = document.finish("Delete");
        let call = S3Call::new(Method::POST, None).query(&[("delete", "")]);
        let reply = self.send(call, &[], &body).await?;
        let first = |name| reply.document.as_ref().and_then(|root| root.all(name).next());
        if let Some(code) = first("Error").and_then(|error| error.text("Code")) {
            let kind = match code {
                "PreconditionFailed" => ErrorKind::Stale,
                _ => ErrorKind::Unavailable,
            };
            return Err(Error::new(kind, "the store did not delete the scratch object"));
        }
        let marker = first("Deleted").and_then(|deleted| deleted.text("DeleteMarkerVersionId"));
        let marker = marker.filter(|id| !id.is_empty()).map(str::to_owned);
        self.created.extend(marker.map(|id| (self.name.clone(), Some(id))));
        Ok(reply)
    }

    /// Starts a one-part multipart upload. Returns its id and the XML body that completes it.
    async fn open_upload(&mut self) -> Result<(String, String)> {
        // Always start a new upload, because a store may discard one whose completion it rejected.
        self.abort().await;
        let call = S3Call::new(Method::POST, Some(&self.name)).query(&[("uploads", "")]);
        let begun = self.send(call, &[], "").await?.document;
        let id = begun.as_ref().and_then(|root| root.text("UploadId")).map(str::to_owned);
        let id = id.ok_or_else(|| Error::unavailable("the store returned no upload id"))?;
        self.upload = Some(id.clone());
        let query = [("partNumber", "1"), ("uploadId", id.as_str())];
        let call = S3Call::new(Method::PUT, Some(&self.name)).query(&query);
        let etag = etag(&self.send(call, &[], "x").await?.headers);
        Ok((id, xml::completion([(&*etag, None)])))
    }

    /// Sends a request that may create an object.
    async fn send_write(
        &mut self,
        call: S3Call<'_>,
        headers: &[Header<'_>],
        body: &str,
    ) -> Result<ProbeResponse> {
        let name = call.name.unwrap_or_default().to_owned();
        let reply = self.send(call, headers, body).await;
        let created = match &reply {
            Ok(reply) => (name, version_id(&reply.headers)),
            // Record the object for cleanup anyway, because the write may have succeeded with its
            // response lost.
            Err(error) if error.kind() == ErrorKind::Unavailable => (name, None),
            Err(_) => return reply,
        };
        if !self.created.contains(&created) {
            self.created.push(created);
        }
        reply
    }

    async fn send(
        &self,
        mut call: S3Call<'_>,
        headers: &[Header<'_>],
        body: &str,
    ) -> Result<ProbeResponse> {
        let store = self.store;
        call.is_probe = true;
        for (name, text) in headers {
            call.headers.insert(name, value(text)?);
        }
        if !body.is_empty() {
            // Batch deletes and buckets with Object Lock require a checksum.
            call.headers.insert("content-md5", value(&STANDARD.encode(Md5::digest(body)))?);
            call.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let operation = if call.method == Method::DELETE { "delete" } else { "write" };
        // A conditional request is repeated only if the store has not executed it. Google and R2
        // throttle the second write of an object within a second.
        let repeat: Repeat = match headers.is_empty() && call.method == Method::DELETE {
            true => Error::is_transient,
            false => |error| error.kind() == ErrorKind::Exhausted,
        };
        let call = call.repeatable(body);
        let send = || store.exchange(operation, call());
        let (head, bytes) = store.step(Access::Write(&self.name), repeat, send).await?.into_parts();
        let mut status = head.status;
        let headers = head.headers;
        let document = xml::parse(&bytes).ok();
        // Check the body for an error, because a copy or multipart completion can fail after the
        // 200 status has been sent.
        if status.is_success() && document.as_ref().is_some_and(|root| root.name == "Error") {
            status = StatusCode::INTERNAL_SERVER_ERROR;
        }
        if status.is_success() {
            return Ok(ProbeResponse { headers, document });
        }
        let what = format!("the scratch object {}", self.name);
        Err(S3ErrorResponse::new(status, &headers, &bytes)
            .into_error(&what, &store.client.endpoint))
    }

    async fn abort(&mut self) {
        if let Some(id) = self.upload.take() {
            self.store.record_and_abort(&self.name, &id).await;
        }
    }

    async fn finish(self, entry: Option<ProbeJournalEntry>) {
        self.clean_up().await;
        if let Some(entry) = entry {
            entry.remove().await;
        }
    }

    async fn clean_up(mut self) {
        self.abort().await;
        // In a versioned bucket, list the versions to delete, because responses may omit the new
        // version id (radosgw does for copies).
        if self.created.iter().any(|(_, version)| version.is_some())
            && let Some(listed) = self.listed_versions().await
        {
            self.created = listed;
        }
        let mut hidden = Vec::new();
        for (name, version) in &self.created {
            let Err(error) = self.erase(name, version.as_deref()).await else { continue };
            tracing::warn!(
                object = name,
                version,
                %error,
                "failed to delete scratch object from the store"
            );
            if version.is_some() && !hidden.contains(&name) && !name.ends_with("-absent") {
                hidden.push(name);
                // The version could not be deleted, so hide it from listings with a delete marker.
                // Ignore errors, since a warning was already logged.
                let _ = self.remove(name, None).await;
            }
        }
    }

    /// Returns all versions and delete markers of this probe's scratch objects, if the store can
    /// list them.
    async fn listed_versions(&self) -> Option<Vec<(String, Option<String>)>> {
        let store = self.store;
        let stem = self.name.trim_end_matches('/');
        let query = [("prefix", stem), ("versions", "")];
        let reply =
            store.request("list", S3Call::new(Method::GET, None).query(&query)).await.ok()?;
        let root = xml::parse(reply.body()).ok()?;
        let listed = root.all("DeleteMarker").chain(root.all("Version")).filter_map(|it| {
            let name = it.text("Key").filter(|name| name.starts_with(stem))?;
            Some((name.to_owned(), Some(it.text("VersionId")?.to_owned())))
        });
        Some(listed.collect::<Vec<_>>()).filter(|listed| !listed.is_empty())
    }

    async fn erase(&self, name: &str, version: Option<&str>) -> Result<()> {
        let marker = self.remove(name, version).await?;
        // In a versioned bucket, deleting without a version id only adds a delete marker. Remove
        // that marker, and then the object itself, whose version id is "null".
        if let (Some(marker), None) = (marker, version) {
            self.remove(name, Some(&marker)).await?;
            self.remove(name, Some("null")).await?;
        }
        Ok(())
    }

    /// Deletes an object or version, and returns the version id from the response.
    async fn remove(&self, name: &str, version: Option<&str>) -> Result<Option<String>> {
        let query = version.map(|id| ("versionId", id));
        let call = S3Call::new(Method::DELETE, Some(name)).query(query.as_slice());
        Ok(larder_core::optional(self.send(call, &[], "").await)?
            .and_then(|reply| version_id(&reply.headers)))
    }
}
