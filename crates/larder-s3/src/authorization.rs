// SPDX-License-Identifier: Apache-2.0
//! Maps requests to the IAM actions that they require. The file system evaluates the policies.
//!
//! Source: Amazon S3 User Guide, "Required permissions for Amazon S3 API operations".

use http::HeaderMap;
use larder_client::{
    Caller, Grant,
    rights::{AccessRequest, PolicyDecision, Scope, action},
};
use larder_core::{Error, Path, Result};
use s3s::dto::CopySource;

use crate::{
    error::ErrorReply,
    operation::Operation,
    resource::Resource,
    source::{COPY_SOURCE, copy_source, source_path},
    state::{S3Call, S3State},
    target::Target,
};

pub(crate) const DELETE_VERSION: &str = "s3:DeleteObjectVersion";

/// Applies the caller's rate limit and authorizes the request. Object reads are authorized later,
/// by the file system call itself.
pub(crate) async fn admit(
    state: &S3State,
    caller: Caller,
    call: &S3Call,
    headers: &HeaderMap,
) -> Result<Grant, ErrorReply> {
    state.filesystem.authorizer().throttle(&caller).await?;
    let is_listing = call.operation.is_some_and(is_listing);
    let prefix = call.query.get("prefix").filter(|_| is_listing);
    let (bucket, name) = (call.address.bucket(), prefix.unwrap_or(call.address.key()));
    state.discover(bucket, name).await?;
    if headers.contains_key(COPY_SOURCE)
        && let Ok(CopySource::Bucket { bucket, key, .. }) = copy_source(headers)
    {
        state.discover(&bucket, &key).await?;
    }
    if let Some(points) = state.filesystem.nested_mount_points().filter(|_| !bucket.is_empty()) {
        crate::object::key_of(name)?;
        let mut target = Target::find(&points, bucket, name)?;
        if call.address.key().is_empty() {
            target.key.clear();
        }
        call.target.get_or_init(|| target);
    }
    match call.operation {
        Some(Operation::GetObject | Operation::HeadObject) if !call.is_for_mount_point() => {
            Ok(Grant::deferred(caller))
        }
        _ => Box::pin(authorize(state, &caller, call, headers)).await,
    }
}

fn is_listing(operation: Operation) -> bool {
    use Operation::*;
    matches!(operation, ListObjects | ListObjectsV2 | ListObjectVersions | ListMultipartUploads)
}

/// Returns the mount and the part of it that a request other than a listing is for. A directory
/// that is a bucket has no settings of its own, so policies judge those by its name.
fn resource_of(call: &S3Call) -> (&str, Scope<'_>) {
    match call.address.key().is_empty() {
        true if call.keys().in_mount.is_empty() => (call.mount(), Scope::Mount),
        true => (call.address.bucket(), Scope::Mount),
        false => (call.mount(), Scope::File(call.key())),
    }
}

/// Authorizes the operation, any headers that require extra actions, and the source of a copy.
pub(crate) async fn authorize(
    state: &S3State,
    caller: &Caller,
    call: &S3Call,
    headers: &HeaderMap,
) -> Result<Grant, ErrorReply> {
    let Some(operation) = state.filesystem.identity(caller).and(call.operation) else {
        return Ok(Grant::deferred(caller.clone()));
    };
    let mut grant = authorize_operation(state, caller, call, operation)?;
    let (mount, scope) = resource_of(call);
    for action in crate::extra_actions::actions(operation, &call.query, headers) {
        let access = AccessRequest { action, mount, scope };
        state.filesystem.authorizer().extend_grant(&mut grant, &access)?;
    }
    if headers.contains_key(COPY_SOURCE) {
        authorize_source(state, &mut grant, copy_source(headers)?).await?;
    }
    Ok(grant)
}

fn authorize_operation(
    state: &S3State,
    caller: &Caller,
    call: &S3Call,
    operation: Operation,
) -> Result<Grant> {
    use Operation::*;
    let filesystem = &state.filesystem;
    let query = &call.query;
    let keys = call.keys();
    let prefix = query.get("prefix").or((!keys.in_mount.is_empty()).then_some(""));
    let prefix = prefix.map(|it| keys.to_mount(it));
    let (mount, scope) = match is_listing(operation) {
        true => (call.mount(), Scope::Listing(prefix.as_deref(), query.get("delimiter"))),
        false => resource_of(call),
    };
    let action = action_of(operation, query.has("versionId"));
    let access = AccessRequest { action, mount, scope };
    match operation {
        // Defer the check: these operations are authorized later, for each bucket or key.
        ListBuckets | DeleteObjects => Ok(Grant::deferred(caller.clone())),
        // Require only access to the mount, because clients send these before any other request.
        HeadBucket | GetBucketLocation | CreateBucket => {
            filesystem.visibility().authorize_mount(caller, &access)
        }
        // Deny these listings if the policy hides some names, because the store's reply would
        // reveal them.
        ListObjectVersions | ListMultipartUploads
            if filesystem.identity(caller).is_some_and(|it| it.hides_some(&access)) =>
        {
            filesystem.authorizer().enforce_decision(caller, &access, PolicyDecision::default())?;
            Ok(Grant::deferred(caller.clone()))
        }
        Resource(it) => filesystem
            .authorize(caller, &AccessRequest { action: &action_of_setting(it), ..access }),
        _ => filesystem.authorize(caller, &access),
    }
}

async fn authorize_source(
    state: &S3State,
    grant: &mut Grant,
    source: CopySource,
) -> Result<(), ErrorReply> {
    let CopySource::Bucket { bucket, key, version_id } = source else {
        return Err(Error::unsupported("access points are not supported as a copy source").into());
    };
    let action = action_of(Operation::GetObject, version_id.is_some());
    let Path { mount, key } = source_path(state, &bucket, &key)?;
    let access = AccessRequest { action, mount: mount.as_str(), scope: Scope::File(key.as_str()) };
    state.filesystem.authorizer().extend_grant(grant, &access)?;
    let key = version_id.map_or(Ok(key.clone()), |id| key.with_version(&id))?;
    Ok(state.filesystem.delegated().authorize_at_store(grant, &Path::new(mount, key)).await?)
}

fn action_of(operation: Operation, has_version: bool) -> &'static str {
    use Operation::*;
    let or = |current, version| if has_version { version } else { current };
    match operation {
        ListBuckets => action::LIST_MOUNTS,
        HeadBucket | ListObjects | ListObjectsV2 => action::LIST,
        GetBucketLocation => "s3:GetBucketLocation",
        ListObjectVersions => "s3:ListBucketVersions",
        ListMultipartUploads => "s3:ListBucketMultipartUploads",
        CreateBucket => "s3:CreateBucket",
        DeleteBucket => "s3:DeleteBucket",
        HeadObject | GetObject | GetObjectAttributes | SelectObjectContent | GetObjectTorrent
        | BatchRead | BatchPrefetch | BatchLocate | BatchInfo => {
            or(action::GET, action::GET_VERSION)
        }
        PutObject
        | PostObject
        | CopyObject
        | CreateMultipartUpload
        | UploadPart
        | UploadPartCopy
        | CompleteMultipartUpload => action::PUT,
        DeleteObject | DeleteObjects => or(action::DELETE, DELETE_VERSION),
        AbortMultipartUpload => "s3:AbortMultipartUpload",
        ListParts => "s3:ListMultipartUploadParts",
        GetObjectTagging => or("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
        PutObjectTagging => or("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
        DeleteObjectTagging => or("s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"),
        GetObjectAcl => or("s3:GetObjectAcl", "s3:GetObjectVersionAcl"),
        PutObjectAcl => or("s3:PutObjectAcl", "s3:PutObjectVersionAcl"),
        RestoreObject => "s3:RestoreObject",
        Resource(it) => it.name,
        Sts => action::ASSUME,
    }
}

/// Returns the IAM action for a subresource operation. Deleting a subresource usually requires its
/// `Put` action.
fn action_of_setting(resource: &Resource) -> String {
    let (verb, name) = resource.name.split_at(resource.method.len());
    let has_own_action =
        verb != "Delete" || matches!(resource.parameter, "policy" | "website" | "annotation");
    let name = match resource.parameter {
        "encryption" => "EncryptionConfiguration",
        "lifecycle" => "LifecycleConfiguration",
        "replication" => "ReplicationConfiguration",
        "notification" => "BucketNotification",
        "object-lock" => "BucketObjectLockConfiguration",
        "publicAccessBlock" => "BucketPublicAccessBlock",
        _ if name.ends_with("Configuration") => name.trim_start_matches("Bucket"),
        _ => name,
    };
    format!("s3:{}{name}", if has_own_action { verb } else { "Put" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::{BUCKET_SETTINGS, OBJECT_SETTINGS};

    #[test]
    fn policies_can_name_the_action_of_each_setting_without_a_warning() {
        for name in BUCKET_SETTINGS.iter().chain(OBJECT_SETTINGS).map(action_of_setting) {
            assert!(action::known_actions().contains(&name), "{name}");
        }
    }
}
