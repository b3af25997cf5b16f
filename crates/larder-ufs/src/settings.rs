// SPDX-License-Identifier: Apache-2.0
//! The store settings of a mount.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

/// The Google Cloud Storage endpoint, which also serves the S3 API.
pub(crate) const GOOGLE: &str = "https://storage.googleapis.com";

/// The location of a mount's data and how to access it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreConfig {
    /// `s3://bucket`, `s3://bucket/prefix` or `file:///directory`. The prefix and directory are
    /// used verbatim, without percent-decoding.
    pub uri: String,
    /// Maximum number of in-flight requests, including body transfers. Defaults to 128.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_concurrent_requests: Option<u32>,
    /// Maximum requests per second. Unlimited by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_requests_per_second: Option<u32>,
    /// Maximum body bytes per second, at least 65,536. Unlimited by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes_per_second: Option<u64>,
    /// A file that lists the files on a web server, one per line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names_file: Option<PathBuf>,
    /// How long the resolved commit of a repository branch is cached.
    #[serde(skip)]
    pub fresh_for: Duration,
    /// S3 connection settings. Other stores also take their endpoint, credentials and timeouts from
    /// here.
    #[serde(default, skip_serializing_if = "S3Config::is_default")]
    pub s3: S3Config,
}

/// The S3 addressing style: where the bucket name goes in a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Addressing {
    /// `path` if the bucket name contains a dot, or an endpoint is set that is not for FIPS;
    /// otherwise `virtual`. Switches to `virtual` if the store requires it.
    #[default]
    Auto,
    /// `https://endpoint/bucket/key`.
    Path,
    /// `https://bucket.endpoint/key`.
    Virtual,
}

/// S3 connection settings. Unset values come from the AWS environment variables, then from the
/// profile in `AWS_CONFIG_FILE` (default `~/.aws/config`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct S3Config {
    /// `http://host[:port]` or `https://host[:port]`. Defaults to `AWS_ENDPOINT_URL_S3`, then
    /// `AWS_ENDPOINT_URL`, then the profile's endpoint, then Amazon's regional endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The region. Defaults to `AWS_REGION`, then `AWS_DEFAULT_REGION`, then the profile's region,
    /// then `us-east-1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The addressing style: `auto`, `path` or `virtual`.
    pub addressing: Addressing,
    /// A PEM file of certificate authorities to trust in addition to the system's. Defaults to
    /// `AWS_CA_BUNDLE`, then the profile's `ca_bundle`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// The profile in the credentials or config file. If set here, credentials in the environment
    /// are ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// An AWS credentials file. Defaults to `AWS_SHARED_CREDENTIALS_FILE`, then
    /// `~/.aws/credentials`. If set here, credentials in the environment are ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// Send requests without a signature, for public buckets.
    pub anonymous: bool,
    /// Accept the request charges of Requester Pays buckets.
    pub requester_pays: bool,
    /// Present all objects as executable files.
    pub executable: bool,
    /// Let an `hdfs://` mount without an endpoint identify content by size and time alone.
    pub trust_times: bool,
    /// Extra headers for every request that creates an object.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub write_headers: BTreeMap<String, String>,
    /// An identifier for this cluster, sent with each request to detect a store endpoint that
    /// points back at the cluster.
    #[serde(skip)]
    pub via: Option<String>,
    /// Which of Amazon's endpoints to use if `endpoint` is unset.
    #[serde(skip)]
    pub variant: EndpointVariant,
    /// Connection timeout in milliseconds. Defaults to 5,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connect_timeout_ms: Option<u64>,
    /// Timeout in milliseconds for response headers and for upload progress. Defaults to 30,000.
    /// For a response body it is capped at 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_timeout_ms: Option<u64>,
}

/// A kind of Amazon's endpoints, which the AWS environment variables or the profile select.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EndpointVariant {
    pub(crate) is_fips: bool,
    pub(crate) is_dual_stack: bool,
}

impl S3Config {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl StoreConfig {
    /// Rewrites a `gs://` mount to use the S3 API if a profile with HMAC keys is set.
    #[must_use]
    pub fn with_hmac_fallback(mut self) -> Self {
        if let Some(path) = self.uri.strip_prefix("gs://").filter(|_| self.s3.profile.is_some()) {
            self.uri = format!("s3://{path}");
            self.s3.endpoint.get_or_insert_with(|| GOOGLE.to_owned());
        }
        self
    }

    /// Creates a configuration for `uri` with default settings.
    pub fn new(uri: impl Into<String>) -> Self {
        Self { uri: uri.into(), ..Self::default() }
    }
}
