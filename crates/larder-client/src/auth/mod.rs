// SPDX-License-Identifier: Apache-2.0
//! Decides what a caller may do.
//!
//! - `authorizer` evaluates policies and issues grants; `admission` admits each call and starts its
//!   access log record.
//! - `delegated` lets the store decide, on mounts that are configured so.
//! - `visibility` decides which mounts and names a caller may see.
//! - `transfer_guard` applies rate limits and revocations to running transfers.

mod admission;
mod authorizer;
mod delegated;
mod read_permissions;
mod transfer_guard;
mod visibility;

pub(crate) use admission::unauthorized;
pub use authorizer::Authorizer;
pub use delegated::DelegatedAuth;
pub(crate) use read_permissions::KeyPermissions;
pub(crate) use transfer_guard::{TransferGuard, TransferLimiter};
pub use visibility::LookupGrant;
pub use visibility::Visibility;
