// SPDX-License-Identifier: Apache-2.0
//! The open file descriptor limit (`RLIMIT_NOFILE`).

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// This process's file descriptor limits; `u64::MAX` means unlimited.
#[derive(Debug, Clone, Copy)]
pub struct DescriptorLimit {
    /// The current limit.
    pub(crate) soft: u64,
    /// The ceiling to which the soft limit can be raised.
    pub(crate) hard: u64,
}

impl DescriptorLimit {
    /// Returns the limits of this process.
    pub(crate) fn current() -> Self {
        let limit = getrlimit(Resource::Nofile);
        let number = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
        Self { soft: number(limit.current), hard: number(limit.maximum) }
    }
}

/// Raises the soft limit to the hard limit, and returns the resulting limits.
pub fn raise_descriptor_limit() -> DescriptorLimit {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    // On failure the old limit stays in effect; `larder doctor` reports low limits.
    let _ = setrlimit(Resource::Nofile, raised);
    DescriptorLimit::current()
}
