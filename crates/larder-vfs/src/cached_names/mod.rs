// SPDX-License-Identifier: Apache-2.0
//! Lets the kernel cache the names of files on a writable mount until they change.
//!
//! The kernel has no safe way to drop one name. Invalidating an entry waits for the directory's
//! lock, whose holder may be waiting for this node or for the writer. A new epoch detaches
//! everything that is mounted below the mount. So a change *revokes* the name's lease with two
//! notifications that take no lock, before it is acknowledged:
//!
//! 1. The inode's attributes expire, so every call that reaches it asks for them.
//! 2. The inode is pruned, which drops its name unless a program is using it.
//!
//! A call that still reaches the inode through its name gets `ESTALE`, and the kernel repeats it
//! with a new lookup. A call through a descriptor must succeed, and the request does not tell the
//! two apart. `system_call` does, so only programs that Larder may trace get leases.
//!
//! `leases` holds the state, and `revocation` applies it to calls and changes.

mod leases;
mod revocation;
mod system_call;

pub(crate) use leases::NameLeases;
pub(crate) use system_call::{SystemCall, TraceableThreads};
