// SPDX-License-Identifier: Apache-2.0
//! The IAM action names that all front ends use.

use std::sync::LazyLock;

/// Read a file or its metadata.
pub const GET: &str = "s3:GetObject";
/// Read a specific version of a file, or its metadata.
pub const GET_VERSION: &str = "s3:GetObjectVersion";
/// Write a file.
pub const PUT: &str = "s3:PutObject";
/// Remove a file.
pub const DELETE: &str = "s3:DeleteObject";
/// List the files in a mount.
pub const LIST: &str = "s3:ListBucket";
/// List all mounts.
pub const LIST_MOUNTS: &str = "s3:ListAllMyBuckets";
/// Get temporary credentials with the permissions of another key.
pub const ASSUME: &str = "sts:AssumeRole";
/// Get temporary credentials with the caller's own permissions.
pub const GET_SESSION_TOKEN: &str = "sts:GetSessionToken";

/// The actions on files, without the prefix `s3:`.
pub(crate) const OBJECT_ACTIONS: &[&str] = &[
    "AbortMultipartUpload",
    "BypassGovernanceRetention",
    "DeleteObject",
    "DeleteObjectAnnotation",
    "DeleteObjectTagging",
    "DeleteObjectVersion",
    "DeleteObjectVersionTagging",
    "GetObject",
    "GetObjectAcl",
    "GetObjectAnnotation",
    "GetObjectLegalHold",
    "GetObjectRetention",
    "GetObjectTagging",
    "GetObjectVersion",
    "GetObjectVersionAcl",
    "GetObjectVersionTagging",
    "ListMultipartUploadParts",
    "PutObject",
    "PutObjectAcl",
    "PutObjectAnnotation",
    "PutObjectLegalHold",
    "PutObjectRetention",
    "PutObjectTagging",
    "PutObjectVersionAcl",
    "PutObjectVersionTagging",
    "RestoreObject",
];
/// The actions on mounts, other than those of [`BUCKET_SETTINGS`].
pub(crate) const BUCKET_ACTIONS: &[&str] = &[
    "CreateBucket",
    "DeleteBucket",
    "DeleteBucketPolicy",
    "DeleteBucketWebsite",
    "GetBucketLocation",
    "GetBucketPolicyStatus",
    "ListAllMyBuckets",
    "ListBucket",
    "ListBucketMultipartUploads",
    "ListBucketVersions",
];
/// The settings of a bucket. Each has a `Get` and a `Put` action.
const BUCKET_SETTINGS: &[&str] = &[
    "AccelerateConfiguration",
    "AnalyticsConfiguration",
    "BucketAbac",
    "BucketAcl",
    "BucketCors",
    "BucketDefaultStorageClass",
    "BucketLogging",
    "BucketNotification",
    "BucketObjectLockConfiguration",
    "BucketOwnershipControls",
    "BucketPolicy",
    "BucketPublicAccessBlock",
    "BucketRequestPayment",
    "BucketTagging",
    "BucketVersioning",
    "BucketWebsite",
    "EncryptionConfiguration",
    "IntelligentTieringConfiguration",
    "InventoryConfiguration",
    "LifecycleConfiguration",
    "MetricsConfiguration",
    "ReplicationConfiguration",
];

/// Returns whether a known action applies to files, rather than to mounts or keys.
pub(crate) fn is_for_files(action: &str) -> bool {
    action.strip_prefix("s3:").is_some_and(|name| OBJECT_ACTIONS.contains(&name))
}

/// Returns whether a known action lists a mount, and so has a prefix.
pub(crate) fn is_listing(action: &str) -> bool {
    action.starts_with(LIST)
}

/// Returns every action that some request to Larder requires.
pub fn known_actions() -> &'static [String] {
    static ALL: LazyLock<Vec<String>> = LazyLock::new(|| {
        let plain = OBJECT_ACTIONS.iter().chain(BUCKET_ACTIONS).map(|name| format!("s3:{name}"));
        let settings =
            BUCKET_SETTINGS.iter().flat_map(|it| [format!("s3:Get{it}"), format!("s3:Put{it}")]);
        plain.chain(settings).chain([ASSUME, GET_SESSION_TOKEN].map(str::to_owned)).collect()
    });
    &ALL
}
