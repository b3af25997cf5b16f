// SPDX-License-Identifier: Apache-2.0
//! The experiment that shows whether a store enforces a write precondition: a request on a scratch
//! object that has to fail, and one that has to succeed.
//!
//! Scratch objects have random names in the mount's reserved folder, so credentials limited to the
//! mount reach them, and listings, jobs and snapshots do not. Each version that a probe creates is
//! removed. Where that is foreseeably impossible, no object is created and the probe is
//! inconclusive, which only costs a HEAD before each conditional write.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{CONTENT_LENGTH, IF_MATCH, IF_NONE_MATCH},
};
use larder_core::{Error, ErrorKind, Key, Random, Result, path::SNAPSHOTS};
use md5::{Digest, Md5};

use crate::http::{Outgoing, headers::text};

use super::{
    client::Call,
    endpoint::encode_path,
    failure::Refusal,
    guard::Guard,
    over::is_about,
    parts::WAITS,
    store::S3Store,
    write::{etag, value},
    xml::{self, Element},
};

/// An ETag that no object has.
const WRONG_ETAG: &str = "\"00000000000000000000000000000000\"";
const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");

type Header<'a> = (HeaderName, &'a str);

impl S3Store {
    /// Whether the store enforces `guard`.
    ///
    /// # Errors
    /// Why the probe is inconclusive.
    pub(super) async fn probe(&self, guard: Guard) -> Result<bool> {
        let mut verdict = self.probe_once(guard).await;
        for wait in WAITS {
            if !is_transient(&verdict) {
                break;
            }
            self.client.http.clock().sleep(wait).await;
            verdict = self.probe_once(guard).await;
        }
        verdict
    }

    async fn probe_once(&self, guard: Guard) -> Result<bool> {
        let slash = if guard == Guard::MarkerAbsent { "/" } else { "" };
        let key = Key::new(&format!("{SNAPSHOTS}probe-{:016x}{slash}", Random::new().next()))?;
        let name = self.client.endpoint.name_to_write(&key)?;
        let mut probe = Probe { store: self, name, litter: Vec::new(), upload: None };
        let verdict = Box::pin(probe.run(guard)).await;
        probe.clean_up().await;
        verdict
    }

    /// Asks for versions; the client notes it if the store has none.
    pub(super) async fn probe_versions(&self) -> Result<()> {
        let prefix = format!("{}{SNAPSHOTS}probe-", self.client.endpoint.prefix());
        let query = [("max-keys", "1"), ("prefix", prefix.as_str()), ("versions", "")];
        let call = Call::new(Method::GET, None).query(&query);
        self.document(self.meter.count("list", self.client.send(call)).await?).await.map(drop)
    }

    /// Whether new objects are locked against removal, as far as the credentials can tell.
    async fn retains_new_objects(&self) -> Result<bool> {
        let mut headers = self.opened_with.0.write_headers.keys();
        if headers.any(|name| name.to_ascii_lowercase().starts_with("x-amz-object-lock-")) {
            return Ok(true);
        }
        let call = Call::new(Method::GET, None).query(&[("object-lock", "")]);
        let reply = self.meter.count("stat", self.client.send(call)).await?;
        let root = xml::parse(&self.document(reply).await?);
        let has_default = |rule: &Element| rule.all("DefaultRetention").next().is_some();
        Ok(root.is_ok_and(|root| root.all("Rule").any(has_default)))
    }
}

fn version_id(headers: &HeaderMap) -> Option<String> {
    text(headers, &VERSION_ID).filter(|id| !id.is_empty())
}

fn is_transient<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable)
}

struct Probe<'a> {
    store: &'a S3Store,
    /// The scratch object.
    name: String,
    /// Names and version ids of what may have been created.
    litter: Vec<(String, Option<String>)>,
    /// The multipart upload that is open.
    upload: Option<String>,
}

struct Reply {
    headers: HeaderMap,
    document: Option<Element>,
}

impl Probe<'_> {
    async fn run(&mut self, guard: Guard) -> Result<bool> {
        if self.store.retains_new_objects().await? {
            return Err(Error::unsupported("Object Lock would retain the scratch object"));
        }
        // Credentials that may not delete fail here, before there is anything to leave behind.
        self.delete(&format!("{}-absent", self.name.trim_end_matches('/')), &[]).await?;
        let (absent, wrong) = ((IF_NONE_MATCH, "*"), (IF_MATCH, WRONG_ETAG));
        match guard {
            Guard::PutAbsent | Guard::MarkerAbsent | Guard::CompleteAbsent | Guard::CopyAbsent => {
                Ok(self.accepts(guard, absent.clone()).await? == Some(true)
                    && self.accepts(guard, absent).await? == Some(false))
            }
            Guard::PutPresent => Ok(self.accepts(guard, wrong).await? == Some(false)),
            Guard::PutVersion
            | Guard::CompleteVersion
            | Guard::CopyVersion
            | Guard::DeleteVersion
            | Guard::BatchDeleteVersion => {
                let right = etag(&self.put(&self.name.clone(), &[]).await?.headers);
                Ok(self.accepts(guard, wrong).await? == Some(false)
                    && self.accepts(guard, (IF_MATCH, &right)).await? == Some(true))
            }
        }
    }

    /// Whether the store carries out a conditional request; `None`: it rejects the header.
    async fn accepts(&mut self, guard: Guard, condition: Header<'_>) -> Result<Option<bool>> {
        let header = condition.0.clone();
        let reply = match guard {
            Guard::PutAbsent | Guard::PutVersion | Guard::PutPresent | Guard::MarkerAbsent => {
                self.put(&self.name.clone(), &[condition]).await
            }
            Guard::CompleteAbsent | Guard::CompleteVersion => {
                let (id, parts) = self.open_upload().await?;
                let (name, query) = (self.name.clone(), [("uploadId", id.as_str())]);
                let call = Call::new(Method::POST, Some(&name)).query(&query);
                self.change(call, &[condition], &parts).await.inspect(|_| self.upload = None)
            }
            Guard::CopyAbsent | Guard::CopyVersion => {
                let (name, source) = (self.name.clone(), format!("{}-source", self.name));
                self.put(&source, &[]).await?;
                let bucket = &self.store.client.endpoint.bucket;
                let source = format!("/{bucket}/{}", encode_path(&source));
                let source = (HeaderName::from_static("x-amz-copy-source"), source.as_str());
                self.change(Call::new(Method::PUT, Some(&name)), &[condition, source], "").await
            }
            Guard::DeleteVersion => self.delete(&self.name.clone(), &[condition]).await,
            Guard::BatchDeleteVersion => self.delete_in_batch(condition.1).await,
        };
        match reply {
            Ok(_) => Ok(Some(true)),
            Err(error) => match error.kind() {
                ErrorKind::Stale => Ok(Some(false)),
                ErrorKind::NotFound if guard == Guard::PutPresent => Ok(Some(false)),
                _ if is_about(&error, &header) => Ok(None),
                _ => Err(error),
            },
        }
    }

    async fn put(&mut self, name: &str, headers: &[Header<'_>]) -> Result<Reply> {
        let body = if name.ends_with('/') { "" } else { "x" };
        self.change(Call::new(Method::PUT, Some(name)), headers, body).await
    }

    async fn delete(&mut self, name: &str, headers: &[Header<'_>]) -> Result<Reply> {
        let reply = match self.send(Call::new(Method::DELETE, Some(name)), headers, "").await {
            // Some stores answer so where Amazon's answers 204.
            Err(error) if error.kind() == ErrorKind::NotFound && headers.is_empty() => {
                Reply { headers: HeaderMap::new(), document: None }
            }
            reply => reply?,
        };
        self.litter.extend(version_id(&reply.headers).map(|id| (name.to_owned(), Some(id))));
        Ok(reply)
    }

    async fn delete_in_batch(&mut self, etag: &str) -> Result<Reply> {
        let (key, etag) = (xml::escape(&self.name), xml::escape(etag));
        let body = format!("<Delete><Object><Key>{key}</Key><ETag>{etag}</ETag></Object></Delete>");
        let call = Call::new(Method::POST, None).query(&[("delete", "")]);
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
        self.litter.extend(marker.map(|id| (self.name.clone(), Some(id))));
        Ok(reply)
    }

    /// Begins an upload of one part; answers its id and the document that completes it.
    async fn open_upload(&mut self) -> Result<(String, String)> {
        // A store may discard an upload whose completion it has refused.
        self.abort().await;
        let call = Call::new(Method::POST, Some(&self.name)).query(&[("uploads", "")]);
        let begun = self.send(call, &[], "").await?.document;
        let id = begun.as_ref().and_then(|root| root.text("UploadId")).map(str::to_owned);
        let id = id.ok_or_else(|| Error::unavailable("the store gave the upload no id"))?;
        self.upload = Some(id.clone());
        let query = [("partNumber", "1"), ("uploadId", id.as_str())];
        let call = Call::new(Method::PUT, Some(&self.name)).query(&query);
        let etag = xml::escape(&etag(&self.send(call, &[], "x").await?.headers));
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        Ok((id, format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>")))
    }

    /// Sends a request that may create an object.
    async fn change(
        &mut self,
        call: Call<'_>,
        headers: &[Header<'_>],
        body: &str,
    ) -> Result<Reply> {
        let name = call.name.unwrap_or_default().to_owned();
        let reply = self.send(call, headers, body).await;
        let litter = match &reply {
            Ok(reply) => (name, version_id(&reply.headers)),
            // Only the reply may have been lost.
            Err(error) if error.kind() == ErrorKind::Unavailable => (name, None),
            Err(_) => return reply,
        };
        if !self.litter.contains(&litter) {
            self.litter.push(litter);
        }
        reply
    }

    async fn send(&self, mut call: Call<'_>, headers: &[Header<'_>], body: &str) -> Result<Reply> {
        let store = self.store;
        for (name, text) in headers {
            call.headers.insert(name, value(text)?);
        }
        if !body.is_empty() {
            // Batch deletes and buckets with Object Lock demand a checksum.
            call.headers.insert("content-md5", value(&STANDARD.encode(Md5::digest(body)))?);
            call.headers.insert(CONTENT_LENGTH, body.len().into());
            call.body = Outgoing::whole(body.to_owned());
        }
        let operation = if call.method == Method::DELETE { "delete" } else { "write" };
        let reply = store.meter.count(operation, store.client.send(call)).await?;
        let (mut status, headers) = (reply.status(), reply.headers().clone());
        let bytes = store.document(reply).await?;
        let document = xml::parse(&bytes).ok();
        // A copy or a completion may fail after its status was sent.
        if status.is_success() && document.as_ref().is_some_and(|root| root.name() == "Error") {
            status = StatusCode::INTERNAL_SERVER_ERROR;
        }
        if status.is_success() {
            return Ok(Reply { headers, document });
        }
        let what = format!("the scratch object {}", self.name);
        Err(Refusal::new(status, &headers, &bytes).into_error(&what, &store.client.endpoint))
    }

    async fn abort(&mut self) {
        if let Some(id) = self.upload.take() {
            self.store.abort_noted(&self.name, &id).await;
        }
    }

    async fn clean_up(mut self) {
        self.abort().await;
        // Not every reply names the version that it made: radosgw's to a copy does not.
        if self.litter.iter().any(|(_, version)| version.is_some())
            && let Some(listed) = self.listed_versions().await
        {
            self.litter = listed;
        }
        let mut hidden = Vec::new();
        for (name, version) in &self.litter {
            let Err(error) = self.erase(name, version.as_deref()).await else { continue };
            tracing::warn!(object = name, version, %error, "a scratch object stays at the store");
            if version.is_some() && !hidden.contains(&name) && !name.ends_with("-absent") {
                hidden.push(name);
                // A delete marker at least takes it out of listings; the warning is given.
                let _ = self.remove(name, None).await;
            }
        }
    }

    /// All delete markers and versions of this probe, if the store lists them.
    async fn listed_versions(&self) -> Option<Vec<(String, Option<String>)>> {
        let (store, stem) = (self.store, self.name.trim_end_matches('/'));
        let query = [("prefix", stem), ("versions", "")];
        let listing = store.client.send(Call::new(Method::GET, None).query(&query));
        let reply = store.meter.count("list", listing).await.ok()?;
        let root = xml::parse(&store.document(reply).await.ok()?).ok()?;
        let listed = root.all("DeleteMarker").chain(root.all("Version")).filter_map(|it| {
            let name = it.text("Key").filter(|name| name.starts_with(stem))?;
            Some((name.to_owned(), Some(it.text("VersionId")?.to_owned())))
        });
        Some(listed.collect::<Vec<_>>()).filter(|listed| !listed.is_empty())
    }

    async fn erase(&self, name: &str, version: Option<&str>) -> Result<()> {
        let marker = self.remove(name, version).await?;
        // In a versioned bucket an object without an id is the version "null".
        if let (Some(marker), None) = (marker, version) {
            self.remove(name, Some(&marker)).await?;
            self.remove(name, Some("null")).await?;
        }
        Ok(())
    }

    /// Answers the version that the reply names.
    async fn remove(&self, name: &str, version: Option<&str>) -> Result<Option<String>> {
        let query = version.map(|id| ("versionId", id));
        let call = || Call::new(Method::DELETE, Some(name)).query(query.as_slice());
        let mut reply = self.send(call(), &[], "").await;
        if is_transient(&reply) {
            reply = self.send(call(), &[], "").await;
        }
        match reply {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            reply => Ok(version_id(&reply?.headers)),
        }
    }
}
