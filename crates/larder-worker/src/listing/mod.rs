// SPDX-License-Identifier: Apache-2.0
//! Directory listings.
//!
//! - `lister` serves list requests, and `false_prefixes` corrects those of MinIO.
//! - `owner` routes them to the cluster node that owns the prefix.
//! - `consistency` checks that query planners read the file versions that were listed.
//! - `announced` tracks which versions have been announced to peers.

mod announced;
mod consistency;
mod false_prefixes;
mod lister;
mod owner;

pub(crate) use consistency::PlanGuard;
pub(crate) use lister::Lister;
