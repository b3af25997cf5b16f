// SPDX-License-Identifier: Apache-2.0
//! Credentials for signing S3 requests.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// An access key id and its secret. The `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Debug)]
#[debug("Credentials({access_key_id:?})")]
pub struct Credentials {
    /// The public identifier, sent with every request.
    pub access_key_id: Arc<str>,
    /// The signing secret, never sent with a request.
    pub secret_access_key: Arc<str>,
}
