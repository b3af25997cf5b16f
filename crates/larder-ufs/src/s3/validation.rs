// SPDX-License-Identifier: Apache-2.0
//! Rejects requests that a store would apply to a different object than the one they name.
//!
//! Larder authorizes a request by its key, but the store executes it with the mount's credentials.
//! Some stores execute certain metadata as commands, or resolve keys as file paths. A request could
//! use either behaviour to bypass the access policy and escape the mount's prefix. Every request is
//! therefore validated here, whether it comes from a client, the mount or a job.
//!
//! The store's name says nothing about the proxies in front of it, so each [`KeyForm`] is probed
//! when a request first needs it. The probe asks for an object that exists, the *witness*, under
//! aliases of that form, such as `x/../witness`. The form is safe only if no alias is found. A form
//! that is rejected in a URL is not safe: it could still be resolved in a copy source or a body.
//!
//! The witness comes from a listing, so read-only credentials are enough. Only a change to a mount
//! without any object creates one, in the mount's reserved directory.

use std::time::Duration;

use http::{HeaderName, Method, Response, StatusCode, header::ETAG};
use hyper::body::Incoming;
use larder_core::{Error, Random, Result, path::SNAPSHOTS};
use percent_encoding::percent_decode_str;
use tokio::sync::Mutex;

use crate::{
    adapter::{KeyForm, has_dot_segment},
    http::headers::text,
};

use super::{
    client::{BucketClient, S3Call, ServerKind},
    head::META,
    xml,
};

/// Prefixes of user metadata names that some stores execute as commands. Such names are rejected
/// for every store, because a proxy can hide which implementation is behind it. SeaweedFS and
/// Garage execute no metadata.
const COMMANDS: [&str; 5] = [
    // MinIO extracts the body as a tar archive at the bucket root.
    "snowball-auto-extract",
    "minio-snowball-",
    // MinIO serves the request as a speed test, even while the service is frozen.
    "minio-object-perf",
    // MinIO keeps its encryption and replication state under such names.
    "x-minio-internal-",
    // Ceph replication tools use this to set the id of the new version.
    "rgwx-version-id",
];

/// Parameters of a listing that a store may resolve as a path to start from.
const MARKERS: [&str; 4] = ["continuation-token", "key-marker", "marker", "start-after"];

/// A key or a prefix in a request that is safe only if the store keeps its form as it is.
#[derive(Debug)]
pub(super) struct AmbiguousKey {
    pub(super) name: String,
    pub(super) form: KeyForm,
    pub(super) usage: KeyUsage,
}

/// What a request does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyUsage {
    /// Reads or lists current objects.
    Lookup,
    /// Reads anything else.
    OtherRead,
    Change,
}

/// Validates a request's user metadata and its upload and version ids. Returns what is ambiguous in
/// its key, its copy source, and the prefix and start of a listing.
pub(super) fn check_call(call: &S3Call<'_>) -> Result<Vec<AmbiguousKey>> {
    let parameters = || call.query.iter().map(|(name, _)| *name);
    call.headers.keys().map(HeaderName::as_str).chain(parameters()).try_for_each(check_metadata)?;
    let is_read = matches!(call.method, Method::GET | Method::HEAD);
    let is_other = |it| matches!(it, "select" | "uploadId" | "uploads" | "versionId" | "versions");
    let usage = match (is_read || parameters().any(|it| it == "select"), parameters().any(is_other))
    {
        (true, false) => KeyUsage::Lookup,
        (true, true) => KeyUsage::OtherRead,
        (false, _) => KeyUsage::Change,
    };
    let mut found = Vec::new();
    add_forms(&mut found, call.name.unwrap_or_default(), usage);
    if let Some(source) = call.headers.get("x-amz-copy-source") {
        let source = String::from_utf8_lossy(source.as_bytes());
        let (name, version) = source.split_once("?versionId=").unwrap_or((&source, ""));
        let name = percent_decode_str(name).decode_utf8_lossy();
        add_forms(&mut found, name.trim_start_matches('/'), usage);
        check_id(&percent_decode_str(version).decode_utf8_lossy())?;
    }
    for (name, value) in call.query {
        // The last segment of a prefix or a marker is an incomplete name.
        let directory = &value[..value.rfind(['/', '\\']).map_or(0, |at| at + 1)];
        match *name {
            "uploadId" | "versionId" | "upload-id-marker" | "version-id-marker" => check_id(value)?,
            "prefix" => add_forms(&mut found, directory, usage),
            name if MARKERS.contains(&name) && has_dot_segment(directory) => {
                add_forms(&mut found, directory, KeyUsage::OtherRead);
            }
            _ => {}
        }
    }
    Ok(found)
}

/// Validates the version ids in the body of a DeleteObjects request, and returns what is ambiguous
/// in its keys.
pub(super) fn check_batch_delete(document: &[u8]) -> Result<Vec<AmbiguousKey>> {
    let mut found = Vec::new();
    for object in xml::parse(document)?.all("Object") {
        add_forms(&mut found, &object.lossy_text("Key").unwrap_or_default(), KeyUsage::Change);
        check_id(object.text("VersionId").unwrap_or_default())?;
    }
    Ok(found)
}

fn add_forms(found: &mut Vec<AmbiguousKey>, name: &str, usage: KeyUsage) {
    let forms = KeyForm::ALL.into_iter().filter(|form| form.is_in(name));
    found.extend(forms.map(|form| AmbiguousKey { name: name.to_owned(), form, usage }));
}

fn check_metadata(header: &str) -> Result<()> {
    let Some((prefix, name)) = header.split_at_checked(META.len()) else { return Ok(()) };
    if !prefix.eq_ignore_ascii_case(META) {
        return Ok(());
    }
    // Treat underscores as hyphens, because some servers and proxies convert them.
    let normalized = name.to_ascii_lowercase().replace('_', "-");
    if COMMANDS.iter().any(|command| normalized.starts_with(command)) {
        return Err(Error::invalid(format!(
            "the metadata '{name}' is not allowed, because some stores execute it as a command; \
             remove or rename it"
        )));
    }
    Ok(())
}

/// Rejects ids with dot segments, because file-based stores use upload and version ids as file
/// names.
fn check_id(id: &str) -> Result<()> {
    if has_dot_segment(id) {
        return Err(Error::invalid(
            "the version or upload id has a `.` or `..` segment; send the id from the store",
        ));
    }
    Ok(())
}

/// How long a verdict is used, because the proxies in front of a store can change.
const VERDICT_LIFETIME: Duration = Duration::from_secs(600);
/// Maximum number of listed objects that are tried as the witness.
const WITNESSES_MAX: usize = 4;
/// Maximum size of the listing of 100 keys, in bytes.
const LISTING_MAX: usize = 1 << 20;

/// What is known of each form, with the time until which it holds. Locked during a probe.
#[derive(Debug, Default)]
pub(super) struct KeyVerdicts(Mutex<[Option<(Verdict, Duration)>; KeyForm::ALL.len()]>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Verbatim,
    Rejected,
    /// An alias led to the witness. This verdict never expires, so that a client which can remove
    /// the witness during a probe gets no further attempts.
    Resolved,
}

impl BucketClient {
    /// Fails unless the store is known to take each of these keys verbatim.
    pub(super) async fn check_keys(&self, keys: Vec<AmbiguousKey>) -> Result<()> {
        if keys.is_empty() || self.endpoint.is_amazon() {
            return Ok(());
        }
        for key in &keys {
            if Box::pin(self.verdict(key)).await? == Verdict::Verbatim {
                continue;
            }
            let why = format!(
                "the store, or a proxy in front of it, rejects or changes a key with {}",
                key.form.description()
            );
            return Err(match key.usage {
                KeyUsage::Lookup => Error::not_found(why),
                _ => Error::invalid(format!("{why}; use another name")),
            });
        }
        Ok(())
    }

    async fn verdict(&self, key: &AmbiguousKey) -> Result<Verdict> {
        let is_path_store = self.server() == ServerKind::SeaweedFs;
        if is_path_store && key.form != KeyForm::DisguisedDots {
            return Ok(Verdict::Resolved);
        }
        let mut verdicts = self.key_verdicts.0.lock().await;
        let known = &mut verdicts[key.form as usize];
        let now = self.http.clock().elapsed();
        match *known {
            Some((verdict, until)) if verdict == Verdict::Resolved || now < until => Ok(verdict),
            _ => Ok(known.insert((self.probe_form(key).await?, now + VERDICT_LIFETIME)).0),
        }
    }

    async fn probe_form(&self, key: &AmbiguousKey) -> Result<Verdict> {
        let listed = self.list_witnesses(&key.name).await?;
        let (mut names, is_complete) = listed.unwrap_or_default();
        if key.usage == KeyUsage::Lookup
            && is_complete
            && !names.iter().any(|it| it.starts_with(&key.name))
        {
            return Err(Error::not_found("the store has no such key"));
        }
        // A store with real directories treats their markers differently from objects.
        names.retain(|name| !name.ends_with('/'));
        names.sort_by_key(|name| (KeyForm::ALL.iter().any(|it| it.is_in(name)), name.len()));
        for witness in names.iter().take(WITNESSES_MAX) {
            if let Some(verdict) = self.probe_aliases(key.form, witness).await? {
                return Ok(verdict);
            }
        }
        let verdict = match key.usage {
            KeyUsage::Change => self.probe_with_scratch_object(key.form).await?,
            KeyUsage::Lookup | KeyUsage::OtherRead => None,
        };
        verdict.ok_or_else(|| {
            Error::denied(format!(
                "cannot verify that the store keeps a key with {} as it is; use another name, or \
                 let the mount's credentials list and read an object",
                key.form.description()
            ))
        })
    }

    /// Returns some keys near `name`, and whether no other key starts with `name`. Returns `None`
    /// if the store refuses to list them.
    async fn list_witnesses(&self, name: &str) -> Result<Option<(Vec<String>, bool)>> {
        let root = self.endpoint.prefix();
        // Credentials that may not list the mount's root may still list the key's own directory.
        let parents = name.rmatch_indices('/').map(|(at, _)| &name[..=at]);
        let mut parents = parents.filter(|it| it.len() > root.len() && it.starts_with(root));
        let parent = parents.find(|it| !KeyForm::ALL.iter().any(|form| form.is_in(it)));
        for prefix in [root].into_iter().chain(parent) {
            let query = [("list-type", "2"), ("max-keys", "100"), ("prefix", prefix)];
            let reply = self.send_probe(S3Call::new(Method::GET, None).query(&query)).await?;
            if reply.status() != StatusCode::OK {
                continue;
            }
            let wait = self.http.read_timeout();
            let listing =
                xml::parse(&self.http.collect(reply.into_body(), LISTING_MAX, wait).await?)?;
            let names = listing.all("Contents").filter_map(|it| it.lossy_text("Key"));
            let names: Vec<_> =
                names.filter(|it| it.starts_with(prefix)).map(String::from).collect();
            // XML can't represent control characters, so stores replace them.
            let is_complete =
                listing.text("IsTruncated") == Some("false") && !name.contains(char::is_control);
            return Ok(Some((names, is_complete)));
        }
        Ok(None)
    }

    /// Returns `None` if the witness can't be read, or changes during the probe.
    async fn probe_aliases(&self, form: KeyForm, witness: &str) -> Result<Option<Verdict>> {
        let head = |name: String| async move {
            self.send_probe(S3Call::new(Method::HEAD, Some(&name))).await
        };
        let before = head(witness.to_owned()).await?;
        if before.status() != StatusCode::OK {
            return Ok(None);
        }
        for alias in aliases(form, witness) {
            match head(alias).await?.status() {
                StatusCode::NOT_FOUND => {}
                // A proxy has changed the signed path, or the store hides which keys are missing.
                StatusCode::FORBIDDEN => return Ok(None),
                status if status.is_client_error() => return Ok(Some(Verdict::Rejected)),
                _ => return Ok(Some(Verdict::Resolved)),
            }
        }
        let after = head(witness.to_owned()).await?;
        let is_unchanged = after.status() == StatusCode::OK
            && after.headers().get(ETAG) == before.headers().get(ETAG);
        Ok(is_unchanged.then_some(Verdict::Verbatim))
    }

    async fn probe_with_scratch_object(&self, form: KeyForm) -> Result<Option<Verdict>> {
        let name =
            format!("{}{SNAPSHOTS}probe-{:016x}", self.endpoint.prefix(), Random::new().next());
        let created = self.send_probe(S3Call::new(Method::PUT, Some(&name))).await?;
        if !created.status().is_success() {
            return Ok(None);
        }
        let verdict = self.probe_aliases(form, &name).await;
        let version = text(created.headers(), &HeaderName::from_static("x-amz-version-id"));
        let query = Vec::from_iter(
            version.as_deref().filter(|it| !it.is_empty()).map(|id| ("versionId", id)),
        );
        let removed = self.send_probe(S3Call::new(Method::DELETE, Some(&name)).query(&query)).await;
        if !removed.is_ok_and(|it| it.status().is_success()) {
            tracing::warn!(key = name, "failed to remove the empty scratch object of a probe");
        }
        verdict
    }

    /// Sends a request of a probe. A transient failure is an error, since it proves nothing.
    async fn send_probe(&self, call: S3Call<'_>) -> Result<Response<Incoming>> {
        let reply = self.send_unchecked(S3Call { is_probe: true, ..call }).await?;
        if crate::http::errors::is_transient(reply.status()) {
            return Err(self.response_error(reply, "a probe of how it reads keys").await);
        }
        Ok(reply)
    }
}

/// Returns keys that are unlikely to exist, and that name `witness` if `form` is resolved.
fn aliases(form: KeyForm, witness: &str) -> Vec<String> {
    let (directory, name) = witness.split_at(witness.rfind('/').map_or(0, |at| at + 1));
    let detours: &[&str] = match form {
        KeyForm::Dots => &["larder-probe/../", "./././././././"],
        KeyForm::DisguisedDots => &[
            "larder-probe/%2e%2e/",
            "larder-probe%2f..%2f",
            "larder-probe/%252e%252e/",
            "larder-probe/..;/",
        ],
        KeyForm::EmptySegment => &["///////"],
        KeyForm::Backslash => &[r"\\\\\\\"],
    };
    detours.iter().map(|detour| [directory, detour, name].concat()).collect()
}
