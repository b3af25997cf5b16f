// SPDX-License-Identifier: Apache-2.0
//! Whether the process has begun to stop. The health checks decide what else keeps it from being
//! ready.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// Marks the process as not ready while it still answers requests. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Readiness(Arc<AtomicBool>);

impl Readiness {
    /// Marks the process as stopping.
    pub fn set_stopping(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
