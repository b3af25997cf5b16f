// SPDX-License-Identifier: Apache-2.0
//! Converts errors into HTTP responses: a status code and a small JSON object.

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, StatusCode, header::RETRY_AFTER};
use larder_control::Problem;
use larder_core::{Error, ErrorKind};

/// What most handlers return.
pub(crate) type JsonReply<T> = Result<Json<T>, ApiError>;

/// An error that a handler returns as its HTTP response.
#[derive(Debug)]
pub(crate) struct ApiError {
    /// What the client receives.
    problem: Problem,
    /// What the access log records.
    logged: LoggedError,
}

/// Response extension that carries the error details for the access log.
#[derive(Debug, Clone)]
pub(crate) struct LoggedError(pub(crate) ErrorKind, pub(crate) String);

impl ApiError {
    /// Creates the error for an unparsable body. The parser's message may quote a secret, so it is
    /// not logged.
    pub(crate) fn malformed(message: String) -> Self {
        let logged = LoggedError(ErrorKind::Invalid, "the request body is malformed".to_owned());
        Self { problem: Error::invalid(message).into(), logged }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let logged = LoggedError(error.kind(), error.to_string());
        Self { problem: Problem::from(error), logged }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let retry_after = self.problem.retry_after_s;
        let mut response = (status_code(self.problem.kind), Json(self.problem)).into_response();
        response.extensions_mut().insert(self.logged);
        if let Some(seconds) = retry_after {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

/// Maps an error kind to its HTTP status code. This is the only such mapping.
fn status_code(kind: ErrorKind) -> StatusCode {
    match kind {
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::AlreadyExists
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::NotEmpty => StatusCode::CONFLICT,
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        ErrorKind::Stale => StatusCode::PRECONDITION_FAILED,
        ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::Exhausted => StatusCode::TOO_MANY_REQUESTS,
        ErrorKind::Corrupt => StatusCode::BAD_GATEWAY,
        ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
