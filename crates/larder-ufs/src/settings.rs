// SPDX-License-Identifier: Apache-2.0
//! What a mount's table says about its store.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

/// Where Google Cloud Storage answers, by S3 too.
pub(crate) const GOOGLE: &str = "https://storage.googleapis.com";

/// Where a mount's data lies and how to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreConfig {
    /// `s3://bucket`, `s3://bucket/prefix` or `file:///directory`. Prefix and directory are taken
    /// byte for byte: nothing is percent-decoded.
    pub uri: String,
    /// Requests under way at once, bodies included; 128 unless set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_concurrent_requests: Option<u32>,
    /// Requests a second; no limit unless set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_requests_per_second: Option<u32>,
    /// Body bytes a second, at least 65,536; no limit unless set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes_per_second: Option<u64>,
    /// The names of the files of a web server, one a line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names_file: Option<PathBuf>,
    /// How long a branch of a repository is believed.
    #[serde(skip)]
    pub fresh_for: Duration,
    /// How to reach an S3 store; others take endpoint, credentials and time-outs from here.
    #[serde(default, skip_serializing_if = "S3Config::is_default")]
    pub s3: S3Config,
}

/// How a bucket is named in a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Addressing {
    /// `path` where an endpoint is set or the bucket's name holds a dot, else `virtual`; that too
    /// once the store has asked for it.
    #[default]
    Auto,
    /// `https://endpoint/bucket/key`.
    Path,
    /// `https://bucket.endpoint/key`.
    Virtual,
}

/// How to reach an S3 store. What is not set comes from the AWS environment variables, then from
/// the profile in `AWS_CONFIG_FILE`, else in `~/.aws/config`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct S3Config {
    /// `http://host[:port]` or `https://host[:port]`; else `AWS_ENDPOINT_URL_S3`, then
    /// `AWS_ENDPOINT_URL`, then the profile's, then Amazon's endpoint of the region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The region; else `AWS_REGION`, then `AWS_DEFAULT_REGION`, then the profile's, then
    /// `us-east-1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// How the bucket is named in a request: `auto`, `path` or `virtual`.
    pub addressing: Addressing,
    /// A PEM file of certificate authorities to trust beside the system's; else `AWS_CA_BUNDLE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// The profile in the credentials or config file; else `AWS_PROFILE`, then `default`. Where
    /// it is set here, keys in the environment are not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// An AWS credentials file; else `AWS_SHARED_CREDENTIALS_FILE`, then `~/.aws/credentials`.
    /// Where it is set here, keys in the environment are not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// Send requests without a signature, for public buckets.
    pub anonymous: bool,
    /// Agree to pay for requests, for buckets whose readers do.
    pub requester_pays: bool,
    /// Show objects as programs that can be run.
    pub executable: bool,
    /// Headers for each request that makes an object.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub write_headers: BTreeMap<String, String>,
    /// Who asks, for a store that may be the asking cluster itself.
    #[serde(skip)]
    pub via: Option<String>,
    /// Milliseconds to wait for a connection; 5,000 unless set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connect_timeout_ms: Option<u64>,
    /// Milliseconds to wait for the head of a reply and for progress of an upload; 30,000 unless
    /// set. The body of a reply is waited for at most 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_timeout_ms: Option<u64>,
}

impl S3Config {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl StoreConfig {
    /// The same by S3's interface, where a profile has HMAC keys for a bucket of Google.
    #[must_use]
    pub fn by_hmac(mut self) -> Self {
        if let Some(place) = self.uri.strip_prefix("gs://").filter(|_| self.s3.profile.is_some()) {
            self.uri = format!("s3://{place}");
            self.s3.endpoint.get_or_insert_with(|| GOOGLE.to_owned());
        }
        self
    }

    /// A store at `uri` with every setting at its default.
    #[must_use]
    pub fn new(uri: impl Into<String>) -> Self {
        Self { uri: uri.into(), ..Self::default() }
    }
}
