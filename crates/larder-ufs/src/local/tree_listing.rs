// SPDX-License-Identifier: Apache-2.0
//! Recursive listings for jobs ([`larder_core::tree`]). Unlike ordinary listings, they take options
//! and report the names that they skip.

use std::cell::RefCell;

use larder_core::{
    FileStatus, Result,
    tree::{Omitted, Symlinks, TreePage, TreeRequest},
};
use rustix::io::Errno;

use super::{
    list::Lister,
    resolve::{OpenRoot, TreeListing},
    root::{LocalRoot, errno_to_error},
};
use crate::{ListRequest, skipped::SkipReason};

/// Maximum number of entries per page.
const PAGE: u32 = 1_000;

/// Lists one page of a tree.
pub(super) fn page(lister: &Lister, root: &LocalRoot, request: TreeRequest) -> Result<TreePage> {
    let TreeRequest { prefix, start, symlinks, skip } = request;

    let listing = TreeListing { symlinks, skip, omitted: RefCell::default() };
    let root_dir = OpenRoot { tree_listing: Some(&listing), ..root.open()? };
    let page =
        lister.page(&root_dir, &ListRequest { prefix, delimiter: None, start, max: PAGE })?;
    let entries = page.entries.into_iter().map(|entry| (entry.key, entry.status)).collect();
    Ok(TreePage { entries, omitted: listing.omitted.take(), next: page.next })
}

impl OpenRoot<'_> {
    /// Returns whether symbolic links are listed as entries instead of being followed.
    pub(super) fn keeps_links(&self) -> bool {
        self.tree_listing.is_some_and(|listing| listing.symlinks == Symlinks::Keep)
    }

    /// Returns whether the walk should not descend into `directory`, which ends with a slash.
    pub(super) fn skips(&self, directory: &str) -> bool {
        self.tree_listing.is_some_and(|listing| (listing.skip)(directory))
    }

    /// Fails with `errno` unless the unreadable `name` may be left out. A job reports what it
    /// omits, whereas the client of any other listing would take the files for deleted. The
    /// exception is `lost+found`, which only root may read.
    pub(super) fn check_omission(&self, errno: Errno, name: &str) -> Result<()> {
        match self.tree_listing.is_some() || name.rsplit('/').nth(1) == Some("lost+found") {
            true => Ok(()),
            false => Err(errno_to_error(errno, &self.root.uri(name))),
        }
    }

    /// Records that `name` was omitted from a listing. The `status` callback runs only during a
    /// job's tree listing.
    pub(super) fn omit(
        &self,
        why: SkipReason,
        name: &str,
        status: impl FnOnce() -> Option<FileStatus>,
    ) {
        self.root.skipped.record(why, name);
        // Do not report Larder's own directories to the job, so that a directory copy does not
        // count them as missing.
        let Some(listing) = self.tree_listing.filter(|_| why != SkipReason::OwnDirectory) else {
            return;
        };
        let why = match why {
            // If the mount's root is `/`, no link can escape it, so the link must be dangling.
            SkipReason::EscapingLink if self.root.path.parent().is_none() => "are dangling links",
            why => why.as_str(),
        };
        listing.omitted.borrow_mut().push(Omitted { name: name.to_owned(), why, status: status() });
    }
}
