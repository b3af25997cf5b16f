// SPDX-License-Identifier: Apache-2.0
//! The response of `POST /v1/bundle`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a node contributes to a support bundle: the text of each file, by its name.
pub type SupportFiles = BTreeMap<String, String>;

/// One line of the response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BundleLine {
    /// The node's ID.
    pub id: String,
    /// The node's peer address. Empty outside of a cluster.
    pub address: String,
    /// Its files, or why they are missing.
    pub files: Result<SupportFiles, String>,
}
