// SPDX-License-Identifier: Apache-2.0
//! The Kubernetes CSI driver, which has two sides on each node.
//!
//! The server (`server`) checks a pod's token and provides the FUSE mount of its key. The node
//! plugin (`plugin`) binds a directory of that mount into the pod's volume, and is the keeper of
//! all mounts. It stores nothing: the kernel's `mount_table` says what is published.
//!
//! The plugin also answers the calls that create and delete the directories of claims, and passes
//! them to the server.

mod mount_table;
mod plugin;
mod server;
mod status;

pub use mount_table::detach_key_mounts;
pub use plugin::{NodePlugin, parse_driver_name};
pub use server::{KeyMountParts, KeyMounts, Provisioner, Volumes};
