// SPDX-License-Identifier: Apache-2.0
//! Copies that involve a symbolic link in a local directory. They replace the link itself, never
//! its target.

use larder_core::{Error, FileStatus, RemovalCondition, Result, link::EntryOperation};

use crate::{
    location::{
        directory::{Entry, Location, concurrent_write_error},
        links::TARGET_MAX,
        scratch,
    },
    transfer::copier::{Copier, CopyTarget},
};

impl Copier {
    /// Refuses to replace a file with a link to that same file.
    pub(crate) async fn refuse_link_over_its_target(
        &self,
        from: &Entry,
        to: &Location,
        existing: &Entry,
    ) -> Result<()> {
        if !from.status.is_link() || existing.status.is_link() {
            return Ok(());
        }
        match self.task.from.resolve(&from.key).await {
            Some(target) if Some(&target) == to.resolve(&existing.key).await.as_ref() => {
                Err(Error::invalid(format!(
                    "copying this link would replace its own target {}; choose another \
                     destination",
                    to.name(&existing.key)
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a copy would replace a link, or replace something with a link. An ordinary
    /// write would follow the link.
    pub(crate) async fn involves_link(&self, to: CopyTarget<'_>, from: &Entry) -> Result<bool> {
        let Some(existing) = to.existing.filter(|_| to.location.is_directory()) else {
            return Ok(false);
        };
        if existing.status.is_link() {
            return Ok(true);
        }
        let may_be_link = self.task.options.links && from.status.length <= TARGET_MAX;
        Ok(may_be_link && self.task.from.full_status(from).await?.is_link())
    }

    /// Copies to a temporary name, then renames it over the existing file.
    pub(crate) async fn send_and_rename(
        &self,
        to: CopyTarget<'_>,
        from: &Entry,
    ) -> Result<FileStatus> {
        let (directory, above) = match to.key {
            "" => (to.location.parent()?.0, ""),
            key => (to.location.clone(), key.rfind('/').map_or("", |slash| &key[..=slash])),
        };
        let key = format!("{above}{}", scratch::name(&self.task.random));
        let staged =
            CopyTarget { location: &directory, key: &key, existing: None, uploads: None, ..to };
        let status = self.send_directly(staged, from).await?;
        let rename = async {
            let now = to.location.stat(to.key).await?;
            let before = to.existing;
            if now
                .zip(before)
                .is_some_and(|(now, it)| !to.location.is_unchanged(&it.status, &now.status))
            {
                return Err(concurrent_write_error(to.location, to.key));
            }
            let call = EntryOperation::Rename { from: directory.store_key(&key)?, replaces: true };
            to.location.by_name(to.key, call).await
        };
        if let Err(error) = rename.await {
            // If this cleanup fails, a later job removes the file.
            let _ =
                directory.remove(&Entry { key: key.clone(), status }, RemovalCondition::None).await;
            return Err(error);
        }
        // A rename changes the version.
        Ok(to.location.stat(to.key).await?.map_or(status, |entry| entry.status))
    }
}
