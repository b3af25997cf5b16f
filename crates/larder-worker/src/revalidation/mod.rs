// SPDX-License-Identifier: Apache-2.0
//! Keeps the metadata of the files that are being read fresh, by listing their key ranges.
//!
//! One listing page revalidates a thousand files for the price of 12.5 requests, and nobody waits
//! for it. Reads drive everything here: there is no timer, so nothing is listed where nobody reads.
//! Where a listing would not pay, each file is revalidated when it is opened.
//!
//! Nothing here is needed for consistency. A page is cached like that of any other listing, and the
//! same verdict decides whether its entries are fresh. Nodes ask the owner of the prefix, and
//! divide a directory into the same pages, so each page is listed once for all of them.
//!
//! `planner` decides which pages to list, and `revalidator` lists them. `pin_sweep` lists a pinned
//! directory that has grown, because files may have been removed from it.

mod pin_sweep;
mod planner;
mod revalidator;
#[cfg(test)]
mod tests;

pub(crate) use pin_sweep::PinSweeper;
pub(crate) use revalidator::Revalidator;
