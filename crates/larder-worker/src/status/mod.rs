// SPDX-License-Identifier: Apache-2.0
//! Requests for file metadata: by path (`stat`), for a name lookup (`leaf`, `witnesses`,
//! `markers`), and for one part of a multipart object (`part`, cached in `part_map`).

mod leaf;
mod markers;
mod part;
mod part_map;
mod stat;
mod witnesses;

pub(crate) use leaf::LeafResolver;
pub(crate) use stat::StatResolver;
pub(crate) use witnesses::DirectoryWitnesses;
