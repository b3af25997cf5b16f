// SPDX-License-Identifier: Apache-2.0
//! State shared by all requests, and the parsed form of one request.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use http::{HeaderMap, HeaderValue, Method, Uri, header};
use larder_client::{Caller, Filesystem, FrontEndKind, Grant, Principal, rights::Issuer};
use larder_core::{Error, ErrorKind, Freshness, MountName, Path, Random, metric::FrontEndLabels};
use larder_multipart::Uploads;
use prometheus_client::metrics::counter::Counter;

use crate::{
    address::{Address, Domains},
    bucket_info::BucketInfoCache,
    client::ClientInfo,
    cors::Cors,
    endpoints::Endpoints,
    error::ErrorReply,
    headers::Signed,
    keys::AccessKeys,
    operation::{self, Operation},
    query::Query,
    settings::Settings,
    target::{KeyMapping, Target},
};

/// An HTTP response, ready for hyper.
pub(crate) type Reply = http::Response<s3s::Body>;

/// The metric label for unrecognised operations.
const OTHER: &str = "Other";

/// Front end state shared by all requests.
#[derive(Debug)]
pub(crate) struct S3State {
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) keys: AccessKeys,
    pub(crate) issuers: Arc<[Issuer]>,
    pub(crate) domains: Domains,
    /// The `larder-via` value that this cluster sends to its stores, used to detect loops.
    pub(crate) via: Option<String>,
    /// The origins that browsers may send requests from.
    pub(crate) cors: Cors,
    /// Staged multipart uploads, for stores that do not support them natively.
    pub(crate) uploads: Option<Arc<Uploads>>,
    /// Bucket regions and creation dates fetched from the stores.
    pub(crate) buckets: BucketInfoCache,
    /// The addresses that the batch API reports.
    pub(crate) endpoints: Arc<Endpoints>,
    /// Whether clients connect over TLS.
    pub(crate) is_encrypted: bool,
    /// Success counters per operation, looked up in advance to avoid a lookup per request.
    served: BTreeMap<Operation, Counter>,
    ids: Random,
}

/// A parsed request head.
#[derive(Debug)]
pub(crate) struct S3Call {
    pub(crate) address: Address,
    pub(crate) query: Query,
    /// `None` for unsupported operations.
    pub(crate) operation: Option<Operation>,
    pub(crate) client: ClientInfo,
    /// The session token of a form upload, set once the form has been read.
    pub(crate) form_token: OnceLock<String>,
    /// Set on admission if mounts are nested, so that all steps of a request use the same mount.
    pub(crate) target: OnceLock<Target>,
}

/// A request that is authenticated and authorized.
pub(crate) struct CheckedRequest<'a> {
    pub(crate) call: &'a S3Call,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) signed: Signed,
    pub(crate) caller: Grant,
}

impl S3Call {
    /// Parses a request head. Returns `None` if the path is not UTF-8.
    pub(crate) fn parse(
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        domains: &Domains,
    ) -> Option<Self> {
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let address = Address::parse(uri.path(), host, domains)?;
        let query = Query::parse(uri.query());
        let copies = headers.contains_key("x-amz-copy-source");
        let operation = match (method, &address) {
            (&Method::POST, Address::Bucket(_)) if is_form(headers) => Some(Operation::PostObject),
            _ => Operation::identify(method, &address, &query, copies),
        };
        Some(Self {
            address,
            query,
            operation,
            client: ClientInfo::default(),
            form_token: OnceLock::new(),
            target: OnceLock::new(),
        })
    }

    /// Returns the name of the request's mount, which is not validated.
    pub(crate) fn mount(&self) -> &str {
        self.target.get().map_or(self.address.bucket(), |it| it.mount.as_str())
    }

    /// Returns the request's key in its mount.
    pub(crate) fn key(&self) -> &str {
        self.target.get().map_or(self.address.key(), |it| &it.key)
    }

    pub(crate) fn keys(&self) -> KeyMapping {
        self.target.get().map(|it| it.keys.clone()).unwrap_or_default()
    }

    /// Returns whether the request's object is the marker of a mount point.
    pub(crate) fn is_for_mount_point(&self) -> bool {
        self.key().is_empty() && !self.address.key().is_empty()
    }
}

impl S3State {
    pub(crate) fn new(
        filesystem: Arc<Filesystem>,
        keys: AccessKeys,
        domains: Domains,
        settings: &Settings,
    ) -> Self {
        let via = settings.via.clone();
        let cors = Cors::new(&settings.cors_origins);
        let requests = &filesystem.metrics().front_end_requests;
        let served = operation::ALL
            .iter()
            .map(|&operation| {
                let labels = labels(operation.name(), "ok".into());
                (operation, requests.get_or_create(&labels).clone())
            })
            .collect();
        let uploads = settings.uploads.clone();
        Self {
            filesystem,
            keys,
            issuers: Arc::clone(&settings.issuers),
            domains,
            via,
            cors,
            uploads,
            buckets: BucketInfoCache::default(),
            endpoints: Arc::clone(&settings.endpoints),
            is_encrypted: settings.tls.is_some(),
            served,
            ids: Random::new(),
        }
    }

    /// Returns the mount of this name, which a request has given as its bucket or leads to.
    ///
    /// Fails with `InvalidBucketName`, `NoSuchBucket`.
    pub(crate) fn mount_of(&self, bucket: &str) -> Result<MountName, ErrorReply> {
        if MountName::new(bucket).is_err() {
            return Err(ErrorReply::invalid_bucket_name(bucket));
        }
        let mounts = self.filesystem.mounts();
        let known = mounts.iter().find(|record| record.name.as_str() == bucket);
        known.map(|record| record.name.clone()).ok_or_else(|| ErrorReply::no_such_bucket(bucket))
    }

    /// Returns whether listings may be served from the cache: the mount is immutable or has an
    /// explicitly configured maximum age.
    pub(crate) fn caches_listings(&self, mount: &MountName) -> bool {
        let mounts = self.filesystem.mounts();
        let record = mounts.iter().find(|record| record.name == *mount);
        record.is_some_and(|record| match record.freshness {
            Freshness::Immutable => true,
            Freshness::MaxAge(_) => record.is_freshness_chosen,
            Freshness::Always => false,
        })
    }

    /// Maps the error of an object request to an S3 error, and logs it if it needs attention.
    pub(crate) fn object_error(&self, path: &Path, error: &Error) -> ErrorReply {
        if error.kind() == ErrorKind::NotFound {
            if let Err(no_bucket) = self.mount_of(path.mount.as_str())
                && self.filesystem.mount_points().below(&path.mount.directory()).is_empty()
            {
                return no_bucket;
            }
            return ErrorReply::from_error(error).with("Key", path.key.name());
        }
        log(error, path);
        ErrorReply::from_error(error)
    }

    /// Maps the error of a bucket request to an S3 error, and logs it if it needs attention.
    pub(crate) fn bucket_error(&self, mount: &MountName, error: &Error) -> ErrorReply {
        if error.kind() == ErrorKind::NotFound {
            return ErrorReply::no_such_bucket(mount.as_str());
        }
        log(error, mount);
        ErrorReply::from_error(error)
    }

    /// Generates a new request id.
    pub(crate) fn request_id(&self) -> HeaderValue {
        let id = format!("{:016X}", self.ids.next());
        HeaderValue::try_from(id).expect("hex digits are valid in a header")
    }

    /// Counts a completed request. `error_code` is the S3 error code if the request failed.
    pub(crate) fn count(&self, operation: Option<Operation>, error_code: Option<&str>) {
        match (operation, error_code) {
            (Some(operation), None) if let Some(counter) = self.served.get(&operation) => {
                counter.inc();
            }
            (operation, code) => {
                if let Some("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken") = code
                {
                    let anonymous = Caller::new(FrontEndKind::S3, Principal::Anonymous);
                    let usage = self.filesystem.authorizer().usage();
                    usage.account(&anonymous, "", "").record_denial();
                }
                let name = operation.map_or(OTHER, Operation::name);
                let labels = labels(name, code.unwrap_or("ok").to_owned());
                self.filesystem.metrics().front_end_requests.get_or_create(&labels).inc();
            }
        }
    }
}

/// Returns whether s3s parses a POST body as a form and takes the signature from its fields.
pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    let mut content_types = headers.get_all(header::CONTENT_TYPE).iter();
    content_types
        .any(|kind| kind.as_bytes().to_ascii_lowercase().starts_with(b"multipart/form-data"))
}

fn labels(operation: &'static str, code: String) -> FrontEndLabels {
    FrontEndLabels { face: "s3", operation, code }
}

fn log(error: &Error, subject: impl std::fmt::Display) {
    match error.kind() {
        ErrorKind::Corrupt | ErrorKind::Internal => {
            tracing::error!(%subject, %error, "s3 request failed");
        }
        ErrorKind::Unavailable | ErrorKind::Exhausted | ErrorKind::Stale | ErrorKind::Denied => {
            tracing::warn!(%subject, %error, "s3 request failed");
        }
        ErrorKind::NotFound
        | ErrorKind::AlreadyExists
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::NotEmpty
        | ErrorKind::Invalid
        | ErrorKind::Unsupported => {}
    }
}
