// SPDX-License-Identifier: Apache-2.0
//! Mount records, which map a name to a prefix in a backing store and hold the mount's settings.
//! They contain no secrets: each worker resolves its own credentials.

use std::time::Duration;

use larder_core::{
    Error, FileId, Freshness, Key, MountName, MountPoints, Result, SnapshotName, StoreKind,
    metric::StoreTotals,
};
use serde::{Deserialize, Serialize};

/// The description of a mount that all processes share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MountRecord {
    /// The mount's name, which is its place in the namespace.
    pub name: MountName,
    /// `s3://bucket/prefix` or `file:///directory`, in canonical form.
    pub uri: String,
    /// The kind of backing store.
    #[serde(default)]
    pub kind: StoreKind,
    /// The store's endpoint, if it is not the default. It is part of every file's identity.
    pub endpoint: Option<String>,
    /// The bucket and prefix for forwarded requests, if the store is S3-compatible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketLocation>,
    /// How long cached metadata may be used.
    pub freshness: Freshness,
    /// Whether `freshness` was configured explicitly. If so, it also applies to S3 listings.
    #[serde(default)]
    pub is_freshness_chosen: bool,
    /// How long expired metadata may still be used while the store is unavailable.
    pub stale_if_error: Option<Duration>,
    /// Whether the bucket bills its readers, and not its owner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_requester_paid: bool,
    /// Whether all nodes see the same files in this store, so that they can serve them to each
    /// other.
    #[serde(default)]
    pub is_shared: bool,
    /// Whether files may be written, replaced and removed through this mount.
    #[serde(default)]
    pub is_writable: bool,
    /// If set, the backing store authorizes requests made with named access keys. A successful
    /// authorization is cached for this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_decides: Option<Duration>,
    /// The store's prices, if configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prices: Option<Prices>,
}

/// A bucket and key prefix in an S3-compatible store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BucketLocation {
    /// The bucket name.
    pub name: String,
    /// The prefix of every key; empty or ending with a slash.
    pub prefix: String,
    /// The bucket's region, if configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The bucket's creation date in the store's format, if it is known without a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
}

/// A store's prices. The currency is unspecified; costs are reported in the same currency.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Prices {
    /// The price of a million requests that read a file or its metadata.
    pub per_million_requests: f64,
    /// The price of a million list or write requests. Most stores charge several times as much for
    /// these as for reads.
    pub per_million_lists: f64,
    /// The price of reading 1 GiB from the store.
    pub per_gib: f64,
}

impl Prices {
    /// The prices of S3 Standard within one region of North America, in US dollars.
    pub const AMAZON_S3: Self =
        Self { per_million_requests: 0.4, per_million_lists: 5.0, per_gib: 0.0 };

    /// Returns the cost of these requests and bytes.
    pub fn cost_of(&self, StoreTotals { requests, lists, read_bytes }: StoreTotals) -> f64 {
        self.cost((requests - lists) as f64, read_bytes as f64) + self.cost_of_lists(lists as f64)
    }

    /// Returns the cost of the given read requests and bytes. The arguments may be estimates, and
    /// may be negative to price a difference.
    pub fn cost(&self, requests: f64, bytes: f64) -> f64 {
        self.per_million_requests * requests / 1e6 + self.per_gib * bytes / f64::from(1 << 30)
    }

    /// Returns the cost of the given number of list or write requests.
    pub fn cost_of_lists(&self, requests: f64) -> f64 {
        self.per_million_lists * requests / 1e6
    }
}

impl MountRecord {
    /// Returns the places of these mounts.
    pub fn points(mounts: &[Self]) -> MountPoints {
        MountPoints::new(mounts.iter().map(|it| (it.name.clone(), it.kind == StoreKind::Snapshot)))
    }

    /// Returns the top-level directories that are these mounts or lead to them, as users write
    /// them. They are ordered as `mounts` is.
    pub fn top_names(mounts: &[Self]) -> Vec<String> {
        let mut names = Vec::new();
        for mount in mounts {
            let name = mount.display_name();
            let first = name.trim_start_matches('/').split('/').next().unwrap_or_default();
            if !first.is_empty() && !names.iter().any(|it| it == first) {
                names.push(first.to_owned());
            }
        }
        names
    }

    /// Returns the user-facing name, which is `mount@name` for a snapshot.
    pub fn display_name(&self) -> String {
        self.snapshot_name().map_or_else(|| self.name.to_string(), |name| name.to_string())
    }

    /// Checks that the mount accepts writes.
    ///
    /// Fails with `Denied`, with the remedy that suits the kind of store.
    pub fn check_writable(&self) -> Result<()> {
        if self.is_writable {
            return Ok(());
        }
        let name = self.display_name();
        Err(Error::denied(match self.kind {
            StoreKind::Snapshot => {
                format!("snapshot '{name}' is read-only; write to the mount that it was taken of")
            }
            StoreKind::Hub | StoreKind::Site => {
                format!("mount '{name}' is read-only, because its store is; write to another mount")
            }
            StoreKind::Directory | StoreKind::Objects | StoreKind::Hdfs => format!(
                "mount '{name}' is read-only; start Larder with --writable {name}, set \
                 writable = true in its [[mount]], or run `larder mount set {name} --writable`"
            ),
        }))
    }

    /// Returns the snapshot's name. Returns `None` for an ordinary mount, even if its name looks
    /// like a snapshot's.
    pub fn snapshot_name(&self) -> Option<SnapshotName> {
        (self.kind == StoreKind::Snapshot).then(|| SnapshotName::parse(&self.name).ok())?
    }

    /// Returns a file's canonical URI, which identifies it in every process. An object has the same
    /// URI in all mounts of its bucket, and buckets of the same name at different endpoints get
    /// different URIs. One trailing slash on the prefix is implied; additional slashes are part of
    /// the key.
    pub fn file_uri(&self, key: &Key) -> String {
        let base = self.uri.as_str();
        let endpoint = self.endpoint.as_deref().map(|endpoint| endpoint.trim_end_matches('/'));
        let length = base.len() + key.as_str().len() + endpoint.map_or(0, str::len) + 2;
        // Avoids `format!`, because this runs on every request.
        let mut uri = String::with_capacity(length);
        uri.push_str(base);
        if !base.ends_with('/') {
            uri.push('/');
        }
        uri.push_str(key.name());
        if let Some(endpoint) = endpoint {
            uri.push('@');
            uri.push_str(endpoint);
        }
        uri
    }

    /// Returns a file's URI without the endpoint, which is the same at every address of its store.
    pub fn store_uri(&self, key: &Key) -> String {
        let slash = if self.uri.ends_with('/') { "" } else { "/" };
        [&self.uri, slash, key.name()].concat()
    }

    /// Reverses [`Self::store_uri`]. Returns `None` if the mount does not have `uri`.
    pub fn key_of(&self, uri: &str) -> Option<Key> {
        let root = self.uri.strip_suffix('/').unwrap_or(&self.uri);
        Key::new(uri.strip_prefix(root)?.strip_prefix('/')?).ok()
    }

    /// Translates `key` to the corresponding key in mount `other`. Returns `None` if `other`
    /// exposes nothing at or below `key`.
    pub fn alias(&self, key: &Key, other: &Self) -> Option<Key> {
        let directory = |uri: &str| format!("{}/", uri.strip_suffix('/').unwrap_or(uri));
        let location = directory(&self.uri) + key.as_str();
        let root = directory(&other.uri);
        let is_within = root.starts_with(&directory(&location));
        let key = location.strip_prefix(&root).or(is_within.then_some(""))?;
        Key::new(key).ok().filter(|_| self.endpoint == other.endpoint)
    }

    /// Returns whether the store is S3-compatible.
    pub fn is_s3(&self) -> bool {
        self.bucket.is_some()
    }

    /// Returns a hash of the mount's URI and endpoint. Nodes that have the same hash for a mount
    /// name see the same files in it.
    pub fn location_id(&self) -> String {
        let endpoint = self.endpoint.as_deref().unwrap_or_default();
        FileId::of_uri(&format!("{}@{endpoint}", self.uri)).to_string()
    }

    /// Returns the id of a file, which determines its placement and keys its pages.
    pub fn file_id(&self, key: &Key) -> FileId {
        FileId::of_uri(&self.file_uri(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_uris_are_canonical_and_distinct() {
        let record = |uri: &str, endpoint: Option<&str>| MountRecord {
            name: MountName::new("lake").expect("legal"),
            uri: uri.to_owned(),
            endpoint: endpoint.map(str::to_owned),
            freshness: Freshness::default(),
            bucket: None,
            is_freshness_chosen: false,
            kind: Default::default(),
            store_decides: None,
            is_shared: false,
            is_writable: false,
            stale_if_error: None,
            is_requester_paid: false,
            prices: None,
        };
        let key = Key::new("k").expect("legal");
        for (uri, named) in [
            ("s3://lake", "s3://lake/k"),
            ("s3://lake/", "s3://lake/k"),
            ("s3://lake//", "s3://lake//k"),
            ("s3://lake/p", "s3://lake/p/k"),
            ("s3://lake/p/", "s3://lake/p/k"),
            ("s3://lake/p//", "s3://lake/p//k"),
            ("file:///srv", "file:///srv/k"),
            ("file:///", "file:///k"),
        ] {
            assert_eq!(record(uri, None).file_uri(&key), named);
        }
        let elsewhere = record("s3://lake", Some("http://store:9000/")).file_uri(&key);
        assert_eq!(elsewhere, "s3://lake/k@http://store:9000");
        // Existing on-disk caches depend on this id staying the same.
        let id = record("s3://lake/p", None).file_id(&key).to_string();
        assert_eq!(id, "f7e8befc82f6ab43bca76f9a453272bf");
    }
}
