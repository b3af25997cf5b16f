// SPDX-License-Identifier: Apache-2.0
//! `link` as a copy that is created atomically: on an object store, or of a file being written.
//!
//! The two names are separate files, with one exception. A program may link a file, remove its
//! first name and go on writing. So as long as the file stays open, each `fsync` and `close` also
//! writes it to the linked names.

use larder_client::{LinkContent, LinkRequest, message::StatRequest};
use larder_core::{Error, ErrorKind, FileStatus, Key, Path, Random, Result};
use larder_staging::name_conflict;

use crate::{
    handles::OpenLink,
    inodes::{Inode, abandoned},
    names::EntryLocation,
    refusal::Refusal,
    request::{current_grant, current_request},
    saves::{draft_link, link_attributes},
    vfs::Vfs,
};

/// Maximum number of links that follow one open file.
const OPEN_LINKS_MAX: usize = 64;

impl Vfs {
    /// Links the file `source` to a new name of the same mount, on behalf of `user`.
    pub(super) async fn link_by_copy(
        &self,
        source: &Inode,
        to: &EntryLocation<'_>,
        user: u32,
    ) -> Result<FileStatus> {
        // The journal keeps the id, so that a resent request recognizes its own link.
        let id = self
            .context
            .requests
            .repeated(current_request())
            .unwrap_or_else(|| Random::new().next());
        self.context.requests.begin(current_request(), id);
        let draft = match source {
            Inode::File(from, status) => {
                let request = self.stored_link(from, status, &to.file.key, id).await?;
                return self.create_link(&request, to).await;
            }
            Inode::Draft(draft) if draft.is_abandoned() => return Err(abandoned()),
            Inode::Draft(draft) => draft,
            Inode::Root | Inode::Directory(_) => {
                return Err(refused("a directory cannot be linked"));
            }
        };
        let _lock = draft.operation_lock.lock().await;
        draft.check_complete()?;
        if self.handles.open_links.get(draft.id).len() >= OPEN_LINKS_MAX {
            return Err(Refusal::TooManyLinks.error("too many links to an open file"));
        }
        let (request, stat) = draft_link(draft, &to.file.key, id);
        let status = self.create_link(&request, to).await?;
        self.handles.open_links.add(draft.id, OpenLink { path: to.file.clone(), id, stat, user });
        self.saves.forget_links_if_closed(draft);
        Ok(status)
    }

    async fn create_link(
        &self,
        request: &LinkRequest,
        to: &EntryLocation<'_>,
    ) -> Result<FileStatus> {
        if is_local_git_clone(request.from.key.as_str(), request.to.as_str()) {
            return Err(refused("git needs both names of a cloned object to be one inode"));
        }
        if to.drafts.get(&to.file).is_some_and(|draft| draft.is_active()) {
            return Err(name_conflict(&to.file));
        }
        match self.namespace.filesystem.link(&current_grant(), request).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Err(refused(error.message())),
            linked => linked,
        }
    }

    /// Builds the request that links a stored version.
    async fn stored_link(
        &self,
        from: &Path,
        status: &FileStatus,
        to: &Key,
        id: u64,
    ) -> Result<LinkRequest> {
        let mut status = status.clone();
        // An inode that comes from a listing has no attributes.
        if status.attributes.is_none() {
            let request = StatRequest::with_user_metadata(from.clone());
            let found = self.namespace.filesystem.stat(&current_grant(), request).await?;
            status.attributes = found.status.attributes;
        }
        Box::pin(self.namespace.complete_attributes(from, &mut status)).await?;
        let own = status.attributes.as_deref().cloned().unwrap_or_default();
        let attributes = match status.is_link() {
            true => own,
            false => link_attributes(own, self.names.defaults.stat(&status)),
        };
        let content = LinkContent::Stored(status);
        Ok(LinkRequest { from: from.clone(), to: to.clone(), content, attributes, id })
    }
}

/// Returns whether two keys are the same file in the object directories of two Git repositories.
/// `git clone` aborts if such a link succeeds but has another inode number, and copies if it fails.
fn is_local_git_clone(from: &str, to: &str) -> bool {
    let (Some((_, name)), Some((_, same))) =
        (from.rsplit_once("objects/"), to.rsplit_once("objects/"))
    else {
        return false;
    };
    let is_hex = |text: &str| text.bytes().all(|c| c.is_ascii_hexdigit());
    let is_git = name.split_once('/').is_some_and(|(directory, file)| match directory {
        "info" | "pack" => true,
        _ => {
            directory.len() == 2
                && matches!(file.len(), 38 | 62)
                && is_hex(directory)
                && is_hex(file)
        }
    });
    is_git && name == same
}

/// Returns the error on which programs fall back to a copy or a rename.
pub(super) fn refused(message: &str) -> Error {
    Refusal::NotPermitted.error(message)
}
