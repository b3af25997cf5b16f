// SPDX-License-Identifier: Apache-2.0
//! Identifies the S3 operation of a request.
//!
//! Unsupported requests (such as `?session`) match no operation; s3s verifies their signature and
//! rejects them as not implemented.

use http::Method;

use crate::{
    address::{Address, BATCH_BUCKET},
    query::Query,
    resource::{BUCKET_SETTINGS, OBJECT_SETTINGS, Resource},
};

/// The operations that the S3 front end supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    ListBuckets,
    HeadBucket,
    GetBucketLocation,
    ListObjects,
    ListObjectsV2,
    HeadObject,
    GetObject,
    PutObject,
    PostObject,
    CopyObject,
    DeleteObject,
    DeleteObjects,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    CompleteMultipartUpload,
    AbortMultipartUpload,
    ListParts,
    ListMultipartUploads,
    GetObjectTagging,
    PutObjectTagging,
    DeleteObjectTagging,
    GetObjectAcl,
    PutObjectAcl,
    GetObjectAttributes,
    CreateBucket,
    DeleteBucket,
    ListObjectVersions,
    RestoreObject,
    SelectObjectContent,
    GetObjectTorrent,
    Resource(&'static Resource),
    /// Any STS action.
    Sts,
    BatchRead,
    BatchPrefetch,
    BatchLocate,
    BatchInfo,
}

/// Where an operation is handled, and whether it writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperationKind {
    /// A read served by this front end, through the cache.
    Read,
    /// A read forwarded to the store, if that is S3-compatible.
    StoreRead,
    /// A write forwarded to the store; requires a writable mount.
    Change,
}

/// Static properties of an operation.
struct OperationInfo {
    kind: OperationKind,
    /// The operation's name in the S3 API.
    name: &'static str,
    /// The operation's name in S3 access logs.
    log_name: &'static str,
}

/// The operations whose metrics are registered at startup.
pub(crate) const ALL: [Operation; 27] = [
    Operation::ListBuckets,
    Operation::HeadBucket,
    Operation::GetBucketLocation,
    Operation::ListObjects,
    Operation::ListObjectsV2,
    Operation::HeadObject,
    Operation::GetObject,
    Operation::PutObject,
    Operation::PostObject,
    Operation::CopyObject,
    Operation::DeleteObject,
    Operation::DeleteObjects,
    Operation::CreateMultipartUpload,
    Operation::UploadPart,
    Operation::UploadPartCopy,
    Operation::CompleteMultipartUpload,
    Operation::AbortMultipartUpload,
    Operation::ListParts,
    Operation::ListMultipartUploads,
    Operation::GetObjectTagging,
    Operation::PutObjectTagging,
    Operation::DeleteObjectTagging,
    Operation::GetObjectAcl,
    Operation::PutObjectAcl,
    Operation::GetObjectAttributes,
    Operation::CreateBucket,
    Operation::DeleteBucket,
];

/// Query parameters that select a bucket subresource, in addition to [`BUCKET_SETTINGS`]. `session`
/// must not be forwarded, because it would expose credentials for the store.
const BUCKET_RESOURCES: [&str; 9] = [
    "events",
    "metadataAnnotationTable",
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "session",
    "uploads",
    "versions",
];

/// Query parameters that select an object subresource.
const OBJECT_RESOURCES: [&str; 14] = [
    "acl",
    "annotation",
    "attributes",
    "encryption",
    "legal-hold",
    "part",
    "renameObject",
    "restore",
    "retention",
    "select",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
];

impl Operation {
    /// Returns the operation of a request, or `None` if it is unsupported. `copies` is set if the
    /// request has a copy source.
    pub(crate) fn identify(
        method: &Method,
        address: &Address,
        query: &Query,
        copies: bool,
    ) -> Option<Self> {
        match (method, address) {
            _ if address.bucket() == BATCH_BUCKET => Self::for_batch(method, address.key()),
            (&Method::GET, Address::Root) => Some(Self::ListBuckets),
            (&Method::POST, Address::Root) => Some(Self::Sts),
            (&Method::HEAD, Address::Bucket(_)) => Some(Self::HeadBucket),
            (_, Address::Bucket(_)) if BUCKET_SETTINGS.iter().any(|it| query.has(it.parameter)) => {
                Resource::find_in(BUCKET_SETTINGS, method, query).map(Self::Resource)
            }
            (&Method::GET, Address::Bucket(_)) => Self::for_bucket(query),
            (&Method::PUT, Address::Bucket(_)) if !query.has_any(&BUCKET_RESOURCES) => {
                Some(Self::CreateBucket)
            }
            (&Method::DELETE, Address::Bucket(_)) if !query.has_any(&BUCKET_RESOURCES) => {
                Some(Self::DeleteBucket)
            }
            (&Method::POST, Address::Bucket(_)) => {
                query.has("delete").then_some(Self::DeleteObjects)
            }
            (_, Address::Object { .. }) => match OBJECT_RESOURCES.iter().find(|it| query.has(it)) {
                Some(resource) => Self::for_subresource(method, resource, copies).or_else(|| {
                    Resource::find_in(OBJECT_SETTINGS, method, query).map(Self::Resource)
                }),
                None => Self::for_object(method, copies),
            },
            _ => None,
        }
    }

    fn for_batch(method: &Method, call: &str) -> Option<Self> {
        match (method, call) {
            (&Method::POST, "v1/read") => Some(Self::BatchRead),
            (&Method::POST, "v1/prefetch") => Some(Self::BatchPrefetch),
            (&Method::POST, "v1/locate") => Some(Self::BatchLocate),
            (&Method::POST, "v1/info") => Some(Self::BatchInfo),
            _ => None,
        }
    }

    fn for_object(method: &Method, copies: bool) -> Option<Self> {
        match *method {
            Method::HEAD => Some(Self::HeadObject),
            Method::GET => Some(Self::GetObject),
            Method::PUT if copies => Some(Self::CopyObject),
            Method::PUT => Some(Self::PutObject),
            Method::DELETE => Some(Self::DeleteObject),
            _ => None,
        }
    }

    fn for_subresource(method: &Method, resource: &str, copies: bool) -> Option<Self> {
        let operation = match (method.as_str(), resource) {
            ("GET", "uploadId") => Self::ListParts,
            ("PUT", "uploadId") if copies => Self::UploadPartCopy,
            ("PUT", "uploadId") => Self::UploadPart,
            ("POST", "uploadId") => Self::CompleteMultipartUpload,
            ("DELETE", "uploadId") => Self::AbortMultipartUpload,
            ("POST", "uploads") => Self::CreateMultipartUpload,
            ("GET", "tagging") => Self::GetObjectTagging,
            ("PUT", "tagging") => Self::PutObjectTagging,
            ("DELETE", "tagging") => Self::DeleteObjectTagging,
            ("GET", "acl") => Self::GetObjectAcl,
            ("PUT", "acl") => Self::PutObjectAcl,
            ("GET", "attributes") => Self::GetObjectAttributes,
            ("POST", "restore") => Self::RestoreObject,
            ("POST", "select") => Self::SelectObjectContent,
            ("GET", "torrent") => Self::GetObjectTorrent,
            _ => return None,
        };
        Some(operation)
    }

    fn info(self) -> OperationInfo {
        use OperationKind::{Change, Read, StoreRead};
        let (kind, name, log_name) = match self {
            Self::ListBuckets => (Read, "ListBuckets", "REST.GET.SERVICE"),
            Self::HeadBucket => (Read, "HeadBucket", "REST.HEAD.BUCKET"),
            Self::GetBucketLocation => (Read, "GetBucketLocation", "REST.GET.LOCATION"),
            Self::ListObjects => (Read, "ListObjects", "REST.GET.BUCKET"),
            Self::ListObjectsV2 => (Read, "ListObjectsV2", "REST.GET.BUCKET"),
            Self::HeadObject => (Read, "HeadObject", "REST.HEAD.OBJECT"),
            Self::GetObject => (Read, "GetObject", "REST.GET.OBJECT"),
            Self::PutObject => (Change, "PutObject", "REST.PUT.OBJECT"),
            Self::PostObject => (Change, "PostObject", "REST.POST.OBJECT"),
            Self::CopyObject => (Change, "CopyObject", "REST.COPY.OBJECT"),
            Self::DeleteObject => (Change, "DeleteObject", "REST.DELETE.OBJECT"),
            Self::DeleteObjects => (Change, "DeleteObjects", "REST.POST.MULTI_OBJECT_DELETE"),
            Self::CreateMultipartUpload => (Change, "CreateMultipartUpload", "REST.POST.UPLOADS"),
            Self::UploadPart => (Change, "UploadPart", "REST.PUT.PART"),
            Self::UploadPartCopy => (Change, "UploadPartCopy", "REST.COPY.PART"),
            Self::CompleteMultipartUpload => {
                (Change, "CompleteMultipartUpload", "REST.POST.UPLOAD")
            }
            Self::AbortMultipartUpload => (Change, "AbortMultipartUpload", "REST.DELETE.UPLOAD"),
            Self::ListParts => (StoreRead, "ListParts", "REST.GET.UPLOAD"),
            Self::ListMultipartUploads => (StoreRead, "ListMultipartUploads", "REST.GET.UPLOADS"),
            Self::GetObjectTagging => (StoreRead, "GetObjectTagging", "REST.GET.OBJECT_TAGGING"),
            Self::PutObjectTagging => (Change, "PutObjectTagging", "REST.PUT.OBJECT_TAGGING"),
            Self::DeleteObjectTagging => {
                (Change, "DeleteObjectTagging", "REST.DELETE.OBJECT_TAGGING")
            }
            Self::GetObjectAcl => (StoreRead, "GetObjectAcl", "REST.GET.ACL"),
            Self::PutObjectAcl => (Change, "PutObjectAcl", "REST.PUT.ACL"),
            Self::GetObjectAttributes => {
                (StoreRead, "GetObjectAttributes", "REST.GET.OBJECT_ATTRIBUTES")
            }
            Self::CreateBucket => (Change, "CreateBucket", "REST.PUT.BUCKET"),
            Self::DeleteBucket => (Change, "DeleteBucket", "REST.DELETE.BUCKET"),
            Self::ListObjectVersions => {
                (StoreRead, "ListObjectVersions", "REST.GET.BUCKETVERSIONS")
            }
            Self::Sts => (StoreRead, "Sts", "REST.POST.SERVICE"),
            Self::BatchRead => (Read, "BatchRead", "REST.POST.BATCH_READ"),
            Self::BatchPrefetch => (Read, "BatchPrefetch", "REST.POST.BATCH_PREFETCH"),
            Self::BatchLocate => (Read, "BatchLocate", "REST.POST.BATCH_LOCATE"),
            Self::BatchInfo => (Read, "BatchInfo", "REST.POST.BATCH_INFO"),
            Self::RestoreObject => (Change, "RestoreObject", "REST.POST.RESTORE"),
            Self::SelectObjectContent => (StoreRead, "SelectObjectContent", "REST.POST.SELECT"),
            Self::GetObjectTorrent => (StoreRead, "GetObjectTorrent", "REST.GET.TORRENT"),
            Self::Resource(it) => {
                (if it.method == "GET" { StoreRead } else { Change }, it.name, it.log_name)
            }
        };
        OperationInfo { kind, name, log_name }
    }

    /// Returns whether the operation is forwarded to an S3-compatible store.
    pub(crate) fn is_forwarded(self) -> bool {
        self.info().kind != OperationKind::Read
    }

    /// Returns whether the operation requires a writable mount.
    pub(crate) fn is_write(self) -> bool {
        self.info().kind == OperationKind::Change
    }

    /// Returns whether the operation belongs to the batch API.
    pub(crate) fn is_batch(self) -> bool {
        matches!(self, Self::BatchRead | Self::BatchPrefetch | Self::BatchLocate | Self::BatchInfo)
    }

    /// Returns whether the reply carries object data.
    pub(crate) fn returns_content(self) -> bool {
        matches!(
            self,
            Self::GetObject | Self::HeadObject | Self::SelectObjectContent | Self::GetObjectTorrent
        )
    }

    /// Returns whether the operation concerns multipart uploads.
    pub(crate) fn is_multipart(self) -> bool {
        matches!(
            self,
            Self::CreateMultipartUpload
                | Self::UploadPart
                | Self::UploadPartCopy
                | Self::CompleteMultipartUpload
                | Self::AbortMultipartUpload
                | Self::ListParts
                | Self::ListMultipartUploads
        )
    }

    /// Returns the operation's name in the S3 API.
    pub(crate) fn name(self) -> &'static str {
        self.info().name
    }

    /// Returns the operation's name in S3 access logs.
    pub(crate) fn log_name(self) -> &'static str {
        self.info().log_name
    }

    fn for_bucket(query: &Query) -> Option<Self> {
        if query.has("location") {
            return Some(Self::GetBucketLocation);
        }
        if query.has("uploads") {
            return Some(Self::ListMultipartUploads);
        }
        if query.has("versions") {
            return Some(Self::ListObjectVersions);
        }
        if query.has_any(&BUCKET_RESOURCES) {
            return None;
        }
        let is_v2 = query.get("list-type") == Some("2");
        Some(if is_v2 { Self::ListObjectsV2 } else { Self::ListObjects })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_identified() {
        let of = |method: Method, key: &str, query: &str| {
            let address = match key {
                "" => Address::Bucket("lake".into()),
                key => Address::Object { bucket: "lake".into(), key: key.into() },
            };
            Operation::identify(&method, &address, &Query::parse(Some(query)), false)
        };
        assert_eq!(of(Method::GET, "", ""), Some(Operation::ListObjects));
        assert_eq!(of(Method::GET, "", "list-type=2&prefix=acl"), Some(Operation::ListObjectsV2));
        assert_eq!(of(Method::GET, "", "location"), Some(Operation::GetBucketLocation));
        assert_eq!(of(Method::GET, "", "session"), None);
        assert_eq!(
            of(Method::DELETE, "", "versioning"),
            None,
            "must not be treated as DeleteBucket"
        );
        assert_eq!(
            of(Method::DELETE, "", "cors").map(Operation::log_name),
            Some("REST.DELETE.CORS")
        );
        assert_eq!(of(Method::HEAD, "", ""), Some(Operation::HeadBucket));
        assert_eq!(of(Method::GET, "a", "x-id=GetObject"), Some(Operation::GetObject));
        assert_eq!(of(Method::GET, "a", "tagging="), Some(Operation::GetObjectTagging));
        assert_eq!(
            of(Method::GET, "a", "retention").map(Operation::name),
            Some("GetObjectRetention")
        );
        assert_eq!(of(Method::HEAD, "a", ""), Some(Operation::HeadObject));
        assert_eq!(of(Method::PUT, "a", ""), Some(Operation::PutObject));
        assert_eq!(of(Method::PUT, "a", "partNumber=1&uploadId=u"), Some(Operation::UploadPart));
        assert_eq!(of(Method::POST, "", "delete"), Some(Operation::DeleteObjects));
        for other in [Method::POST, Method::OPTIONS] {
            assert_eq!(of(other, "a", ""), None);
        }
    }

    #[test]
    fn each_operation_has_its_name() {
        for operation in ALL {
            assert_eq!(operation.name(), format!("{operation:?}"));
        }
        assert!(Operation::PutObject.is_write() && !Operation::ListParts.is_write());
        assert!(!Operation::GetObject.is_forwarded());
    }
}
