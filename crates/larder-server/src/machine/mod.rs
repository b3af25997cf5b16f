// SPDX-License-Identifier: Apache-2.0
//! Resource limits of this machine: memory, file descriptors and disk space. Also its load, and
//! the plumbing of processes.

mod allocator;
mod descriptors;
mod disk;
mod encryption;
mod load;
mod memory;
mod process;

pub(crate) use allocator::purge_freed_memory;
pub(crate) use descriptors::DescriptorLimit;
pub use descriptors::raise_descriptor_limit;
pub use disk::{DiskInfo, larder_mount_point};
pub(crate) use disk::{default_cache_size, mounted_at};
pub(crate) use encryption::encryption_of;
#[cfg(test)]
pub(crate) use load::LinkLoad;
pub(crate) use load::{LoadCounters, MachineLoad, cores};
pub(crate) use memory::{default_budget, disable_huge_pages, memory_limit};
pub(crate) use process::DeferredSignals;
pub use process::{
    OpenDescriptors, catch_termination, is_alive, is_in_user_namespace, notify_ready,
};
