// SPDX-License-Identifier: Apache-2.0
//! Paginated listing of a local directory.
//!
//! The state of the directory walk is cached under the page's continuation token, so that a
//! directory with a million entries is read once rather than once per page. The token also encodes
//! the position, so the listing can resume without the cached state after a restart or when a token
//! is used twice. With a delimiter other than `/`, the entire tree is walked and the keys are
//! grouped afterwards.

use std::collections::VecDeque;

use larder_core::{Error, Key, Result};
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::{ListEntry, ListPage, ListRequest, ListStart};

use super::{
    resolve::OpenRoot,
    walk::{DirectoryWalk, WalkDepth, WalkItem, WalkStart},
};

/// Maximum number of cached walks; the oldest is evicted first.
const WALKS_MAX: usize = 8;
/// Maximum number of names that a cached walk may hold.
const NAMES_MAX: usize = 2_000_000;

/// Lists pages and caches unfinished walks.
#[derive(Debug, Default)]
pub(super) struct Lister(Mutex<WalkCache>);

#[derive(Debug, Default)]
struct WalkCache {
    count: u64,
    walks: VecDeque<(u64, PausedWalk)>,
}

/// A walk suspended between two pages.
#[derive(Debug)]
struct PausedWalk {
    prefix: String,
    delimiter: Option<String>,
    walk: DirectoryWalk,
    /// An item taken from the walk but not yet returned.
    pending: WalkItem,
    /// The last common prefix that was returned.
    group: Option<String>,
}

impl Lister {
    pub(super) fn page(&self, root: &OpenRoot<'_>, request: &ListRequest) -> Result<ListPage> {
        root.root.check_mounted(root)?;
        let delimiter = request.delimiter.clone().filter(|text| !text.is_empty());
        let mut delimited = match self.resumed(request, &delimiter)? {
            Some(paused) => DelimitedWalk {
                pending: Some(paused.pending),
                walk: paused.walk,
                group: paused.group,
            },
            None => DelimitedWalk::new(root, request, &delimiter)?,
        };
        let mut page = ListPage::default();
        let max = request.max.clamp(1, 1000) as usize;
        while let Some(item) = delimited.next(root, &request.prefix, delimiter.as_deref())? {
            if page.entries.len() + page.prefixes.len() == max {
                let DelimitedWalk { walk, group, .. } = delimited;
                let prefix = request.prefix.clone();
                let paused = PausedWalk { prefix, delimiter, walk, pending: item, group };
                page.next = Some(self.suspend(&page, paused));
                break;
            }
            // A request for the first key alone asks whether a directory exists.
            if let WalkItem::Unreadable { key, .. } = &item
                && (max > 1 || request.start != ListStart::Beginning)
            {
                root.check_omission(Errno::ACCESS, key)?;
            }
            match item {
                WalkItem::File { key, fingerprint } | WalkItem::Unreadable { key, fingerprint } => {
                    let key = Key::new(&key)?;
                    let status = fingerprint.listing_status();
                    page.entries.push(ListEntry { key, status, storage_class: None });
                }
                WalkItem::Directory(prefix) => page.prefixes.push(prefix),
            }
        }
        Ok(page)
    }

    fn resumed(
        &self,
        request: &ListRequest,
        delimiter: &Option<String>,
    ) -> Result<Option<PausedWalk>> {
        let ListStart::Token(token) = &request.start else { return Ok(None) };
        let (id, _) = parse_token(token)?;
        let mut cache = self.0.lock();
        let at = cache.walks.iter().position(|(known, paused)| {
            *known == id && paused.prefix == request.prefix && paused.delimiter == *delimiter
        });
        Ok(at.and_then(|at| cache.walks.remove(at)).map(|(_, paused)| paused))
    }

    /// Caches the walk unless it is too large, and returns the continuation token.
    fn suspend(&self, page: &ListPage, mut paused: PausedWalk) -> String {
        let key = page.entries.last().map_or("", |entry| entry.key.as_str());
        let group = page.prefixes.last().map_or("", String::as_str);
        let last = if group > key { format!("p{group}") } else { format!("k{key}") };
        let mut cache = self.0.lock();
        cache.count += 1;
        let id = cache.count;
        if paused.walk.buffered_names() <= NAMES_MAX {
            paused.walk.close_descriptors();
            if cache.walks.len() == WALKS_MAX {
                cache.walks.pop_front();
            }
            cache.walks.push_back((id, paused));
        }
        format!("{id:x}:{last}")
    }
}

/// A walk whose keys are grouped into common prefixes by a delimiter.
struct DelimitedWalk {
    walk: DirectoryWalk,
    pending: Option<WalkItem>,
    group: Option<String>,
}

impl DelimitedWalk {
    fn new(root: &OpenRoot<'_>, request: &ListRequest, delimiter: &Option<String>) -> Result<Self> {
        let from = match &request.start {
            ListStart::Beginning => None,
            ListStart::After(key) => Some(WalkStart::After(key.clone())),
            ListStart::Token(token) => Some(parse_token(token)?.1),
        };
        let depth = if delimiter.as_deref() == Some("/") { WalkDepth::One } else { WalkDepth::All };
        let walk = DirectoryWalk::new(root, &request.prefix, depth, from)?;
        Ok(Self { walk, pending: None, group: None })
    }

    fn next(
        &mut self,
        root: &OpenRoot<'_>,
        prefix: &str,
        delimiter: Option<&str>,
    ) -> Result<Option<WalkItem>> {
        if let Some(pending) = self.pending.take() {
            return Ok(Some(pending));
        }
        while let Some(item) = self.walk.next(root)? {
            // A directory that the walk did not descend into is already a common prefix, so return
            // it as is.
            let (WalkItem::File { key, .. } | WalkItem::Unreadable { key, .. }) = &item else {
                return Ok(Some(item));
            };
            let Some(delimiter) = delimiter else { return Ok(Some(item)) };
            let suffix = &key[prefix.len()..];
            let Some(at) = suffix.find(delimiter) else { return Ok(Some(item)) };
            let group = &key[..prefix.len() + at + delimiter.len()];
            if self.group.as_deref() != Some(group) {
                self.group = Some(group.to_owned());
                return Ok(Some(WalkItem::Directory(group.to_owned())));
            }
        }
        Ok(None)
    }
}

/// Parses a token into the walk id and the position to restart from if that walk is gone.
fn parse_token(token: &str) -> Result<(u64, WalkStart)> {
    let parsed = token.split_once(':').and_then(|(id, last)| {
        let id = u64::from_str_radix(id, 16).ok()?;
        match last.split_at_checked(1)? {
            ("k", key) => Some((id, WalkStart::After(key.to_owned()))),
            ("p", group) => Some((id, WalkStart::AfterPrefix(group.to_owned()))),
            _ => None,
        }
    });
    parsed.ok_or_else(|| Error::invalid("invalid continuation token"))
}
