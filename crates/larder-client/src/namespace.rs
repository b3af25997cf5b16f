// SPDX-License-Identifier: Apache-2.0
//! The flat key space: file metadata, and listings filtered down to the names that a caller may
//! see.

use std::sync::Arc;

use larder_core::{Error, Result};
use larder_protocol::wire::{
    message::{
        ListPage, ListReply, ListRequest, ListStart, PartReply, PartRequest, StatReply, StatRequest,
    },
    service::MetadataService,
};
use larder_rights::{AccessRequest, Scope, action};

use crate::{
    Caller, UploadScope,
    access::Action,
    auth::{Authorizer, DelegatedAuth},
    mount_table::MountTable,
    resources::Resources,
    worker_link::WorkerLink,
};

/// Marks the continuation tokens that Larder generates for filtered listings. The store's own
/// tokens are not passed on, because they could reveal names that the caller may not see.
pub(crate) const AFTER: &str = "\0";
/// Maximum number of consecutive listing pages with no entry visible to the caller. Beyond this,
/// the listing fails with `Denied`.
const HIDDEN_MAX: usize = 1_000;

/// Serves metadata and listings by key.
#[derive(Debug)]
pub(crate) struct Namespace {
    worker: Arc<WorkerLink<dyn MetadataService>>,
    pub(crate) mounts: Arc<MountTable>,
    pub(crate) authorizer: Arc<Authorizer>,
    delegated: Arc<DelegatedAuth>,
}

impl Namespace {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        delegated: &Arc<DelegatedAuth>,
    ) -> Arc<Self> {
        Arc::new(Self {
            worker: WorkerLink::new(&resources.worker.metadata, &resources.clock),
            mounts: Arc::clone(&resources.mounts),
            authorizer: Arc::clone(authorizer),
            delegated: Arc::clone(delegated),
        })
    }

    /// Returns the metadata of a file.
    pub(crate) async fn stat(&self, caller: &Caller, request: StatRequest) -> Result<StatReply> {
        self.mounts.discover(request.path.mount.as_str()).await?;
        let mut access = self.authorizer.admit(caller, Action::Stat, &request.path)?;
        self.mounts.recall(caller, UploadScope::Name(&request.path)).await?;
        let needs_current_absence = caller.front_end.needs_current_absence();
        let request = StatRequest { needs_current_absence, ..request };
        let reply =
            match caller.is_incidental_lookup(&request.path.mount, request.path.key.as_str()) {
                true => access.record_result(self.worker.fetch_status(request).await)?,
                false => self.delegated.authorized_status(caller, &mut access, request).await?,
            };
        access.record_version(&reply.status, reply.outcome);
        Ok(reply)
    }

    /// Returns one page of a listing.
    pub(crate) async fn list(&self, caller: &Caller, request: ListRequest) -> Result<ListReply> {
        self.mounts.discover(request.mount.as_str()).await?;
        let mut access = self.authorizer.admit_listing(caller, &request.mount, &request.prefix)?;
        let authorized = self.delegated.authorize_listing_at_store(
            caller,
            &request.mount,
            &request.prefix,
            request.delimiter.as_deref(),
        );
        self.delegated.record_store_result(
            caller,
            &mut access,
            action::LIST,
            Box::pin(authorized).await,
        )?;
        let scope = match request.delimiter.as_deref() {
            Some("/") => UploadScope::Level(&request.mount, &request.prefix),
            _ => UploadScope::Prefix(&request.mount, &request.prefix),
        };
        self.mounts.recall(caller, scope).await?;
        // Jobs list with `now`, and prefetch for themselves.
        if !request.now && request.max > 1 {
            self.worker.record_listing(&request);
        }
        let max = request.max as usize;
        let mut reply = access.record_result(self.filtered_page(caller, request).await)?;
        truncate(&mut reply.page, max);
        Ok(reply)
    }

    /// Returns the byte range of one part of a multipart object; `None` if the store does not
    /// report it.
    pub(crate) async fn part(
        &self,
        caller: &Caller,
        request: PartRequest,
    ) -> Result<Option<PartReply>> {
        self.authorizer.admit(caller, Action::Stat, &request.path)?;
        Box::pin(self.delegated.authorize_at_store(caller, &request.path)).await?;
        self.mounts.recall(caller, UploadScope::Name(&request.path)).await?;
        self.worker.with_timeout(self.worker.part(request)).await
    }

    /// Returns a listing page without the names under prefixes that the caller may not list.
    async fn filtered_page(&self, caller: &Caller, request: ListRequest) -> Result<ListReply> {
        let scope = Scope::Listing(Some(&request.prefix), request.delimiter.as_deref());
        let access_request =
            AccessRequest { action: action::LIST, mount: request.mount.as_str(), scope };
        let identity = self.authorizer.identity(caller).filter(|it| {
            !caller.is_incidental_lookup(&request.mount, &request.prefix)
                && it.hides_some(&access_request)
        });
        let Some(identity) = identity else { return self.own_page(request).await };
        let mut start = request.start.clone();
        for _ in 0..HIDDEN_MAX {
            let mut reply = self.own_page(ListRequest { start, ..request.clone() }).await?;
            let page = Arc::make_mut(&mut reply.page);
            page.entries
                .retain(|it| !identity.hides(&access_request, it.key.as_str(), &caller.context()));
            page.prefixes.retain(|it| !identity.hides(&access_request, it, &caller.context()));
            let Some(token) = page.next.take() else { return Ok(reply) };
            page.next = token_after(page);
            if page.next.is_some() {
                return Ok(reply);
            }
            start = ListStart::Token(token);
        }
        Err(Error::denied(
            "too many entries of this listing are hidden from this key; list a longer prefix",
        ))
    }

    /// Returns a listing page without the names that inner mounts hide.
    async fn own_page(&self, request: ListRequest) -> Result<ListReply> {
        let mut request = ListRequest { start: decoded(request.start), ..request };
        let points = self.mounts.nested_points().filter(|it| it.hides_some(&request.mount));
        let Some(points) = points else { return self.worker.fetch_page(request).await };
        loop {
            let mut reply = self.worker.fetch_page(request.clone()).await?;
            let page = Arc::make_mut(&mut reply.page);
            // A hidden directory may be large, so skip the rest of it.
            if let Some(last) = page.last().filter(|_| page.next.is_some())
                && let Some(point) = points.hiding(&request.mount, last).filter(|it| *it != last)
            {
                page.next = Some(format!("{AFTER}{point}/{}", char::MAX));
            }
            page.entries.retain(|it| points.hiding(&request.mount, it.key.name()).is_none());
            page.prefixes.retain(|it| points.hiding(&request.mount, it).is_none());
            match page.next.clone().filter(|_| page.last().is_none()) {
                Some(token) => request.start = decoded(ListStart::Token(token)),
                None => return Ok(reply),
            }
        }
    }
}

/// Turns a token of Larder's own into the name that it stands for.
pub(crate) fn decoded(start: ListStart) -> ListStart {
    match &start {
        ListStart::Token(token) if let Some(name) = token.strip_prefix(AFTER) => {
            ListStart::After(name.to_owned())
        }
        _ => start,
    }
}

/// Leaves the names beyond `max` to the next page. A cached page grows with the files that are
/// written through Larder.
pub(crate) fn truncate(page: &mut Arc<ListPage>, max: usize) {
    while page.entries.len() + page.prefixes.len() > max.max(1) {
        let page = Arc::make_mut(page);
        match page.prefixes.last().map(String::as_str) == page.last() {
            true => _ = page.prefixes.pop(),
            false => _ = page.entries.pop(),
        }
        page.next = token_after(page);
    }
}

/// Returns a continuation token that resumes a listing after the last name in `page`, or `None` if
/// the page is empty.
pub fn token_after(page: &ListPage) -> Option<String> {
    let after_prefix = page.prefixes.last().map(|prefix| format!("{prefix}{}", char::MAX));
    let last = after_prefix.max(page.entries.last().map(|it| it.key.as_str().to_owned()))?;
    Some(format!("{AFTER}{last}"))
}
