// SPDX-License-Identifier: Apache-2.0
//! Keeps the ACL, owner and group of what is copied in an account with a hierarchical namespace.
//! There a new file or directory gets the defaults of its parent, even if it is a copy.

use http::{HeaderMap, Method};
use larder_core::{Error, ErrorKind, FileStatus, Result};

use super::store::Azure;
use crate::{
    adapter::{Adapter, rest},
    http::OutgoingBody,
};

const ACL: &str = "x-ms-acl";
const OWNERS: [&str; 2] = ["x-ms-group", "x-ms-owner"];

impl Azure {
    /// Runs `copy`, and gives the access control of their sources to `to` and to the directories
    /// that come with it. If that fails, a copy that has replaced nothing is removed.
    pub(super) async fn keeping_access(
        &self,
        (from, to): (&str, &str),
        copy: impl Future<Output = Result<FileStatus>>,
    ) -> Result<FileStatus> {
        if !self.is_hierarchical().await? {
            return copy.await;
        }
        let (mut source, mut target) = (from.trim_end_matches('/'), to.trim_end_matches('/'));
        let mut wanted = Vec::new();
        while let Some(properties) = self.find(source).await?.filter(|it| it.contains_key(ACL)) {
            wanted.push((target, properties));
            match source.rsplit_once('/').zip(target.rsplit_once('/')) {
                Some((old, new)) if old.1 == new.1 && self.find(new.0).await?.is_none() => {
                    (source, target) = (old.0, new.0)
                }
                _ => break,
            }
        }
        let is_new = self.find(to.trim_end_matches('/')).await?.is_none();
        let (status, mut is_changed) = (copy.await?, false);
        for (name, properties) in wanted.iter().rev() {
            match self.set_access(name, properties).await {
                Ok(has_changed) => is_changed |= has_changed,
                Err(error) => {
                    if is_new {
                        self.delete(to, Some(&status.version)).await?;
                    }
                    let what = "the dfs endpoint did not set its ACL";
                    return Err(Error::denied(format!("cannot copy to {name}: {what}: {error}")));
                }
            }
        }
        if is_changed { self.stat(to).await } else { Ok(status) }
    }

    async fn find(&self, name: &str) -> Result<Option<HeaderMap>> {
        match self.get_properties(name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Returns whether `name` had to be changed. Only a superuser may give a file away.
    async fn set_access(&self, name: &str, wanted: &HeaderMap) -> Result<bool> {
        let (found, mut is_changed) = (self.get_properties(name).await?, false);
        let url = self.url(name).replacen(".blob.", ".dfs.", 1) + "&action=setAccessControl";
        for header in [ACL].into_iter().chain(OWNERS) {
            let Some(value) = wanted.get(header).filter(|it| found.get(header) != Some(it)) else {
                continue;
            };
            let mut head = rest::request_head(Method::PATCH, &url)?;
            head.headers.insert(header, value.clone());
            match self.send(head, OutgoingBody::empty(), name).await {
                Ok(_) => is_changed = true,
                Err(error) if header == ACL => return Err(error),
                Err(error) => tracing::warn!(name, header, %error, "a copy has another owner"),
            }
        }
        Ok(is_changed)
    }
}
