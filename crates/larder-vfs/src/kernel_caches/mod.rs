// SPDX-License-Identifier: Apache-2.0
//! What the kernel has cached of names, attributes and lengths, and how that is taken back.
//!
//! | module | responsibility |
//! |---|---|
//! | `caches` | the state |
//! | `names`, `leases` | the names that the kernel may cache until they change |
//! | `attributes`, `index` | the attributes in a reply, and for how long they hold |
//! | `truncations` | the lengths that the kernel has not applied yet |
//! | `system_call` | whether a call has reached its inode by a path |

mod attributes;
mod caches;
mod index;
mod leases;
mod names;
mod revalidation;
mod system_call;
mod truncations;

pub(crate) use caches::KernelCaches;
pub(crate) use leases::LeaseState;
pub(crate) use system_call::SystemCall;
