// SPDX-License-Identifier: Apache-2.0
//! What signs a request of S3's interface.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

/// An access key and its secret, which is never printed by mistake.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPair {
    /// Stands in each request.
    pub access_key_id: Arc<str>,
    /// Stands in none.
    pub secret_access_key: Arc<str>,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyPair").field(&self.access_key_id).finish()
    }
}
