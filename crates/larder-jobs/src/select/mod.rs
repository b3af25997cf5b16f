// SPDX-License-Identifier: Apache-2.0
//! Decides which files a job processes: by filters, or from an explicit list.

pub(crate) mod file_list;
pub(crate) mod filter;
pub(crate) mod namespace;
pub(crate) mod pattern;
pub(crate) mod spellings;
