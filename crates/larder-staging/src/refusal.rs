// SPDX-License-Identifier: Apache-2.0
//! The causes for which a draft refuses a change, and thus becomes `incomplete`.

use crate::journal_field;

/// Why a draft refused a change. Its saves fail with the same cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteRefusal {
    /// The staging disk was full.
    NoSpace,
    /// The file would have become too large.
    TooLarge,
    /// The writer had lost permission.
    Denied,
    /// The staging disk or the store failed.
    Failed,
}

journal_field!(
    enum WriteRefusal {
        NoSpace = 0,
        TooLarge = 1,
        Denied = 2,
        Failed = 3,
    }
);
