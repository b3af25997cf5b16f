// SPDX-License-Identifier: Apache-2.0
//! What the machine allows: memory, descriptors, disk.

mod allocator;
mod descriptors;
mod disk;
mod encryption;
mod memory;

pub(crate) use allocator::purge_freed_memory;
pub(crate) use descriptors::{DescriptorLimit, raise_descriptor_limit};
pub(crate) use disk::{Disk, default_cache_size, mounted_at};
pub(crate) use encryption::encryption_of;
pub(crate) use memory::{default_budget, memory_limit, take_small_pages};
