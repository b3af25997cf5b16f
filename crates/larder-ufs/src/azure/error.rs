// SPDX-License-Identifier: Apache-2.0
//! Classifies Azure's error codes as retryable or permanent, and suggests remedies.
//!
//! The HTTP status is not enough: nearly every 409 is permanent, and a 412 may be caused by a
//! lease.

use http::StatusCode;
use larder_core::{Error, ErrorKind};

use crate::{
    adapter::rest::{self, Reply},
    http::errors::mark_if_immutable,
};

/// Returns the error code of a response, if it has one.
pub(super) fn code(reply: &Reply) -> Option<&str> {
    rest::header_str(reply.headers(), "x-ms-error-code")
}

/// Converts a response about the URL `what` to an error; returns `None` if the generic status
/// mapping is sufficient.
pub(super) fn error(reply: &Reply, what: &str) -> Option<Error> {
    let status = reply.status();
    let code = code(reply)?;
    let (kind, remedy) = by_code(code).or_else(|| by_status(status))?;
    let verb =
        if kind == ErrorKind::Denied { "denied access to" } else { "rejected the request for" };
    let what = what.replace('\0', " in version ");
    let status = status.as_u16();
    let code = crate::http::headers::sanitize(code, 100);
    let error = Error::new(kind, format!("Azure {verb} {what} ({status} {code}); {remedy}"));
    Some(mark_if_immutable(error, &code))
}

fn by_code(code: &str) -> Option<(ErrorKind, &'static str)> {
    let invalid = |remedy| Some((ErrorKind::Invalid, remedy));
    match code {
        "BlobAlreadyExists" | "PathAlreadyExists" => {
            Some((ErrorKind::AlreadyExists, "the name already exists"))
        }
        "DirectoryIsNotEmpty" => Some((ErrorKind::NotEmpty, "remove its files first")),
        // These codes indicate a concurrent change, so they are retryable. For example,
        // `InvalidBlockList` occurs when another writer's commit discards our uncommitted blocks.
        "InvalidBlockList"
        | "PendingCopyOperation"
        | "BlobModifiedWhileReading"
        | "SourcePathIsBeingDeleted"
        | "DestinationPathIsBeingDeleted" => {
            Some((ErrorKind::Unavailable, "another client is modifying it, so try again"))
        }
        "BlobOperationNotSupported" => invalid(
            "a file written through the dfs endpoint or NFS can only be replaced by an upload of \
             up to 5000 MiB, so remove it first",
        ),
        "InvalidBlobType" => invalid("it is an append blob or a page blob, so remove it first"),
        "InvalidBlobOrBlock" | "BlockCountExceedsLimit" => invalid(
            "another upload left uncommitted blocks, so write an empty file to that name first",
        ),
        "PathConflict" => {
            invalid("a file and a directory cannot have the same name, so choose another name")
        }
        "InvalidMetadata" | "MetadataTooLarge" => {
            invalid("metadata names must be C# identifiers, and all metadata must fit in 8 KiB")
        }
        _ => denial(code).map(|remedy| (ErrorKind::Denied, remedy)),
    }
}

fn denial(code: &str) -> Option<&'static str> {
    Some(match code {
        "AuthorizationFailure" => {
            "check the account's firewall and the credentials. Larder uses the blob endpoint, \
             also for abfss://, so a private network needs a private endpoint for `blob` as well \
             as `dfs`"
        }
        "AuthorizationPermissionMismatch" => {
            "assign the role Storage Blob Data Reader or Contributor, or use a SAS that permits it"
        }
        "AuthenticationFailed" => "check the key, the expiry of the SAS, and this machine's clock",
        "AuthorizationSourceIPMismatch" => "use a SAS that allows this machine's address",
        "KeyBasedAuthenticationNotPermitted" => {
            "the account has shared key access disabled, so use a service principal or a managed \
             identity"
        }
        "PublicAccessNotPermitted" => "provide credentials instead of anonymous = true",
        "AccountIsDisabled" | "ContainerDisabled" => "ask the owner of the account to enable it",
        "BlobArchived" => "it is archived, so rehydrate it",
        "BlobBeingRehydrated" => "it is archived, so wait until rehydration completes",
        "SnapshotsPresent" => "it has snapshots, so delete them in Azure first",
        "BlobImmutableDueToPolicy" | "BlobImmutableDueToLegalHold" => {
            "it is locked, so clear the legal hold or wait until the retention period has ended"
        }
        "BlobUsesCustomerSpecifiedEncryption" => {
            "Larder does not support customer-provided keys, so use the account's default \
             encryption"
        }
        _ if code.starts_with("Lease") => "it is locked, so wait for its writer or break the lease",
        _ => return None,
    })
}

fn by_status(status: StatusCode) -> Option<(ErrorKind, &'static str)> {
    matches!(status, StatusCode::BAD_REQUEST | StatusCode::CONFLICT).then_some((
        ErrorKind::Invalid,
        "retrying will not help, so look up the code in the Blob service error reference",
    ))
}
