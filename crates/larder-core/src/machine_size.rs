// SPDX-License-Identifier: Apache-2.0
//! The size of the machine, which thread pools and limits on concurrent work follow.
//!
//! The server sets it once at startup. Tests and simulations don't, so they get the limits of a
//! small machine wherever they run.

use std::sync::OnceLock;

/// Limits grow by their base value for each step of threads, if the memory budget has a step too.
/// Most concurrent work holds a buffer, and a small pod may see all the cores of a large host.
const THREADS_PER_STEP: usize = 4;
const BUDGET_PER_STEP: u64 = 512 << 20;
const STEPS_MAX: usize = 8;

static CURRENT: OnceLock<MachineSize> = OnceLock::new();

/// What the process may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MachineSize {
    /// The number of threads that can run at once.
    pub threads: usize,
    /// The memory budget in bytes.
    pub memory_budget: u64,
}

impl MachineSize {
    const SMALL: Self = Self { threads: 2, memory_budget: BUDGET_PER_STEP };

    /// Returns the size that was installed, or else the size of a small machine.
    pub fn current() -> Self {
        CURRENT.get().copied().unwrap_or(Self::SMALL)
    }

    /// Makes this the size for the whole process. Only the first call has an effect.
    pub fn install(self) {
        CURRENT.get_or_init(|| self);
    }

    /// Returns the value for this machine of a limit that is `base` on a small one.
    pub fn scale(self, base: usize) -> usize {
        let by_memory = usize::try_from(self.memory_budget / BUDGET_PER_STEP).unwrap_or(STEPS_MAX);
        base * (self.threads / THREADS_PER_STEP).min(by_memory).clamp(1, STEPS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_follow_the_scarcer_of_threads_and_memory() {
        let limit = |threads, mebibytes: u64| {
            MachineSize { threads, memory_budget: mebibytes << 20 }.scale(64)
        };
        assert_eq!(limit(1, 64), 64);
        assert_eq!(limit(2, 65_536), 64);
        assert_eq!(limit(64, 512), 64);
        assert_eq!(limit(16, 16_384), 256);
        assert_eq!(limit(192, 262_144), 512);
    }
}
