// SPDX-License-Identifier: Apache-2.0
//! Current and historical cluster statistics, as shown by the web page, `status --since` and `top`.
//!
//! Each node's [`StatsRecorder`] keeps a month of its own statistics. The node that receives a
//! request collects those of its peers and aggregates them into an [`Overview`], containing only
//! the names that the [`Viewer`] may see.
//!
//! [`health`] has the health checks, from which every report of a node's state is made.

mod activity;
mod departed;
mod document;
mod findings;
pub mod health;
mod history;
mod latency;
mod observer;
mod pending_writes;
mod stats;
mod teams;
mod timeline;
mod top;
mod viewer;

pub use departed::DepartedHistory;
pub use document::{Overview, StatsInterval};
pub use findings::Finding;
pub use observer::{NodeView, OverviewPeers, StatsRecorder};
pub use stats::TrafficStats;
pub use teams::TeamUsage;
pub use top::TopRow;
pub use viewer::Viewer;
