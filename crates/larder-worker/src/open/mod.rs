// SPDX-License-Identifier: Apache-2.0
//! Opens files. `opener` resolves a file's current version from the metadata cache, from the node
//! that owns its data (`peers`) or from the backing store (`store`).
//!
//! `opened` defines the input and result types of an open. If a read follows, the store request
//! also fetches data: `span` chooses the range.

mod opened;
mod opener;
mod peers;
mod span;
mod store;

pub(crate) use opened::{OpenIntent, ResolvedFile, check_length, no_such_file};
pub(crate) use opener::Opener;
pub(crate) use span::PART_SIZE;
