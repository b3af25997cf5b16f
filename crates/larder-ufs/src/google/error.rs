// SPDX-License-Identifier: Apache-2.0
//! Classifies the Google client errors whose HTTP status alone would be misleading.

use larder_core::{Error, ErrorKind};

use crate::{adapter::rest::RestErrorResponse, http::errors::mark_if_immutable};

/// Converts an error response about the URI `what` to an error.
pub(super) fn error(reply: &RestErrorResponse, what: &str) -> Error {
    let Some((kind, remedy)) = classify(reply) else { return reply.error(what) };
    let what = what.replace('\0', " in version ");
    let summary = reply.summary();
    let message = format!("Google rejected the request for {what} ({summary}); {remedy}");
    mark_if_immutable(Error::new(kind, message), reply.reason())
}

fn classify(reply: &RestErrorResponse) -> Option<(ErrorKind, &'static str)> {
    // The JSON API returns a reason and the XML API a code; they differ at most in case.
    let reason = reply.reason().to_ascii_lowercase();
    let message = reply.message();
    Some(match (reply.status().as_u16(), reason.as_str()) {
        (_, "retentionpolicynotmet" | "objectunderactivehold") => {
            (ErrorKind::Denied, "release the hold, or wait until the retention period has ended")
        }
        (_, "vpcservicecontrols" | "securitypolicyviolated") => (
            ErrorKind::Denied,
            "run Larder inside the VPC Service Controls perimeter, or add an ingress rule",
        ),
        (_, "accountdisabled" | "accountproblem" | "userprojectaccountproblem") => {
            (ErrorKind::Denied, "check the billing account of the project")
        }
        // An organization policy violation has status 412, but must not be reported as a failed
        // version precondition.
        (_, "orgpolicyconstraintfailed") => {
            (ErrorKind::Denied, "make the bucket's defaults comply with the organization policy")
        }
        (_, "resourceisencryptedwithcustomerencryptionkey") => (
            ErrorKind::Denied,
            "Larder does not support customer-supplied keys, so rewrite the object with a Cloud \
             KMS key",
        ),
        (400, _) if reason == "userprojectmissing" || message.contains("no user project") => {
            (ErrorKind::Invalid, "set requester_pays = true and GOOGLE_CLOUD_QUOTA_PROJECT")
        }
        (400, _) => (ErrorKind::Invalid, "correct the name, the metadata or the mount's settings"),
        (403, "ratelimitexceeded" | "userratelimitexceeded") => {
            (ErrorKind::Exhausted, "try again later")
        }
        (409, _) if message.contains("try again") => (ErrorKind::Unavailable, "retrying may help"),
        (409, _) => (ErrorKind::Invalid, "resolve the conflict in the bucket, or use another name"),
        // The backend lost an upload or rewrite session; a retry starts a new one.
        (410, _) => (ErrorKind::Unavailable, "try again"),
        _ => return None,
    })
}
