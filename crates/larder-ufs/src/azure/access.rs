// SPDX-License-Identifier: Apache-2.0
//! Keeps the ACL, owner and group in copies and edits in an account with a hierarchical namespace.
//! There a new file or directory gets the defaults of its parent, even if it is a copy.

use std::collections::HashSet;

use http::{HeaderMap, Method};
use larder_core::attribute::field::AZURE_ACL;
use larder_core::{Attributes, Error, FileStatus, Owners, Ownership, Result, Xattrs, optional};

use super::store::Azure;
use crate::{
    WritePrecondition,
    adapter::{Adapter, rest},
    http::OutgoingBody,
    layer::retry::Retrier,
};

const GROUP: &str = "x-ms-group";
const OWNER: &str = "x-ms-owner";

impl Azure {
    /// Runs `copy`, and gives the access control of their sources to `to` and to the directories
    /// that come with it. If that fails, a copy that has replaced nothing is removed.
    pub(super) async fn keeping_access(
        &self,
        from: &str,
        to: &str,
        copy: impl Future<Output = Result<FileStatus>>,
    ) -> Result<FileStatus> {
        if !self.is_hierarchical().await? {
            return copy.await;
        }
        let mut source = from.trim_end_matches('/');
        let mut target = to.trim_end_matches('/');
        let mut wanted = Vec::new();
        while let Some(properties) =
            self.find(source).await?.filter(|it| it.contains_key(AZURE_ACL))
        {
            wanted.push((target, properties));
            match source.rsplit_once('/').zip(target.rsplit_once('/')) {
                Some(((old_parent, old_name), (new_parent, new_name)))
                    if old_name == new_name && self.find(new_parent).await?.is_none() =>
                {
                    source = old_parent;
                    target = new_parent;
                }
                _ => break,
            }
        }
        let status = self.with_access(to, &wanted, copy).await?;
        for (directory, source) in wanted.iter().skip(1) {
            let keep = || self.keep_ownership(directory, source);
            Retrier::foreground(self.rest.0.clock()).run(Error::is_transient, keep).await?;
        }
        Ok(status)
    }

    /// Gives a directory that came with a copy the metadata that was set on its source.
    /// A directory that has files is listed without a marker, so nothing else would copy them.
    async fn keep_ownership(&self, directory: &str, source: &HeaderMap) -> Result<()> {
        let attributes = rest::attributes(source, "x-ms-meta-");
        let is_plain = |it: &Attributes| {
            Ownership::of(it, Owners::Larder).is_empty() && Xattrs::of(it).is_empty()
        };
        if is_plain(&attributes) {
            return Ok(());
        }
        let marker = format!("{directory}/");
        let existing = self.stat(&marker).await?;
        // The copy of another file in the directory may have been first.
        if existing.attributes.as_deref().is_none_or(is_plain) {
            self.update_directory(&marker, existing, &attributes, WritePrecondition::None).await?;
        }
        Ok(())
    }

    /// Runs `put`, and sets the ACL of `attributes`. A replaced file passes on its own instead.
    pub(super) async fn put_with_access(
        &self,
        name: &str,
        attributes: &Attributes,
        put: impl Future<Output = Result<FileStatus>>,
    ) -> Result<FileStatus> {
        let acl = attributes.field(AZURE_ACL);
        let Some(acl) = acl.and_then(|it| it.parse().ok()) else { return put.await };
        let mut wanted = self.find(name).await?.unwrap_or_default();
        wanted.entry(AZURE_ACL).or_insert(acl);
        self.with_access(name, &[(name, wanted)], put).await
    }

    async fn with_access(
        &self,
        to: &str,
        wanted: &[(&str, HeaderMap)],
        copy: impl Future<Output = Result<FileStatus>>,
    ) -> Result<FileStatus> {
        let is_new = self.find(to.trim_end_matches('/')).await?.is_none();
        let status = copy.await?;
        let mut is_changed = false;
        for (name, properties) in wanted.iter().rev() {
            let set = || self.set_access(name, properties, *name != to.trim_end_matches('/'));
            match Retrier::foreground(self.rest.0.clock()).run(Error::is_transient, set).await {
                Ok(has_changed) => is_changed |= has_changed,
                Err(error) => {
                    if is_new {
                        self.delete(to, Some(&status.version)).await?;
                    }
                    // After `Denied`, the caller would stream the file instead.
                    let what = "the dfs endpoint did not set its ACL or group";
                    return Err(Error::internal(format!("cannot write {name}: {what}: {error}")));
                }
            }
        }
        if is_changed { self.stat(to).await } else { Ok(status) }
    }

    async fn find(&self, name: &str) -> Result<Option<HeaderMap>> {
        optional(self.get_properties(name).await)
    }

    /// Returns whether `name` had to be changed. Only a superuser may give a file away.
    async fn set_access(&self, name: &str, wanted: &HeaderMap, is_parent: bool) -> Result<bool> {
        let found = self.get_properties(name).await?;
        let mut is_changed = false;
        let is_stricter = grants(&found).is_subset(&grants(wanted));
        // The copy of a single file must not open a directory to more users.
        if is_parent && is_stricter {
            if found.get(AZURE_ACL) != wanted.get(AZURE_ACL) {
                tracing::warn!(name, "a new directory has a stricter ACL than its source");
            }
            return Ok(false);
        }
        let url = self.dfs_url(name) + "&action=setAccessControl";
        for header in [AZURE_ACL, GROUP, OWNER] {
            let Some(value) = wanted.get(header).filter(|it| found.get(header) != Some(it)) else {
                continue;
            };
            let mut head = rest::request_head(Method::PATCH, &url)?;
            head.headers.insert(header, value.clone());
            match self.send(head, OutgoingBody::empty(), name).await {
                Ok(_) => is_changed = true,
                // As on a disk, the copy of another user's file belongs to whoever made it.
                Err(error) if header == OWNER && !error.is_transient() => {
                    tracing::warn!(name, %error, "the owner was not kept");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(is_changed)
    }
}

/// Returns each principal of an ACL with each of its permissions.
fn grants(properties: &HeaderMap) -> HashSet<(&str, char)> {
    let entries = rest::header_str(properties, AZURE_ACL).unwrap_or_default().split(',');
    let entries = entries.filter_map(|it| it.rsplit_once(':'));
    entries
        .flat_map(|(who, may)| may.chars().filter(|it| *it != '-').map(move |it| (who, it)))
        .collect()
}
