// SPDX-License-Identifier: Apache-2.0
//! Detects listings that have missed an object because this node was updating its metadata.
//!
//! MinIO carries out the copy of an object onto itself by rewriting the object's record in place,
//! and a listing skips a record that is being rewritten. The response shows no sign of that, so
//! only the node that sends the copy can tell. The mount makes such a copy for `chmod`, and for the
//! marker of each directory whose entries change.

use std::sync::{Arc, Weak};

use larder_core::Key;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{ListPage, ListRequest};

/// The in-place updates and the list requests that one store has in flight.
#[derive(Debug, Default)]
pub(super) struct InPlaceUpdates(Mutex<InFlight>);

#[derive(Debug, Default)]
struct InFlight {
    updates: Vec<Update>,
    watches: Vec<Weak<Mutex<Vec<Update>>>>,
}

/// An update that is running, or has ended.
#[derive(Debug, Clone)]
pub(super) struct Update {
    pub(super) key: Key,
    /// Closes when the update ends.
    running: watch::Receiver<()>,
}

/// Counts an update as running until it is dropped.
pub(super) struct UpdateGuard {
    _running: watch::Sender<()>,
}

/// Collects the updates that overlap one list request.
pub(super) struct ListingWatch(Arc<Mutex<Vec<Update>>>);

impl InPlaceUpdates {
    /// Records an update of `key`. Call it before the request is sent.
    pub(super) fn begin(&self, key: &Key) -> UpdateGuard {
        let (sender, running) = watch::channel(());
        let update = Update { key: key.clone(), running };
        let mut in_flight = self.0.lock();
        for watch in in_flight.watches.iter().filter_map(Weak::upgrade) {
            watch.lock().push(update.clone());
        }
        in_flight.updates.retain(Update::is_running);
        in_flight.updates.push(update);
        UpdateGuard { _running: sender }
    }

    /// Starts to watch for updates. Call it before the list request is sent.
    pub(super) fn watch(&self) -> ListingWatch {
        let mut in_flight = self.0.lock();
        in_flight.updates.retain(Update::is_running);
        let updates = Arc::new(Mutex::new(in_flight.updates.clone()));
        in_flight.watches.retain(|watch| watch.strong_count() > 0);
        in_flight.watches.push(Arc::downgrade(&updates));
        ListingWatch(updates)
    }
}

impl Update {
    fn is_running(&self) -> bool {
        self.running.has_changed().is_ok()
    }

    /// Waits until the update has ended.
    pub(super) async fn ended(mut self) {
        while self.running.changed().await.is_ok() {}
    }
}

impl ListingWatch {
    /// Returns the latest update whose key is missing from `page`, although the page covers it.
    /// The page starts after the key `after`, as with S3's `start-after`.
    pub(super) fn missed(
        &self,
        request: &ListRequest,
        after: Option<&str>,
        page: &ListPage,
    ) -> Option<Update> {
        let is_listed = |name: &str| {
            page.entries.iter().any(|entry| entry.key.as_str() == name)
                || page.prefixes.iter().any(|prefix| prefix == name)
        };
        let is_missed = |name: &str| {
            after.is_none_or(|after| after < name) && page.reaches(name) && !is_listed(name)
        };
        let updates = self.0.lock();
        updates
            .iter()
            .rfind(|update| listed_name(request, update.key.as_str()).is_some_and(is_missed))
            .cloned()
    }
}

/// Returns the key or common prefix under which the listing shows `key`, if it covers `key`.
fn listed_name<'a>(request: &ListRequest, key: &'a str) -> Option<&'a str> {
    let rest = key.strip_prefix(&request.prefix)?;
    let delimiter = request.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty());
    match delimiter.and_then(|delimiter| rest.split_once(delimiter)) {
        Some((_, below)) => key.strip_suffix(below),
        None => Some(key),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Returns whether an update of `key` casts doubt on a first page of `d/` with the directories
    /// `d/c/` and `d/m/`, or on such a page that continues behind `after`.
    fn casts_doubt(key: &str, after: Option<&str>) -> bool {
        let delimiter = Some("/".to_owned());
        let request = ListRequest { prefix: "d/".to_owned(), delimiter, ..ListRequest::default() };
        let prefixes = vec!["d/c/".to_owned(), "d/m/".to_owned()];
        let page = ListPage { prefixes, next: Some(String::new()), ..ListPage::default() };
        let updates = InPlaceUpdates::default();
        let watch = updates.watch();
        updates.begin(&Key::new(key).unwrap());
        watch.missed(&request, after, &page).is_some()
    }

    #[test]
    fn only_a_name_that_belongs_in_the_page_is_missed() {
        for missed in ["d/", "d/a", "d/e/", "d/e/deep/file"] {
            assert!(casts_doubt(missed, None), "{missed}");
        }
        for other in ["d/c/", "d/m/file", "d/x", "d", "e/a"] {
            assert!(!casts_doubt(other, None), "{other}");
        }
        assert!(!casts_doubt("d/a", Some("d/a")));
        assert!(casts_doubt("d/b", Some("d/a")));
    }

    #[test]
    fn an_update_counts_for_a_later_listing_only_while_it_runs() {
        let updates = InPlaceUpdates::default();
        let missed = || updates.watch().missed(&ListRequest::default(), None, &ListPage::default());
        let guard = updates.begin(&Key::new("file").unwrap());
        let update = missed().unwrap();
        assert!(update.clone().ended().now_or_never().is_none());
        drop(guard);
        assert!(update.ended().now_or_never().is_some());
        assert!(missed().is_none());
    }
}
