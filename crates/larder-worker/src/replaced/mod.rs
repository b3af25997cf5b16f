// SPDX-License-Identifier: Apache-2.0
//! Cleans up after a file version is replaced.
//!
//! - `versions` removes the old pages once `readers` shows that they are no longer being read.
//! - `inherit` lets the new version reuse the old pages if the contents are unchanged.

mod inherit;
mod readers;
mod versions;

pub(crate) use inherit::{PageInheritance, VERIFY_BYTES_MAX};
pub(crate) use versions::ReplacedVersions;
