// SPDX-License-Identifier: Apache-2.0
//! The control API that CLI commands such as `larder ls`, `cat` and `load` call. It is served on a
//! Unix socket that only the owner of the state directory can access.

mod admin;
mod change;
mod datasets;
mod idle;
mod jobs;
mod mounts;
mod restart;
mod rights;
mod routes;
mod snapshots;
mod socket;
mod stores;
mod transfers;
mod volumes;

pub use admin::{AdminSlot, NodeAdmin};
pub(crate) use jobs::{free, set_job_state};
pub use mounts::MountControl;
pub use restart::RestartHook;
pub(crate) use routes::{cat, overview};
pub use socket::ControlFrontEnd;
pub use stores::StoreProbe;
