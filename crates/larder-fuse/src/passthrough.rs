// SPDX-License-Identifier: Apache-2.0
//! Whether FUSE passthrough is available, which lets the kernel read cached files directly.
//!
//! It requires Linux 6.9 or later and `CAP_SYS_ADMIN`. Without them, or if the cache is on a
//! stacked file system such as overlayfs, files are opened normally.

use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};

use crate::kernel_version::{self, KernelVersion};

/// Whether the kernel may read cached files directly (FUSE passthrough).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Passthrough {
    /// Use passthrough if the kernel and the privileges of this process allow it.
    #[default]
    Auto,
    /// Never use passthrough.
    Off,
}

/// The first kernel version that supports passthrough.
const KERNEL_MIN: KernelVersion = (6, 9);

/// Returns the reason why this process cannot use passthrough, or `None` if it can.
pub fn passthrough_unavailable_reason() -> Option<&'static str> {
    if !kernel_version::is_at_least(KERNEL_MIN) {
        return Some(OLD_KERNEL);
    }
    let effective = capabilities(None).map(|sets| sets.effective);
    let is_allowed = effective.is_ok_and(|sets| sets.contains(CapabilitySet::SYS_ADMIN));
    (!is_allowed).then_some(NO_CAPABILITY)
}

const OLD_KERNEL: &str = "passthrough requires Linux 6.9 or later";
const NO_CAPABILITY: &str =
    "requires CAP_SYS_ADMIN; run larder as root or grant it that capability";
