// SPDX-License-Identifier: Apache-2.0
//! Validates `[[mount]]` tables and opens their backing stores. No requests are sent here.

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf, absolute},
    time::Duration,
};

use http::Uri;
use larder_core::{Error, Freshness, MountName, Result, StoreKind};
use larder_protocol::mounts::{BucketLocation, MountRecord, Prices};
use larder_ufs::{
    environment::Environment,
    location::{
        ALL_BUCKETS, StoreDescription, bucket_and_prefix, canonical, describe, is_s3,
        redact_credentials,
    },
    mount::{S3Config, StoreConfig, StoreContext, open},
};
use larder_worker::OpenedMount;

use crate::{Authorize, Mount, MountSelector};

/// The node's own directories and address.
pub struct OwnLocations {
    /// The FUSE mount point.
    pub mountpoint: Option<PathBuf>,
    /// The configured state and cache directories.
    pub directories: Vec<PathBuf>,
    /// The address of the S3 endpoint.
    pub s3_listener: SocketAddr,
}

impl Mount {
    /// Fails if `*` has the URI of a single location.
    pub fn check_selector(&self) -> Result<()> {
        if self.name == MountSelector::AllBuckets && self.uri != ALL_BUCKETS {
            return Err(Error::invalid(format!(
                "mount *: '{}' is a single location; use *=s3:// for all buckets, or give it a \
                 name",
                redact_credentials(&self.uri)
            )));
        }
        Ok(())
    }
}

impl OwnLocations {
    /// Fails if a mount's store is one of this node's own directories or its S3 endpoint.
    pub fn check(&self, record: &MountRecord) -> Result<()> {
        let MountRecord { name, uri, endpoint, .. } = record;
        if let Some(own) = self.conflicting_directory(uri) {
            return Err(Error::invalid(format!(
                "mount {name}: {uri} is at or inside {}, which is Larder's own mount point, state \
                 or cache directory; use the directory that holds the files",
                own.display()
            )));
        }
        let endpoint = endpoint.as_deref().unwrap_or_default();
        if points_to_listener(endpoint, self.s3_listener) {
            return Err(Error::invalid(format!(
                "mount {name}: its endpoint {endpoint} is this Larder itself; unset \
                 AWS_ENDPOINT_URL in the server's environment, or set the mount's endpoint to its \
                 store"
            )));
        }
        Ok(())
    }

    /// Returns the Larder directory that conflicts with the store at `uri`, if any. A store must
    /// not be at or below the FUSE mount point, and must not be the state directory or a cache
    /// directory itself. A store below the state directory is allowed, such as `file:///data/files`
    /// with `--state /data`.
    fn conflicting_directory(&self, uri: &str) -> Option<&PathBuf> {
        let store = Path::new(uri.strip_prefix("file://")?);
        let mountpoint = self.mountpoint.iter();
        let mut around =
            mountpoint.filter(|own| absolute(own).is_ok_and(|own| store.starts_with(own)));
        let mut own = self.directories.iter();
        around.next().or_else(|| own.find(|own| absolute(own).is_ok_and(|own| store == own)))
    }
}

/// Returns whether all nodes see the same files in a mount: as declared, or else as its address
/// suggests.
pub(crate) fn is_shared(mount: &Mount, endpoint: Option<&str>) -> bool {
    mount.shared.unwrap_or_else(|| is_globally_reachable(&mount.uri, endpoint))
}

/// Guesses whether the URI refers to the same files on every machine.
fn is_globally_reachable(uri: &str, endpoint: Option<&str>) -> bool {
    let uri_of_endpoint = endpoint.map(|endpoint| endpoint.parse::<Uri>().ok());
    let host = uri_of_endpoint.flatten().and_then(|uri| uri.host().map(str::to_owned));
    let host = host.unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
    (is_s3(uri) || endpoint.is_some()) && !is_loopback
}

/// Returns whether requests to `endpoint` would arrive at `listener`.
fn points_to_listener(endpoint: &str, listener: SocketAddr) -> bool {
    let Ok(uri) = endpoint.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let host = if host == "localhost" { "127.0.0.1" } else { host };
    let reaches = |host: IpAddr| {
        host == listener.ip() || (listener.ip().is_unspecified() && host.is_loopback())
    };
    let port = if uri.scheme_str() == Some("https") { 443 } else { 80 };
    uri.port_u16().unwrap_or(port) == listener.port() && host.parse().is_ok_and(reaches)
}

/// Opens the store of every mount but `*`. `via` identifies the cluster in requests.
///
/// Fails with `Invalid` if a URI or a setting is invalid.
pub fn open_stores(
    mounts: &[Mount],
    via: &Option<String>,
    seams: &StoreContext,
) -> Result<Vec<OpenedMount>> {
    let open = |mount: &Mount| match &mount.name {
        MountSelector::One(name) => Some(open_store(name, mount, via, seams)),
        MountSelector::AllBuckets => None,
    };
    mounts.iter().filter_map(open).collect()
}

/// Returns the mount's prices, or `None` if none is set. Otherwise unset prices count as zero.
fn prices(mount: &Mount) -> Option<Prices> {
    let requests = mount.price_per_million_requests;
    let lists = mount.price_per_million_lists.or(requests);
    let gib = mount.price_per_gib;
    (lists.is_some() || gib.is_some()).then(|| Prices {
        per_million_requests: requests.map_or(0.0, |price| price.0),
        per_million_lists: lists.map_or(0.0, |price| price.0),
        per_gib: gib.map_or(0.0, |price| price.0),
    })
}

pub(crate) fn s3_config(mount: &Mount) -> S3Config {
    S3Config {
        endpoint: mount.endpoint.clone(),
        region: mount.region.clone(),
        addressing: mount.addressing,
        ca_file: mount.ca_file.clone(),
        profile: mount.profile.clone(),
        credentials_file: mount.credentials_file.clone(),
        anonymous: mount.anonymous,
        requester_pays: mount.requester_pays,
        executable: mount.executable,
        trust_times: mount.trust_times,
        write_headers: mount.write_headers.clone().unwrap_or_default(),
        ..S3Config::default()
    }
}

pub(crate) fn open_store(
    name: &MountName,
    mount: &Mount,
    via: &Option<String>,
    seams: &StoreContext,
) -> Result<OpenedMount> {
    let wrong = |error: Error| error.context(format!("mount {name}"));
    let mut store = store_config(mount, via);
    let environment = &Environment::from_process();
    let StoreDescription { kind, endpoint, is_immutable } =
        describe(&store, environment).map_err(wrong)?;
    let at_s3 = is_s3(&store.uri);
    let region = store.s3.completed_from(environment).region;
    let freshness =
        mount.freshness.map(|rule| rule.0).or(is_immutable.then_some(Freshness::Immutable));
    store.fresh_for = match freshness.unwrap_or_default() {
        Freshness::Always => Duration::ZERO,
        Freshness::MaxAge(age) => age,
        Freshness::Immutable => Duration::MAX,
    };
    if mount.writable && matches!(kind, StoreKind::Hub | StoreKind::Site) {
        return Err(wrong(Error::invalid("this kind of store is read-only; remove writable")));
    }
    if !at_s3 && mount.write_headers.is_some() {
        return Err(wrong(Error::invalid(
            "write_headers is supported only for S3 stores; remove it",
        )));
    }
    let store_decides = (mount.authorize == Authorize::Store).then_some(mount.authorize_for.0);
    if !at_s3 && store_decides.is_some() {
        return Err(wrong(Error::invalid(
            "authorize = \"store\" is supported only for S3 stores; remove it",
        )));
    }
    let record = MountRecord {
        name: name.clone(),
        uri: canonical(&store.uri).map_err(wrong)?,
        kind,
        endpoint: endpoint.clone(),
        bucket: bucket_and_prefix(&store.uri).map(|(name, prefix)| BucketLocation {
            name,
            prefix,
            region,
            created: None,
        }),
        freshness: freshness.unwrap_or_default(),
        is_freshness_chosen: freshness.is_some(),
        is_shared: is_shared(mount, endpoint.as_deref()),
        is_writable: mount.writable,
        store_decides,
        stale_if_error: mount.stale_if_error.map(|limit| limit.0),
        is_requester_paid: mount.requester_pays,
        prices: prices(mount),
    };
    let storage = open(&store, name, seams.clone()).map_err(wrong)?;
    Ok(OpenedMount { record, storage })
}

fn store_config(mount: &Mount, via: &Option<String>) -> StoreConfig {
    let store = StoreConfig {
        max_concurrent_requests: mount.max_concurrent_requests,
        max_requests_per_second: mount.max_requests_per_second,
        max_bytes_per_second: mount.max_bytes_per_second.map(|rate| rate.0),
        s3: S3Config { via: via.clone(), ..s3_config(mount) },
        names_file: mount.names_file.clone(),
        ..StoreConfig::new(mount.uri.clone())
    };
    store.with_hmac_fallback()
}

#[cfg(test)]
mod tests {
    use super::points_to_listener;

    #[test]
    fn endpoint_pointing_at_own_listener_is_detected() {
        let is_self =
            |endpoint, listener: &str| points_to_listener(endpoint, listener.parse().unwrap());
        assert!(is_self("http://127.0.0.1:9710", "127.0.0.1:9710"));
        assert!(is_self("http://localhost:9710/", "0.0.0.0:9710"));
        assert!(is_self("http://[::1]:9710", "[::]:9710"));
        assert!(!is_self("http://127.0.0.1:9000", "127.0.0.1:9710"));
        assert!(is_self("https://127.0.0.1", "127.0.0.1:443"));
        assert!(!is_self("https://127.0.0.1", "127.0.0.1:80"));
        assert!(!is_self("http://minio.internal:9710", "0.0.0.0:9710"));
        assert!(!is_self("https://s3.eu-central-1.amazonaws.com", "127.0.0.1:9710"));
        assert!(!is_self("", "127.0.0.1:9710"));
    }
}
