// SPDX-License-Identifier: Apache-2.0
//! Lists a tree page by page.

use std::sync::Arc;

use larder_core::{Key, Path, Result};
use larder_protocol::wire::message::{ListPage, ListRequest, ListStart};

use crate::{listing::Lister, mount::Mount};

/// Maximum number of cached pages in one walk. The tokens of a faulty store may form a cycle.
const CACHED_PAGES_MAX: usize = 16_384;

/// The pages of a tree that are still to come.
#[derive(Debug, Clone)]
pub(super) enum Walk {
    /// Programs have listed all of its directories, and these are their pages, the next one last.
    Cached(Vec<Arc<ListPage>>),
    /// The next request of a listing without a delimiter.
    Recursive(Option<ListRequest>),
}

impl Walk {
    /// Starts a walk. If possible, the walk uses cached listings and costs no request.
    pub(super) fn new(lister: &Lister, mount: &Mount, root: &Path) -> Self {
        cached_pages(lister, mount, root)
            .map_or_else(|| Self::Recursive(Some(first(root))), Self::Cached)
    }

    /// Continues a listing after the key `after`.
    pub(super) fn skip_to(&mut self, after: String) {
        if let Self::Recursive(Some(request)) = self {
            request.start = ListStart::After(after);
        }
    }

    pub(super) fn needs_request(&self) -> bool {
        matches!(self, Self::Recursive(Some(_)))
    }

    pub(super) async fn next(&mut self, lister: &Arc<Lister>) -> Result<Option<Arc<ListPage>>> {
        let next = match self {
            Self::Cached(pages) => return Ok(pages.pop()),
            Self::Recursive(next) => next,
        };
        let Some(request) = next.take() else { return Ok(None) };
        let page = Box::pin(lister.handle_list(request.clone())).await?.page;
        *next = page.next.clone().map(|it| ListRequest { start: ListStart::Token(it), ..request });
        Ok(Some(page))
    }
}

fn first(root: &Path) -> ListRequest {
    ListRequest { delimiter: None, ..ListRequest::for_directory(root, ListStart::Beginning) }
}

fn cached_pages(lister: &Lister, mount: &Mount, root: &Path) -> Option<Vec<Arc<ListPage>>> {
    let mut pages = Vec::new();
    let mut pending = vec![(root.clone(), ListStart::Beginning)];
    while let Some((directory, start)) = pending.pop() {
        let page = lister.fresh_page(mount, ListRequest::for_directory(&directory, start))?.page;
        pending.extend(page.next.clone().map(|token| (directory, ListStart::Token(token))));
        let children = page.prefixes.iter().rev().filter_map(|prefix| Key::new(prefix).ok());
        pending
            .extend(children.map(|it| (Path::new(root.mount.clone(), it), ListStart::Beginning)));
        pages.push(page);
        if pages.len() > CACHED_PAGES_MAX {
            return None;
        }
    }
    pages.reverse();
    Some(pages)
}
