// SPDX-License-Identifier: Apache-2.0
//! S3 error replies: an HTTP status, an error code and a message.

use std::{borrow::Cow, time::Duration};

use http::{HeaderName, HeaderValue, StatusCode, header};
use larder_core::{Error, ErrorKind};
use larder_xml::XmlWriter;

/// The default `Retry-After` for a throttling error that specifies none.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// An S3 error to return to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ErrorReply {
    pub(crate) status: StatusCode,
    /// The S3 error code, which clients branch on.
    pub(crate) code: Cow<'static, str>,
    /// A human-readable message.
    pub(crate) message: String,
    /// Extra elements for the error document.
    pub(crate) fields: Vec<(&'static str, String)>,
    /// Extra response headers.
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
}

impl From<Error> for ErrorReply {
    fn from(error: Error) -> Self {
        Self::from_error(&error)
    }
}

impl ErrorReply {
    pub(crate) fn new(
        status: StatusCode,
        code: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) -> Self {
        let code = code.into();
        let message = message.into();
        Self { status, code, message, fields: Vec::new(), headers: Vec::new() }
    }

    pub(crate) fn bad_request(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// Creates an `InvalidArgument` error that includes the parameter's name and value.
    pub(crate) fn argument(name: &str, value: &str, message: impl Into<String>) -> Self {
        Self::bad_request("InvalidArgument", message)
            .with("ArgumentName", name)
            .with("ArgumentValue", value)
    }

    pub(crate) fn not_implemented(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, "NotImplemented", message)
    }

    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "AccessDenied", message)
    }

    pub(crate) fn expired_token() -> Self {
        Self::bad_request("ExpiredToken", "The provided token has expired.")
    }

    pub(crate) fn no_such_bucket(bucket: &str) -> Self {
        let message = "The specified bucket does not exist; Larder has no mount with this name";
        Self::new(StatusCode::NOT_FOUND, "NoSuchBucket", message).with("BucketName", bucket)
    }

    pub(crate) fn invalid_bucket_name(bucket: &str) -> Self {
        let message = "The specified bucket is not valid.";
        Self::bad_request("InvalidBucketName", message).with("BucketName", bucket)
    }

    pub(crate) fn precondition_failed() -> Self {
        let message = "At least one of the pre-conditions you specified did not hold";
        Self::new(StatusCode::PRECONDITION_FAILED, "PreconditionFailed", message)
    }

    /// Converts a file system error from a request for one object.
    pub(crate) fn from_error(error: &Error) -> Self {
        let (status, code) = code_of(error.kind());
        let mut reply = Self::new(status, code, error.message());
        if error.kind() == ErrorKind::Exhausted {
            let wait = error.retry_after().unwrap_or(RETRY_AFTER);
            let seconds = HeaderValue::from(wait.as_secs().max(1));
            reply.headers.push((header::RETRY_AFTER, seconds));
        }
        reply
    }

    /// Adds an element to the error document.
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    /// Renders the XML error document for the given resource and request id.
    pub(crate) fn to_xml(&self, resource: &str, request_id: &str) -> String {
        let mut document = XmlWriter::document("Error");
        document.text("Code", &self.code);
        document.text("Message", &self.message);
        for (name, value) in &self.fields {
            document.text(name, value);
        }
        document.text("Resource", resource);
        document.text("RequestId", request_id);
        document.finish("Error")
    }
}

/// Maps an error kind to an HTTP status and an S3 code. SDKs retry 500 and 503, so all transient
/// errors map to one of these two statuses.
fn code_of(kind: ErrorKind) -> (StatusCode, &'static str) {
    match kind {
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
            (StatusCode::NOT_FOUND, "NoSuchKey")
        }
        ErrorKind::AlreadyExists | ErrorKind::NotEmpty => {
            (StatusCode::CONFLICT, "OperationAborted")
        }
        ErrorKind::Invalid => (StatusCode::BAD_REQUEST, "InvalidArgument"),
        ErrorKind::Denied => (StatusCode::FORBIDDEN, "AccessDenied"),
        ErrorKind::Unsupported => (StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        ErrorKind::Stale | ErrorKind::Unavailable => {
            (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
        }
        ErrorKind::Exhausted => (StatusCode::SERVICE_UNAVAILABLE, "SlowDown"),
        ErrorKind::Corrupt | ErrorKind::Internal => {
            (StatusCode::INTERNAL_SERVER_ERROR, "InternalError")
        }
    }
}

pub(crate) const UNKNOWN_KEY: &str = "The access key you provided does not exist";

/// Returns the message for a code that s3s reports with a generic one, if there is a better one.
pub(crate) fn default_message(code: &str) -> Option<&'static str> {
    Some(match code {
        "AccessDenied" => "Access Denied",
        "InvalidAccessKeyId" => UNKNOWN_KEY,
        "InvalidBucketName" => {
            "The bucket name is not valid; use 1 to 63 characters from a-z, 0-9, '.', '-' and '_'"
        }
        "InvalidURI" => "The request path or query is not valid UTF-8",
        "KeyTooLongError" => "The key is longer than 1,024 bytes",
        "MethodNotAllowed" => "The method is not allowed on this resource",
        "SignatureDoesNotMatch" => {
            "The request signature does not match the calculated signature; check the secret \
             key, the signing method and any proxy between client and server"
        }
        _ => return None,
    })
}
