// SPDX-License-Identifier: Apache-2.0
//! Restores the symbolic links of a local directory. Nothing is written through a link: its target
//! is restored under its own name, or not at all.

use std::path::{Component, Path, PathBuf};

use larder_core::{Error, Ownership, Result, StoreKind, link::EntryOperation};
use larder_protocol::wire::job::JobCounters;
use larder_snapshots::RecordedLink;

use crate::{
    location::{
        directory::{Entry, Location, concurrent_write_error},
        scratch,
    },
    task::step::{count_processed, count_same},
    transfer::{
        copier::{Copier, Transfer},
        equality::MatchResult,
        restore::refuse_links_in,
    },
};

impl Copier {
    /// Restores a file that its snapshot reached through a link, by restoring that link. Returns
    /// `None` for any other file.
    pub(super) async fn restore_link(&self, transfer: Transfer<'_>) -> Result<Option<JobCounters>> {
        let Transfer { from, to, .. } = transfer;
        if !self.restores_metadata(to) || self.restored_store(to) != Some(StoreKind::Directory) {
            return Ok(None);
        }
        let Some(link) = RecordedLink::of(&self.task.from.full_status(from).await?)? else {
            return Ok(None);
        };
        let is_changed = self.put_back(transfer, &link).await?;
        let is_pending = is_changed && self.task.options.is_dry_run;
        if !is_pending && !self.has_restored_target(from, to, &link).await? {
            let existing = to.stat(&from.key).await?;
            let result = match &existing {
                Some(existing) => self.match_existing(from, to, existing, None).await?,
                None => MatchResult::Differs,
            };
            if result == MatchResult::Differs {
                return Err(Error::denied(format!(
                    "the symbolic link {} is as in the snapshot, but its target has changed; \
                     restore the target too, or copy the file from {}",
                    link.key,
                    self.task.from.name(&from.key)
                )));
            }
        }
        Ok(Some(if is_changed { count_processed(0) } else { count_same(from.status.length) }))
    }

    /// Makes a link what it was, and returns whether it differed.
    async fn put_back(&self, transfer: Transfer<'_>, link: &RecordedLink) -> Result<bool> {
        let Transfer { from, to, item, .. } = transfer;
        let inside = link.key.strip_prefix(to.prefix());
        let (directory, key) = match inside {
            Some(key) => (to.clone(), key.to_owned()),
            None => {
                let (mut directory, mut name) = to.parent()?;
                while directory.prefix().len() > link.key.len() {
                    (directory, name) = directory.parent()?;
                }
                (directory, name)
            }
        };
        let parent = key.rfind('/').map_or("", |slash| &key[..=slash]);
        refuse_links_in(&directory, parent).await?;
        let now = directory.link(&key).await?.map(|it| RecordedLink::new(&link.key, &it));
        if now.as_ref() == Some(link) {
            return Ok(false);
        }
        if !format!("{}/", link.key).starts_with(to.prefix()) {
            return Err(Error::denied(format!(
                "{} was a symbolic link, and has changed; restore it first",
                directory.name(&key)
            )));
        }
        let replaced = item.to.as_ref().filter(|_| now.is_none());
        // A file that was not listed under this name would go without a backup.
        if now.is_none()
            && replaced.is_none()
            && directory.stat(&key).await?.is_some_and(|it| !it.is_marker())
        {
            return Err(Error::denied(format!(
                "{} was a symbolic link, and is now a file; move that away first",
                directory.name(&key)
            )));
        }
        if replaced.is_some_and(|it| self.task.is_recent(to, &it.status)) {
            return Err(concurrent_write_error(to, &from.key));
        }
        if self.task.options.is_dry_run {
            return Ok(true);
        }
        self.overlap.ensure_distinct().await?;
        if let Some(replaced) = replaced {
            self.back_up(replaced).await?;
        }
        if inside.is_some() {
            self.prepare_directories(transfer, parent).await?;
        }
        // The files behind one link may all do this at once, so each uses a name of its own.
        let staged = format!("{parent}{}", scratch::name(&self.task.random));
        directory.by_name(&staged, EntryOperation::CreateLink(link.target()?)).await?;
        let finished = finish(&directory, &staged, &key, link).await;
        if finished.is_err() {
            // If this cleanup fails, a later job removes the link.
            let _ = directory.remove_link(&staged).await;
        }
        let context = || format!("failed to restore the symbolic link {}", directory.name(&key));
        finished.map(|()| true).map_err(|error| error.context(context()))
    }

    /// Returns whether this job also restores the file behind a link, under its own name.
    async fn has_restored_target(
        &self,
        from: &Entry,
        to: &Location,
        link: &RecordedLink,
    ) -> Result<bool> {
        if from.is_marker() || self.is_restored_with_its_target(from, to).await? {
            return Ok(true);
        }
        // The target may not be back yet, so resolve the path by its text. The version tells
        // whether that has led to the same file.
        let uri = to.uri();
        let top = uri.trim_start_matches("file://");
        let name = format!("{}{}", to.prefix(), from.key);
        let root = Path::new(top.strip_suffix(to.prefix()).unwrap_or(top));
        let below = name.strip_prefix(&link.key).unwrap_or_default().trim_start_matches('/');
        let path = normalized(&root.join(&link.key).with_file_name(link.target()?).join(below));
        let key = path.strip_prefix(top).ok().and_then(Path::to_str);
        match key.filter(|key| *key != from.key && self.task.file_list.is_none()) {
            Some(key) => self.restores_same_file(from, key).await,
            None => Ok(false),
        }
    }
}

/// Gives the new link `staged` its attributes, and then its name.
async fn finish(directory: &Location, staged: &str, key: &str, link: &RecordedLink) -> Result<()> {
    let owners = Ownership { uid: link.uid, gid: link.gid, ..Ownership::default() };
    let calls = [
        (!owners.is_empty()).then_some(EntryOperation::SetOwnership(owners)),
        link.modified().map(EntryOperation::SetTime),
    ];
    for call in calls.into_iter().flatten() {
        directory.by_name(staged, call).await?;
    }
    let rename = EntryOperation::Rename { from: directory.store_key(staged)?, replaces: true };
    directory.by_name(key, rename).await.map(drop)
}

fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
        }
    }
    result
}
