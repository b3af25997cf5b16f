// SPDX-License-Identifier: Apache-2.0
//! How a cluster is doing, and how it did: what the page, `status --since` and `top` show.
//!
//! Each node's [`Observer`] keeps a month of its own figures. The node that is asked has the others
//! tell theirs and adds them up to an [`Overview`], with only the names that the [`Viewer`] may
//! see.

mod document;
mod figures;
mod findings;
mod history;
mod observer;
mod top;
mod viewer;

pub use document::{Overview, Step};
pub use figures::Figures;
pub use findings::Finding;
pub use observer::{NodeView, Observer, Others};
pub use top::Row;
pub use viewer::Viewer;
