// SPDX-License-Identifier: Apache-2.0
//! Lists a directory of the namespace: its own mount, merged with the mounts inside it.
//!
//! Each mount gives one page. A page that is not its mount's last says nothing of later names, so
//! the merged page ends with the first such page. The position is then a name, because no token of
//! one store means anything to another. A mount point looks like a directory with a marker.

use std::{sync::Arc, time::Duration};

use larder_core::{Error, FileStatus, Key, MountName, Result, UnixMillis, Version};
use larder_protocol::wire::message::{ListEntry, ListPage, ListReply, ListRequest, ListStart};
use larder_rights::{AccessRequest, Scope, action};

use crate::{
    Caller,
    namespace::{AFTER, Namespace, decoded, token_after, truncate},
};

/// The ETag of an empty object.
const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// A page that is being put together. Its names are relative to `base`.
struct MergedPage<'a> {
    request: &'a ListRequest,
    /// The absolute directory to which the request is relative.
    base: String,
    page: ListPage,
    /// The last name up to which all mounts have been listed, unless all are at their end.
    limit: Option<String>,
    age: Duration,
}

/// Returns the metadata of the marker that stands for a mount point.
pub fn mount_point_marker() -> FileStatus {
    let version = Version::from_etag(EMPTY_ETAG);
    FileStatus { length: 0, version, modified: UnixMillis(0), attributes: None, execute_bits: 0 }
}

impl Namespace {
    pub(crate) async fn list_across(
        &self,
        caller: &Caller,
        request: ListRequest,
    ) -> Result<ListReply> {
        match self.mounts.nested_points() {
            Some(_) => Box::pin(self.list_merged(caller, request)).await,
            None => self.list(caller, request).await,
        }
    }

    async fn list_merged(&self, caller: &Caller, request: ListRequest) -> Result<ListReply> {
        let request = &ListRequest { start: decoded(request.start), ..request };
        let prefix = request.mount.join(&request.prefix);
        self.mounts.discover_path(&prefix).await?;
        let points = self.mounts.points();
        let home = points.resolve_key(&prefix)?;
        let inner = points.below(&prefix);
        if !inner.is_empty() && matches!(request.start, ListStart::Token(_)) {
            return Err(Error::invalid("a mount was added during the listing; start it again"));
        }
        let mut merged = MergedPage::new(request);
        let mut token = None;
        if points.contains(&home.mount) || points.below(&home.mount.directory()).is_empty() {
            // This differs from the mount's directory in how a snapshot is spelt.
            let directory = &prefix[..prefix.len() - home.key.as_str().len()];
            token = self.add_mount(caller, &mut merged, &home.mount, directory).await?;
        } else {
            self.authorizer.authorize(caller, &access_request(request))?;
        }
        for mount in &inner {
            let directory = mount.directory();
            let name = &directory[merged.base.len()..];
            if merged.is_complete_before(name) {
                merged.limit = merged.limit.take().or_else(|| merged.last());
                break;
            }
            if merged.is_passed(name) {
                continue;
            }
            match merged.common_prefix(name) {
                Some(common) if self.hides(caller, request, common) => {}
                Some(common) => merged.add_prefix(common),
                None if self.hides(caller, request, name) || !self.may_list(caller, mount) => {}
                None => _ = self.add_mount(caller, &mut merged, mount, &directory).await?,
            }
        }
        Ok(merged.finish(token.filter(|_| inner.is_empty())))
    }

    /// Adds a page of `mount`, whose mount point is `directory`. Returns the store's token.
    async fn add_mount(
        &self,
        caller: &Caller,
        merged: &mut MergedPage<'_>,
        mount: &MountName,
        directory: &str,
    ) -> Result<Option<String>> {
        let MergedPage { request, base, .. } = &*merged;
        let key_of = |name: &str| [base, name].concat().strip_prefix(directory).map(str::to_owned);
        let prefix = key_of(&request.prefix).unwrap_or_default();
        let start = match &request.start {
            ListStart::After(name) if [base, name.as_str()].concat().as_str() <= directory => {
                ListStart::Beginning
            }
            ListStart::After(name) => {
                ListStart::After(key_of(name).unwrap_or_else(|| char::MAX.into()))
            }
            start => start.clone(),
        };
        let has_marker = prefix.is_empty() && directory.len() > base.len();
        let mut own = ListRequest { mount: mount.clone(), prefix, start, ..(*request).clone() };
        let reply = loop {
            let reply = self.list(caller, own.clone()).await?;
            // The marker of `base` is left out too.
            let is_empty = reply.page.last().is_none_or(|it| [directory, it].concat() == *base);
            match reply.page.next.clone().filter(|_| is_empty) {
                Some(token) => own.start = ListStart::Token(token),
                None => break reply,
            }
        };
        if has_marker {
            merged.add_marker(&directory[merged.base.len()..])?;
        }
        merged.add_page(directory, &reply)?;
        Ok(reply.page.next.clone().filter(|it| !it.starts_with(AFTER)))
    }

    fn hides(&self, caller: &Caller, request: &ListRequest, name: &str) -> bool {
        let identity = self.authorizer.identity(caller);
        identity.is_some_and(|it| it.hides(&access_request(request), name, &caller.context()))
    }

    fn may_list(&self, caller: &Caller, mount: &MountName) -> bool {
        let scope = Scope::Listing(Some(""), Some("/"));
        let request = AccessRequest { action: action::LIST, mount: mount.as_str(), scope };
        self.authorizer.evaluate(caller, &request).allowed
    }
}

impl<'a> MergedPage<'a> {
    fn new(request: &'a ListRequest) -> Self {
        let base = request.mount.directory();
        Self { request, base, page: ListPage::default(), limit: None, age: Duration::ZERO }
    }

    /// Returns whether earlier pages have shown all that begins with `name`.
    fn is_passed(&self, name: &str) -> bool {
        matches!(&self.request.start, ListStart::After(it) if *it >= format!("{name}{}", char::MAX))
    }

    /// Returns whether the page ends before `name`.
    fn is_complete_before(&self, name: &str) -> bool {
        let keys = self.page.entries.iter().map(|it| it.key.as_str());
        let names = keys.chain(self.page.prefixes.iter().map(String::as_str));
        let first = self.common_prefix(name).unwrap_or(name);
        self.limit.as_deref().is_some_and(|limit| limit < first)
            || names.filter(|it| *it < first).count() >= self.request.max as usize
    }

    fn last(&self) -> Option<String> {
        let keys = self.page.entries.iter().map(|it| it.key.as_str());
        keys.chain(self.page.prefixes.iter().map(String::as_str)).max().map(str::to_owned)
    }

    /// Returns the common prefix under which the listing groups `name`.
    fn common_prefix<'n>(&self, name: &'n str) -> Option<&'n str> {
        let delimiter = self.request.delimiter.as_deref()?;
        let start = self.request.prefix.len();
        Some(&name[..start + name.get(start..)?.find(delimiter)? + delimiter.len()])
    }

    fn add_prefix(&mut self, prefix: &str) {
        self.page.prefixes.push(prefix.to_owned());
    }

    fn add_marker(&mut self, name: &str) -> Result<()> {
        let is_due = match &self.request.start {
            ListStart::Beginning => true,
            ListStart::After(after) => after.as_str() < name,
            ListStart::Token(_) => false,
        };
        let status = mount_point_marker();
        let marker = ListEntry { key: Key::new(name)?, status, storage_class: None };
        self.page.entries.extend(is_due.then_some(marker));
        Ok(())
    }

    /// Adds a page of the mount at `directory`.
    fn add_page(&mut self, directory: &str, ListReply { page, age }: &ListReply) -> Result<()> {
        let start = self.base.len();
        let name_of = |key: &str| [directory, key].concat().split_off(start);
        for entry in &page.entries {
            // The marker of `base` would have an empty key.
            let name = name_of(entry.key.as_str());
            if !name.is_empty() {
                self.page.entries.push(ListEntry { key: Key::new(&name)?, ..entry.clone() });
            }
        }
        self.page.prefixes.extend(page.prefixes.iter().map(|it| name_of(it)));
        let last = page.last().filter(|_| page.next.is_some()).map(name_of);
        self.limit = self.limit.take().into_iter().chain(last).min();
        self.age = self.age.max(*age);
        Ok(())
    }

    /// Returns the page. `token` is that of the store, if a single one was listed.
    fn finish(self, token: Option<String>) -> ListReply {
        let Self { request, mut page, limit, age, .. } = self;
        let is_known = |name: &str| limit.as_deref().is_none_or(|limit| name <= limit);
        page.entries.retain(|it| is_known(it.key.as_str()));
        page.entries.sort_by(|one, other| one.key.cmp(&other.key));
        page.prefixes.retain(|it| is_known(it));
        page.prefixes.sort();
        page.prefixes.dedup();
        page.next = token.or_else(|| limit.and_then(|_| token_after(&page)));
        let mut page = Arc::new(page);
        truncate(&mut page, request.max as usize);
        ListReply { page, age }
    }
}

fn access_request(request: &ListRequest) -> AccessRequest<'_> {
    let scope = Scope::Listing(Some(&request.prefix), request.delimiter.as_deref());
    AccessRequest { action: action::LIST, mount: request.mount.as_str(), scope }
}
