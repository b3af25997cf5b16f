// SPDX-License-Identifier: Apache-2.0
//! Remembers where the pages of flat listings have ended. A listing is sequential, but the pages of
//! a directory that was listed before can be requested all at once.

use larder_core::{FixedCache, MountName};
use larder_protocol::wire::{bill::PAGE_FILES, message::ListRequest};

use super::ListingCoverage;

const PAGES_MAX: usize = 65_536;

/// The last key of a page, or `None` if no page follows it.
pub(crate) type PageEnd = Option<Box<str>>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PageStart {
    mount: MountName,
    prefix: Box<str>,
    /// The last key of the page before. It is empty for the first page.
    after: Box<str>,
}

/// The ends of full pages. They may be outdated, so they say only where to ask.
#[derive(Debug, Default)]
pub(crate) struct PageEnds(FixedCache<PageStart, PageEnd, PAGES_MAX>);

impl PageEnds {
    pub(crate) fn record(&self, request: &ListRequest, coverage: &ListingCoverage) {
        let is_only_page = coverage.after.is_empty() && coverage.end.is_none();
        if request.delimiter.is_some() || u64::from(request.max) != PAGE_FILES || is_only_page {
            return;
        }
        let start = PageStart {
            mount: request.mount.clone(),
            prefix: request.prefix.as_str().into(),
            after: Box::from(&*coverage.after),
        };
        self.0.insert(start, coverage.end.as_deref().map(Box::from));
    }

    /// Returns the ends of the consecutive pages of `prefix` that follow the key `after`, in
    /// ascending order, as far as they are known.
    pub(crate) fn following(
        &self,
        mount: &MountName,
        prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = PageEnd> {
        let end_after = move |after: &str| {
            let start =
                PageStart { mount: mount.clone(), prefix: prefix.into(), after: after.into() };
            self.0.get(&start).filter(|end| end.as_deref().is_none_or(|it| it > after))
        };
        std::iter::successors(end_after(after), move |end| end_after(end.as_deref()?))
    }
}
