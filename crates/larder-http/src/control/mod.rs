// SPDX-License-Identifier: Apache-2.0
//! The control API: what `larder ls`, `cat`, `load` … ask of the running process, over a Unix
//! socket that only the owner of the state directory can reach.

mod change;
mod jobs;
mod rights;
mod routes;
mod snapshots;
mod socket;
mod stores;

pub(crate) use jobs::order;
pub(crate) use routes::{Asked, PathQuery, Sent, free, overview, parsed, received};
pub use socket::ControlFace;
pub use stores::StoreProbe;
