// SPDX-License-Identifier: Apache-2.0
//! Puts the mount points in a directory among its stored entries, each on the page where it sorts.

use larder_core::{MountPoints, Path};

use super::node::{DirectoryEntry, DirectoryPage, Node};

/// Starts a token that has a position before the store's token. No name contains it.
const MARK: char = '\0';

/// The last entry of the earlier pages, with a slash if it is a directory.
#[derive(Debug, Default)]
pub(super) struct Position(String);

impl Position {
    /// Returns the position in a token, and the store's part of it.
    pub(super) fn split(token: Option<String>) -> (Self, Option<String>) {
        match token.as_deref().and_then(|it| it.strip_prefix(MARK)?.split_once(MARK)) {
            Some((position, token)) => (Self(position.to_owned()), Some(token.to_owned())),
            None => (Self::default(), token),
        }
    }

    /// Returns `page` without what mounts hide, and with the mount points that belong on it.
    pub(super) fn merge(
        self,
        points: &MountPoints,
        directory: &Path,
        mut page: DirectoryPage,
    ) -> DirectoryPage {
        let names = points.names_in(directory);
        let last = page.entries.last().map_or_else(|| self.0.clone(), sort_key);
        page.entries.retain(|it| {
            let key = [directory.key.as_str(), &it.name].concat();
            !names.contains(&it.name) && points.hiding(&directory.mount, &key).is_none()
        });
        if names.is_empty() {
            return page;
        }
        let entries = names.into_iter().map(|name| DirectoryEntry { name, node: Node::Directory });
        let is_due = |key: String| key > self.0 && (page.next.is_none() || key <= last);
        page.entries.extend(entries.filter(|it| is_due(sort_key(it))));
        page.entries.sort_by_cached_key(sort_key);
        page.next = page.next.map(|token| format!("{MARK}{last}{MARK}{token}"));
        page
    }
}

fn sort_key(entry: &DirectoryEntry) -> String {
    [entry.name.as_str(), if entry.node == Node::Directory { "/" } else { "" }].concat()
}
