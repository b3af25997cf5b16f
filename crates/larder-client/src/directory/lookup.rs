// SPDX-License-Identifier: Apache-2.0
//! Resolves a name even if the listing of its directory is slow or denied.
//!
//! One listing page resolves a thousand names, so the listing is tried first. But a busy store may
//! take many seconds to return it, and a policy may deny it. The lookup is therefore hedged with a
//! *probe*: a request for the name, plus a one-key listing with the name as prefix. Once a
//! probe finishes before the listing, lookups in that mount start with probes for a while. This
//! keeps slow listings from using up the store's request budget.
//!
//! A store's policy may allow only a deep prefix, and reveal nothing about its parents. A path walk
//! still has to pass through them, so it takes such a name for a directory.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::maybe_done;
use larder_core::{Error, ErrorKind, Freshness, Key, MountName, Path, Result};
use larder_protocol::wire::{
    message::{CacheOutcome, ListPage, ListReply, ListRequest, ListStart, StatRequest},
    service::KnownMarker,
};

use super::{
    node::{LookupResult, Node},
    slow_listings::ListingSize,
    strategy::LookupStrategy,
    tree::DirectoryTree,
};

/// How long a lookup waits for a listing before it starts the hedged request.
const HEDGE_AFTER: Duration = Duration::from_secs(1);
/// How long listings are avoided after one was slow or failed.
const AVOIDED_FOR: Duration = Duration::from_secs(30);

/// What a lookup returns if the store's policy denies the listing of the parent, the request for
/// the name and the listing below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnOpaque {
    Fail,
    AssumeDirectory,
}

/// Which of two hedged attempts produced the result.
enum Winner {
    First,
    Second,
}

impl DirectoryTree {
    /// Resolves `name` from the listing of `directory`, hedged with a probe.
    pub(super) async fn find_hedged(
        &self,
        directory: &Path,
        name: &str,
        freshness: Freshness,
        on_opaque: OnOpaque,
    ) -> Result<LookupResult> {
        let wanted = format!("{}{name}", directory.key);
        let hides_parent = AtomicBool::new(false);
        let hides_name = AtomicBool::new(false);
        let by_listing = async {
            let listed = self.find_listed(directory, name, freshness).await;
            match listed.inspect_err(|it| hides_parent.store(it.is_by_store_policy(), Relaxed))? {
                Some(found) => Ok(found),
                None => Box::pin(self.find_unlisted(directory, &wanted, freshness)).await,
            }
        };
        // Boxed lazily, since it is rarely polled.
        let by_probe = async {
            let found = Box::pin(self.probe(directory, &wanted)).await;
            found.inspect_err(|it| hides_name.store(it.is_by_store_policy(), Relaxed))
        };
        let first_page = || ListRequest::for_directory(directory, ListStart::Beginning);
        let found = if self.avoids(&directory.mount, ListingSize::Page)
            && !self.worker.has_page(first_page(), &wanted)
        {
            self.hedge(by_probe, by_listing).await.0
        } else {
            let (found, winner) = self.hedge(by_listing, by_probe).await;
            if let Winner::Second = winner {
                self.avoid(&directory.mount, ListingSize::Page);
            }
            found
        };
        let is_opaque = hides_parent.load(Relaxed) && hides_name.load(Relaxed);
        if is_opaque && on_opaque == OnOpaque::AssumeDirectory {
            return Ok(LookupResult { node: Node::Directory, age: Duration::ZERO });
        }
        found
    }

    /// Fetches a listing page on a best-effort basis. Returns `None` if the request is slow or
    /// fails.
    pub(super) async fn optional_page(&self, request: ListRequest) -> Option<ListReply> {
        self.clock.timeout(HEDGE_AFTER, self.worker.fetch_page(request)).await.and_then(Result::ok)
    }

    /// Returns the first page of a directory's listing. If that is slow or fails, or has only
    /// subdirectories while the caller `needs_key`, returns the first key below the directory.
    pub(crate) async fn leading_keys(
        &self,
        directory: &Path,
        needs_key: bool,
    ) -> Option<Arc<ListPage>> {
        let page = ListRequest::for_directory(directory, ListStart::Beginning);
        let one_key = ListRequest { delimiter: None, max: 1, ..page.clone() };
        for (request, size) in [(page, ListingSize::Page), (one_key, ListingSize::OneKey)] {
            if self.avoids(&directory.mount, size)
                && !self.worker.has_page(request.clone(), directory.key.as_str())
            {
                continue;
            }
            match self.optional_page(request).await.map(|reply| reply.page) {
                Some(page) if needs_key && page.entries.is_empty() && !page.prefixes.is_empty() => {
                }
                Some(page) => return Some(page),
                None => self.avoid(&directory.mount, size),
            }
        }
        None
    }

    /// Returns the age of the evidence that a directory has no `marker`, if that costs no request
    /// of its own.
    pub(crate) async fn lacks_marker(&self, marker: &Path) -> Option<Duration> {
        let mut known = self.worker.known_marker(marker).await;
        if known == KnownMarker::Unvisited && !self.avoids(&marker.mount, ListingSize::Page) {
            self.optional_page(ListRequest::for_directory(marker, ListStart::Beginning)).await?;
            known = self.worker.known_marker(marker).await;
        }
        if let KnownMarker::Absent(age) = known { Some(age) } else { None }
    }

    /// Starts `second` if `first` is slow or fails. If both fail, returns the error of `first`.
    async fn hedge(
        &self,
        first: impl Future<Output = Result<LookupResult>>,
        second: impl Future<Output = Result<LookupResult>>,
    ) -> (Result<LookupResult>, Winner) {
        let mut first = pin!(first);
        let mut second = pin!(second);
        let mut has_second_failed = false;
        let delayed = async {
            self.clock.sleep(HEDGE_AFTER).await;
            let found = second.as_mut().await;
            has_second_failed = !is_conclusive(&found);
            found
        };
        let found = tokio::select! {
            biased;
            found = &mut first => Some(found),
            found = delayed => match is_conclusive(&found) {
                true => return (found, Winner::Second),
                false => None,
            },
        };
        let found = match found {
            Some(found) => found,
            None => first.await,
        };
        if is_conclusive(&found) || has_second_failed {
            return (found, Winner::First);
        }
        match second.await {
            other if is_conclusive(&other) => (other, Winner::Second),
            _ => (found, Winner::First),
        }
    }

    /// Resolves a name that sorts after the first listing page of a large directory. Every few such
    /// lookups, also fetches the directory's next listing page.
    async fn find_unlisted(
        &self,
        directory: &Path,
        wanted: &str,
        freshness: Freshness,
    ) -> Result<LookupResult> {
        if let Some(found) = self.leaf(directory, wanted, LookupStrategy::Single).await? {
            return Ok(found);
        }
        let found = self.probe_store(directory, wanted).await?;
        if let Node::File(_) = found.node
            && freshness != Freshness::Always
            && !self.avoids(&directory.mount, ListingSize::Page)
            && let Some(start) = self.lookup_history.record_unlisted(directory)
        {
            match self.optional_page(ListRequest::for_directory(directory, start)).await {
                Some(reply) => {
                    self.lookup_history.set_next_page(directory, reply.page.next.clone())
                }
                None => {
                    self.lookup_history.set_next_page(directory, None);
                    self.avoid(&directory.mount, ListingSize::Page);
                }
            }
        }
        Ok(found)
    }

    async fn probe(&self, directory: &Path, wanted: &str) -> Result<LookupResult> {
        // A name that was a file is not opaque.
        match self.leaf(directory, wanted, LookupStrategy::Single).await.map_err(unmarked)? {
            Some(found) => Ok(found),
            None => self.probe_store(directory, wanted).await,
        }
    }

    /// Queries the store both for keys under the name and for a file of that name. A directory
    /// shadows the file, but the file is returned if the listing does not arrive in time.
    async fn probe_store(&self, directory: &Path, wanted: &str) -> Result<LookupResult> {
        let mount = &directory.mount;
        let path = Path::new(mount.clone(), Key::new(wanted)?);
        let mut below = pin!(self.worker.fetch_page(ListRequest::probe_directory(&path)));
        let expects_read = self.opens.expects_open(&path);
        let request = StatRequest { expects_read, ..StatRequest::new(path.clone()) };
        let mut file = pin!(maybe_done(self.worker.fetch_status(request)));
        let listed = match self.avoids(mount, ListingSize::OneKey) {
            true => None,
            false => tokio::select! {
                biased;
                listed = &mut below => Some(listed),
                () = async { file.as_mut().await; self.clock.sleep(HEDGE_AFTER).await } => {
                    self.avoid(mount, ListingSize::OneKey);
                    None
                }
            },
        };
        if let Some(found) = listed.as_ref().and_then(as_directory) {
            return Ok(found);
        }
        file.as_mut().await;
        let no_file = match file.take_output().expect("the future has just completed") {
            Ok(reply) => {
                if reply.outcome != CacheOutcome::Hit {
                    self.opens.record_miss(&path);
                }
                return Ok(LookupResult { node: Node::File(reply.status), age: reply.age });
            }
            Err(error) => error,
        };
        let listed = match listed {
            Some(listed) => listed,
            None => below.await,
        };
        match (as_directory(&listed), listed) {
            (Some(found), _) => Ok(found),
            (None, Ok(_)) => Err(no_file),
            (None, Err(error)) => {
                let is_denied = no_file.kind() == ErrorKind::Denied;
                let error = if is_denied { error } else { unmarked(error) };
                self.unlistable_directory(directory, wanted, error).await
            }
        }
    }

    /// Resolves a name that is not a file, after listing the keys under it has failed. If the
    /// listing was denied, the name resolves to a directory when it was seen as one before or has a
    /// directory marker. Otherwise returns the listing error rather than `NotFound`, since the
    /// directory may exist.
    async fn unlistable_directory(
        &self,
        parent: &Path,
        wanted: &str,
        error: Error,
    ) -> Result<LookupResult> {
        let path = Path::new(parent.mount.clone(), Key::new(&format!("{wanted}/"))?);
        let is_directory = error.kind() == ErrorKind::Denied
            && (self.lookup_history.contains(&path)
                || self.worker.fetch_status(StatRequest::new(path)).await.is_ok());
        is_directory
            .then_some(LookupResult { node: Node::Directory, age: Duration::ZERO })
            .ok_or(error)
    }

    fn avoids(&self, mount: &MountName, size: ListingSize) -> bool {
        let until = self.slow_listings.lock().get(&(mount.clone(), size)).copied();
        until.is_some_and(|until| self.clock.elapsed() < until)
    }

    fn avoid(&self, mount: &MountName, size: ListingSize) {
        let now = self.clock.elapsed();
        let mut slow = self.slow_listings.lock();
        slow.retain(|_, until| now < *until);
        slow.insert((mount.clone(), size), now + AVOIDED_FOR);
    }
}

/// Removes the mark of a store's policy from an error that does not show a name to be opaque.
fn unmarked(error: Error) -> Error {
    if error.is_by_store_policy() { Error::denied(error.message()) } else { error }
}

/// Returns whether a result is conclusive: either a success or `NotFound`.
fn is_conclusive(found: &Result<LookupResult>) -> bool {
    found.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::NotFound)
}

/// Returns a lookup result for a directory if `listed`, the listing of the keys under a name,
/// succeeded and is not empty.
fn as_directory(listed: &Result<ListReply>) -> Option<LookupResult> {
    let reply = listed.as_ref().ok().filter(|reply| !reply.page.entries.is_empty())?;
    Some(LookupResult { node: Node::Directory, age: reply.age })
}
