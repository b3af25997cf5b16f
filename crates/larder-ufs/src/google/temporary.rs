// SPDX-License-Identifier: Apache-2.0
//! Names, journals and removes the temporary objects of composite uploads.
//!
//! Temporary objects are in the folder that Larder hides from its clients. The names of one upload
//! share a prefix, which is the upload's id in the journal. So one listing finds all that the
//! upload has left behind.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use larder_core::{Error, Random, Result, TaskKind, fence, optional, path::SNAPSHOTS};

use super::store::{Google, GoogleListing, GoogleObject};
use crate::{
    adapter::{
        UploadResources,
        rest::{self, encode_component, query},
    },
    http::OutgoingBody,
    layer::budget::Access,
    multipart::journal::{BACKGROUND_ABORT_RETRIES, UploadJournal, UploadJournalEntry},
    priority::{Priority, Urgency},
};

/// The number of hexadecimal digits that identify an upload.
const ID_DIGITS: usize = 16;
/// Maximum number of delete requests in flight per upload.
const DELETE_CONCURRENCY: usize = 8;
/// Maximum number of pages that one attempt at a cleanup lists.
const PAGES_MAX: usize = 100;
/// How long a cleanup waits for abandoned requests, which may still create their objects.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The temporary objects of one upload. Dropping this removes them in the background.
pub(super) struct TemporaryObjects {
    google: Arc<Google>,
    prefix: String,
    journal_entry: Option<UploadJournalEntry>,
    next_number: AtomicU64,
    /// The number of requests that were started and have not succeeded.
    unconfirmed: AtomicU64,
}

/// The removal of the objects whose names start with `prefix`.
struct Cleanup {
    google: Arc<Google>,
    prefix: String,
    journal_entry: Option<UploadJournalEntry>,
    delay: Duration,
}

/// Enables the upload journal in `directory`. The returned future removes the temporary objects
/// that an earlier process left.
pub(super) fn enable_journal(
    google: Arc<Google>,
    directory: &Path,
) -> impl Future<Output = ()> + use<> {
    let journal = UploadJournal::new(directory, format!("{}/{}", google.endpoint, google.bucket));
    let mut leftovers = journal.leftovers();
    // A damaged entry must not select other objects.
    leftovers.retain(|entry| is_upload_prefix(&entry.upload));
    // This is called once per store.
    let _ = google.journal.set(Arc::new(journal));
    async move {
        let mut delay = SETTLE_TIME;
        for entry in leftovers {
            tracing::info!(object = entry.name, "removing the parts of an interrupted upload");
            let google = Arc::clone(&google);
            let prefix = entry.upload.clone();
            Cleanup { google, prefix, journal_entry: Some(entry), delay }.run().await;
            delay = Duration::ZERO;
        }
    }
}

/// Returns the folder of the temporary objects of the mount at `prefix`.
pub(super) fn folder(prefix: &str) -> String {
    format!("{prefix}{SNAPSHOTS}parts/")
}

fn is_upload_prefix(prefix: &str) -> bool {
    let id = prefix.rsplit_once(&folder("")).and_then(|(_, rest)| rest.strip_suffix('-'));
    id.is_some_and(|id| id.len() == ID_DIGITS && id.bytes().all(|it| it.is_ascii_hexdigit()))
}

impl TemporaryObjects {
    /// Journals a new upload of the object `name`.
    pub(super) async fn begin(google: &Arc<Google>, name: &str) -> Result<Self> {
        let id = Random::new().next();
        let prefix = format!("{}{id:0ID_DIGITS$x}-", folder(&google.uploader.prefix));
        let journal_entry = match google.journal.get() {
            Some(journal) => Some(journal.record(name, &prefix).await?),
            None => None,
        };
        let google = Arc::clone(google);
        Ok(Self { google, prefix, journal_entry, next_number: 0.into(), unconfirmed: 0.into() })
    }

    pub(super) fn new_name(&self) -> String {
        format!("{}{}", self.prefix, self.next_number.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs a request that creates one of the objects.
    pub(super) async fn create<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.unconfirmed.fetch_add(1, Ordering::Relaxed);
        let created = request.await?;
        self.unconfirmed.fetch_sub(1, Ordering::Relaxed);
        Ok(created)
    }
}

impl Drop for TemporaryObjects {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let cleanup = Cleanup {
            google: Arc::clone(&self.google),
            prefix: self.prefix.clone(),
            journal_entry: self.journal_entry.take(),
            delay: if *self.unconfirmed.get_mut() > 0 { SETTLE_TIME } else { Duration::ZERO },
        };
        TaskKind::Maintenance.spawn_on(&runtime, fence::exempt(cleanup.run()));
    }
}

impl Cleanup {
    /// Removes the objects. After a failure the journal entry stays, for the next start.
    async fn run(self) {
        let clock = &self.google.uploader.resources.clock;
        clock.sleep(self.delay).await;
        if let Err(error) = BACKGROUND_ABORT_RETRIES.retry(clock, || self.attempt()).await {
            tracing::warn!(prefix = self.prefix, %error, "failed to remove temporary objects");
        } else if let Some(entry) = &self.journal_entry {
            entry.remove().await;
        }
    }

    async fn attempt(&self) -> Result<()> {
        for _ in 0..PAGES_MAX {
            let objects =
                self.request("list", || self.google.list_generations(&self.prefix)).await?;
            if objects.is_empty() {
                return Ok(());
            }
            let deletes = stream::iter(objects).map(|object| async move {
                self.request("delete", || self.google.delete_generation(&object)).await
            });
            deletes.buffer_unordered(DELETE_CONCURRENCY).try_collect::<()>().await?;
        }
        Err(Error::internal("the store keeps listing objects that were deleted"))
    }

    async fn request<T, F: Future<Output = Result<T>>>(
        &self,
        operation: &'static str,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let UploadResources { share, meter, .. } = &self.google.uploader.resources;
        let counted = || meter.count(operation, Box::pin(request()));
        share.with_retries(&Priority::new(Urgency::Bulk), Access::Write(SNAPSHOTS), counted).await
    }
}

impl Google {
    /// Returns the first page of the objects below `prefix`, including noncurrent ones.
    pub(super) async fn list_generations(&self, prefix: &str) -> Result<Vec<GoogleObject>> {
        let url = format!("{}?versions=true{}", self.objects(), query(&[("prefix", Some(prefix))]));
        let head = rest::request_head(Method::GET, &url)?;
        let listing: GoogleListing = self.request_json(head, OutgoingBody::empty(), "").await?;
        Ok(listing.items.into_iter().filter(|it| it.name.starts_with(prefix)).collect())
    }

    /// Deletes an object without leaving a noncurrent version.
    async fn delete_generation(&self, object: &GoogleObject) -> Result<()> {
        let generation = query(&[("generation", Some(&object.generation))]);
        let url = format!("{}/{}?{generation}", self.objects(), encode_component(&object.name));
        let head = rest::request_head(Method::DELETE, &url)?;
        optional(self.send(head, OutgoingBody::empty(), &object.name).await).map(drop)
    }
}
