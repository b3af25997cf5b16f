// SPDX-License-Identifier: Apache-2.0
//! The checks of the machine and the stores. A running server makes them itself (`up::inspection`);
//! otherwise `larder doctor` does (`commands::doctor`).

pub(crate) mod disks;
pub(crate) mod fuse;
pub(crate) mod fuse_features;
pub(crate) mod host;
pub(crate) mod stores;
