// SPDX-License-Identifier: Apache-2.0
//! Standalone mounts: `larder mount URI DIR`, which fstab, autofs and systemd's mount units reach
//! through `mount -t larder`.
//!
//! Such a mount is an ordinary detached server with one store, whose files are at the mount point.
//! Its ports are chosen by the kernel, its state directory follows from the mount point, and it
//! stops when it is unmounted.
//!
//! `system_mount` has the conventions of mount(8), `options` turns mount options into flags of
//! `up`, `hints` knows the options of other programs, and `location` finds the state directory of a
//! mount point. `start` puts them together.

mod hints;
mod location;
mod options;
mod start;
pub(crate) mod system_mount;

pub(crate) use location::{select_server, state_of_mounted};
pub(crate) use start::mount;
