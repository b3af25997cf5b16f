// SPDX-License-Identifier: Apache-2.0
//! What `stat` shows of a draft, and what an upload sends of that.

use std::time::SystemTime;

use crate::journal_field;

/// The attributes of a file that `stat` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatFields {
    /// The length in bytes.
    pub length: u64,
    /// The nine permission bits.
    pub permissions: u16,
    /// The modification time.
    pub modified: SystemTime,
}

journal_field!(struct StatFields { length, permissions, modified });
