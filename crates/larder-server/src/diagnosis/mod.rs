// SPDX-License-Identifier: Apache-2.0
//! The checks of the machine and the stores. A running server makes them itself (`up::inspection`);
//! otherwise `larder doctor` does.

pub mod disks;
pub mod fuse;
pub mod fuse_features;
pub mod fuse_host;
pub mod host;
pub mod stores;
