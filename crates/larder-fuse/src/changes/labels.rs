// SPDX-License-Identifier: Apache-2.0
//! Length, permissions and times by setattr. Owner and group are those of Larder: a wish for others
//! is passed over, as is one for a directory, so that `cp -p` and `tar` go on.

use std::{sync::Arc, time::SystemTime};

use fuser::FileAttr;
use larder_client::write::CopyRequest;
use larder_core::{Error, ErrorKind, Path, Posix, Result, Status};
use larder_staging::{Draft, Look, OpenFor, Whose};

use crate::{attribute::Keeps, inode::Inode, program::asker, tree::Tree};

/// What is to be other than it is.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NewLabels {
    pub(crate) length: Option<u64>,
    pub(crate) permissions: Option<u16>,
    pub(crate) modified: Option<SystemTime>,
}

impl Tree {
    /// Fulfils `wish` for an inode; answers what it is then.
    pub(crate) async fn set(self: &Arc<Self>, number: u64, wish: NewLabels) -> Result<FileAttr> {
        loop {
            let inode = self.inode(number)?;
            match &*inode {
                Inode::Root => return Err(super::names::read_only()),
                Inode::Directory(path) => drop(self.drafts_of(path)?),
                Inode::File(path, _) if wish.length.is_some() => {
                    let draft = self.begin_writing(path, Some((number, &inode))).await?;
                    if draft.number != number {
                        let found = "the kernel finds what can be written by its name";
                        return Err(Error::stale(found));
                    }
                    let set = self.set_held(&draft, wish).await;
                    draft.give_up_waiting();
                    self.retire(&draft);
                    if !set? {
                        continue;
                    }
                }
                Inode::File(path, status) => self.label(number, path, status, wish).await?,
                // Who closed it last may be making a version of it at this moment.
                Inode::Draft(draft) => {
                    if !self.set_held(draft, wish).await? {
                        tokio::task::yield_now().await;
                        continue;
                    }
                }
            }
            return self.attributes(number);
        }
    }

    /// Changes a draft, unless its inode stands for a version by now.
    async fn set_held(self: &Arc<Self>, draft: &Arc<Draft>, wish: NewLabels) -> Result<bool> {
        if !draft.hold() {
            return Ok(false);
        }
        let set = self.set_draft(draft, wish).await;
        if draft.close(OpenFor::Read) {
            tokio::spawn(Arc::clone(self).settle(Arc::clone(draft)));
        }
        set.map(|()| true)
    }

    async fn set_draft(&self, draft: &Arc<Draft>, wish: NewLabels) -> Result<()> {
        if let Some(length) = wish.length {
            self.set_length(draft, length).await?;
        }
        draft.set_labels(wish.permissions, wish.modified)?;
        // Nobody will close it.
        if draft.has_no_writer() {
            self.save(draft, Whose::Programs).await?;
        }
        Ok(())
    }

    /// Has the store keep other permissions or another time with a version: it copies the file onto
    /// itself.
    async fn label(
        &self,
        number: u64,
        path: &Path,
        status: &Status,
        wish: NewLabels,
    ) -> Result<()> {
        self.drafts_of(path)?;
        let now = self.common.look(status, Keeps::Yes);
        let wished = Look {
            length: now.length,
            permissions: wish.permissions.unwrap_or(now.permissions),
            modified: wish.modified.unwrap_or(now.modified),
        };
        if wished == now {
            return Ok(());
        }
        self.is_still(path, status).await?;
        let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
        let (permissions, modified) = (Some(wished.permissions), Some(wished.modified));
        Posix { permissions, modified }.put_into(&mut attributes);
        let (from, to) = (path.clone(), path.key.clone());
        let attributes = Some(attributes);
        let request = CopyRequest { from, to, attributes, only_if: None };
        match self.namespace.filesystem().copy(&asker(), request).await {
            Ok(status) => self.inodes.turn(number, Inode::File(path.clone(), status)),
            // A store that has no such copy, or not of a file so large, keeps what it has.
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Invalid) => {
                tracing::debug!(%path, %error, "the store keeps no other permissions or times");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
