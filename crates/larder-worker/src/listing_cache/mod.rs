// SPDX-License-Identifier: Apache-2.0
//! In-memory state of directory listings. This module does no I/O.
//!
//! - `page` is one listing page, and `pages` caches them.
//! - `derived` tells what a change does to one page from the pages above and below it.
//! - `flat` compares the page of a directory with a flat listing that includes it.
//! - `page_ends` remembers how flat listings were divided into pages.
//! - `served` tracks the file versions that cached pages have shown to query planners.

mod derived;
mod flat;
mod page;
mod page_ends;
mod pages;
mod served;
mod state;
mod walks;

pub(crate) use page::{CachedListing, ListingCoverage, ListingLookup, is_same_content};
pub(crate) use page_ends::{PageEnd, PageEnds};
pub(crate) use pages::{ListKey, ListingCache};
pub(crate) use served::{PLAN_LIFETIME, ServedVersions};
pub(crate) use state::ListingState;
pub(crate) use walks::Walks;
