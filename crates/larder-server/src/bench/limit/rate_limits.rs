// SPDX-License-Identifier: Apache-2.0
//! The rate limits that are configured for a mount.

use larder_control::{MountListing, MountOrigin};
use larder_core::{ByteSize, MountName, SnapshotName};
use serde::Deserialize;

/// The values of `max_bytes_per_second` and `max_requests_per_second`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RateLimits {
    pub(crate) read_bytes_per_s: Option<u64>,
    pub(crate) requests_per_s: Option<u64>,
}

impl RateLimits {
    /// Looks up a mount's limits. A snapshot has the limits of its origin, and a bucket has the
    /// limits of `*`.
    pub(crate) fn of(mount: &MountName, listings: &[MountListing]) -> Self {
        let snapshot = SnapshotName::parse(mount).ok();
        let name = snapshot.map_or_else(|| mount.to_string(), |it| it.origin().to_string());
        let find = |name: &str| {
            listings.iter().find(|it| it.name == name && it.origin != MountOrigin::Bucket)
        };
        let listing = find(&name).or_else(|| find("*"));
        let value = |key: &str| listing?.settings.get(key);
        let bytes = value("max_bytes_per_second").and_then(|it| ByteSize::deserialize(it).ok());
        Self {
            read_bytes_per_s: bytes.map(|rate| rate.0),
            requests_per_s: value("max_requests_per_second").and_then(|it| it.as_u64()),
        }
    }
}
