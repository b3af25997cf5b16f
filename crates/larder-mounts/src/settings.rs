// SPDX-License-Identifier: Apache-2.0
//! The settings of a `[[mount]]` table. Their doc comments are what `larder config docs` prints.

use std::{collections::BTreeMap, path::PathBuf, str::FromStr};

use larder_core::{ByteSize, Error, Freshness, MountName};
use larder_settings::{
    HumanDuration, Section, SettingType, Shape, parsed_setting_types, setting_types, settings,
};
use larder_ufs::mount::Addressing;
use serde::{Deserialize, Deserializer, de};

pub(crate) const SECTION: Section = Mount::section("mount", Shape::Many);

settings! {
    /// Makes a location in a store available under a name.
    pub struct Mount {
        /// Mount name, used as the S3 bucket name and as the top-level FUSE directory, or [any
        /// path](stores.md#mounts-at-any-path), such as `/` or `/data/logs`. `*` with the URI
        /// `s3://` mounts every bucket that the credentials can list.
        name: MountSelector,
        /// `s3://bucket`, `s3://bucket/prefix`, `file:///directory`, or the URI of [another kind of
        /// store](stores.md), for which the settings below may have different meanings.
        uri: String,
        /// For a store that is a web server: a file that lists the files on that server, one name
        /// per line. If unset, the mount cannot be listed.
        names_file: Option<PathBuf>,
        /// How long cached metadata is used before it is revalidated with the store. `immutable`
        /// never revalidates a file; `always` revalidates on every open. S3 listings use the cache
        /// only if this is set explicitly, to a duration or `immutable`.
        /// [Tables](tables.md#freshness) have rules of their own.
        freshness: Option<FreshnessSetting> = "60s",
        /// Whether all cluster nodes see the same files at this location. If not, each node reads
        /// and caches it separately. If unset, a directory or a loopback endpoint is private to its
        /// node, and any other location is shared.
        shared: Option<bool>,
        /// Allow files to be written, replaced and removed through S3, FUSE and `larder put`, `cp`,
        /// `mv` and `rm`.
        writable: bool = false,
        /// How requests from named keys are authorized. `policy` evaluates the key's policy.
        /// `store` lets the store decide: Larder queries it with the key's own credentials.
        authorize: Authorize = "policy",
        /// How long a successful authorization by the store is cached, per key and object version.
        authorize_for: HumanDuration = "60s",
        /// Default headers for S3 objects created through this mount; writers can override them.
        /// Supports `x-amz-server-side-encryption*` (not SSE-C), `x-amz-acl`, `x-amz-grant-*`,
        /// `x-amz-storage-class`, `x-amz-tagging`, `x-amz-object-lock-*` and `cache-control`.
        write_headers: Option<BTreeMap<String, String>>,
        /// How long expired metadata may still be used while the store is unreachable. If unset, a
        /// file whose metadata has expired cannot be opened then.
        stale_if_error: Option<HumanDuration>,
        /// Store endpoint, as `http://host[:port]` or `https://host[:port]`. Defaults to
        /// `AWS_ENDPOINT_URL_S3`, then `AWS_ENDPOINT_URL`, then the profile's `endpoint_url`, then
        /// the AWS endpoint for the region.
        endpoint: Option<String>,
        /// Store region. Defaults to `AWS_REGION`, then `AWS_DEFAULT_REGION`, then the profile's
        /// region, then `us-east-1`.
        region: Option<String>,
        /// S3 addressing style: the bucket name goes in the host name (`virtual`) or in the `path`.
        addressing: Addressing = "auto",
        /// Profile to use from the credentials file and from `AWS_CONFIG_FILE` (`~/.aws/config`).
        /// Defaults to `AWS_DEFAULT_PROFILE`, then `AWS_PROFILE`, then `default`.
        profile: Option<String>,
        /// AWS credentials file. If unset, the sources listed in [stores.md](stores.md) are
        /// tried. If this or `profile` is set, credentials in the environment are ignored.
        credentials_file: Option<PathBuf>,
        /// PEM file with CA certificates to trust in addition to the system's. Defaults to
        /// `AWS_CA_BUNDLE`.
        ca_file: Option<PathBuf>,
        /// Send unsigned requests, for public buckets.
        anonymous: bool = false,
        /// Accept the charges for a Requester Pays bucket (`x-amz-request-payer`).
        requester_pays: bool = false,
        /// Show the objects of an S3 store as executable on the FUSE file system. Other stores
        /// ignore this.
        executable: bool = false,
        /// Allow an `hdfs://` mount without a WebHDFS `endpoint`. Larder then does not notice when
        /// a file is replaced by another with the same size and time.
        trust_times: bool = false,
        /// Price of one million requests to the store, in any currency. `larder status --verbose`
        /// and `larder advise` report costs in the same currency. If unset, requests are free.
        price_per_million_requests: Option<Price>,
        /// Price of one million list or write requests. Defaults to `price_per_million_requests`.
        price_per_million_lists: Option<Price>,
        /// Price of reading 1 GiB from the store. If unset, data transfer is free.
        price_per_gib: Option<Price>,
        /// Maximum concurrent requests to the store from each node. One eighth of this limit is
        /// reserved for client reads and cannot be used by jobs. Defaults to one for each 4 MiB of
        /// `memory_budget`, from 128 to 1024.
        max_concurrent_requests: Option<u32>,
        /// Maximum requests per second to the store. Client reads take priority over jobs. For
        /// jobs, this limit and `max_bytes_per_second` are shared across all nodes. The rate also
        /// adapts when the store throttles requests.
        max_requests_per_second: Option<u32>,
        /// Maximum bytes per second read from the store, at least `64KiB`. Client reads take
        /// priority over jobs. If unset, there is no limit.
        max_bytes_per_second: Option<ByteSize>,
    }
}

impl SettingType<Mount> for Addressing {
    const WORD: &'static str = "`auto`, `path` or `virtual`";
}

/// The freshness rule of a mount: a duration, `immutable` or `always`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreshnessSetting(pub Freshness);

impl FromStr for FreshnessSetting {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.trim() {
            "immutable" => Ok(Self(Freshness::Immutable)),
            "always" => Ok(Self(Freshness::Always)),
            other => {
                let wrong = |error: Error| {
                    Error::invalid(format!("{}; or 'immutable', or 'always'", error.message()))
                };
                let HumanDuration(age) = other.parse().map_err(wrong)?;
                Ok(Self(Freshness::MaxAge(age)))
            }
        }
    }
}

/// A mount name, or `*` for one mount per bucket of a store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum MountSelector {
    /// The mount of this name.
    One(MountName),
    /// `*`.
    #[display("*")]
    AllBuckets,
}

impl FromStr for MountSelector {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text == "*" { Ok(Self::AllBuckets) } else { MountName::new(text).map(Self::One) }
    }
}

/// A price in any currency, such as `0.09` or `5`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Price(pub f64);

impl<'de> Deserialize<'de> for Price {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let price = f64::deserialize(deserializer)?;
        if price.is_finite() && price >= 0.0 {
            return Ok(Self(price));
        }
        Err(de::Error::custom(format!("{price} is not a price; expected a non-negative number")))
    }
}

/// How named keys are authorized on a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Authorize {
    /// By the key's policy.
    Policy,
    /// By the store, with the key's own credentials.
    Store,
}

setting_types! { Authorize => "`policy` or `store`", Price => "price" }

parsed_setting_types! {
    FreshnessSetting => "duration, `immutable` or `always`",
        "a duration in quotes such as \"60s\", \"immutable\" or \"always\"";
    MountSelector => "mount name", "a mount name in quotes, such as \"lake\"";
}
