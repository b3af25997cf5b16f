// SPDX-License-Identifier: Apache-2.0
//! How the server tells the mount where write-back applies.

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
use larder_core::Path;

/// Selects the files for which the user has chosen write-back.
#[async_trait]
pub trait WriteBackPolicy: Debug + Send + Sync {
    /// Returns whether `file` is one of them, in a store that enforces conditional writes.
    async fn covers(&self, file: &Path) -> bool;

    /// Returns the policy of a mount on which the user has chosen it for all files.
    fn everywhere(self: Arc<Self>) -> Arc<dyn WriteBackPolicy>;
}
