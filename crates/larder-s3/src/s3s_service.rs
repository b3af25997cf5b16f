// SPDX-License-Identifier: Apache-2.0
//! Configures the s3s service. s3s verifies signatures and identifies operations; supported
//! operations are routed back to this crate, and the rest are rejected.
//!
//! Object replies do not use s3s's types, because those re-parse values that must stay verbatim
//! (`Expires`, ETags) and reject input that S3 ignores (a malformed `Range`).

use std::sync::Arc;

use async_trait::async_trait;
use http::{Extensions, HeaderMap, Method, Uri};
use s3s::{
    Body, S3Error, S3ErrorCode, S3Request, S3Response, S3Result,
    access::{S3Access, S3AccessContext},
    config::{S3Config, StaticConfigProvider},
    route::S3Route,
    service::{S3Service, S3ServiceBuilder},
    validation::NameValidation,
};

use crate::{
    batch, client,
    error::ErrorReply,
    headers::Signed,
    keys::AccessKeys,
    operation::{self, Operation},
    state::{Reply, S3Call, S3State, is_form},
    sts, unsigned,
    write::{self, FormUploads},
};

/// Whether unsigned requests are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Anonymous {
    Allowed,
    Denied,
}

/// Builds the s3s service. `skew_max` is how long a signature stays valid, in seconds.
pub(crate) fn build(
    state: Arc<S3State>,
    keys: AccessKeys,
    anonymous: Anonymous,
    skew_max: u32,
    buckets: impl NameValidation,
) -> S3Service {
    let mut builder = S3ServiceBuilder::new(FormUploads(Arc::clone(&state)));
    builder.set_auth(keys);
    builder.set_access(AccessCheck(anonymous));
    builder.set_host(state.domains.clone());
    builder.set_validation(buckets);
    builder.set_route(OperationRouter { state, anonymous });
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(limits(skew_max)))));
    builder.build()
}

/// Maximum clock skew in seconds.
pub(crate) const SKEW_MAX: u32 = 15 * 60;
/// Maximum age of a form's signature in seconds. Within this limit, the form's policy sets the
/// expiry.
pub(crate) const FORM_AGE_MAX: u32 = 7 * 24 * 3600;
/// Maximum size of a file in a form upload; s3s buffers all of it in memory.
const FORM_FILE_MAX: u64 = 64 << 20;

/// Returns the limits for s3s, which buffers only forms; this crate reads all other bodies.
fn limits(skew_max: u32) -> S3Config {
    let mut limits = S3Config::default();
    limits.presigned_url_max_skew_time_secs = skew_max;
    limits.custom_route_max_body_size = None;
    limits.put_object_max_size = None;
    limits.unsigned_amz_header_allowlist = unsigned::EXEMPT.map(String::from).into();
    // For forms, which boto3 signs so by default. Other requests with SigV2 never reach s3s.
    limits.enable_sig_v2 = true;
    limits.xml_max_body_size = 0;
    limits.post_object_max_file_size = FORM_FILE_MAX;
    limits.form_max_field_size = 64 << 10;
    limits.form_max_fields_size = 256 << 10;
    limits.form_max_parts = 100;
    limits
}

/// Routes supported operations to this crate's handlers.
struct OperationRouter {
    state: Arc<S3State>,
    anonymous: Anonymous,
}

#[async_trait]
impl S3Route for OperationRouter {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, extensions: &mut Extensions) -> bool {
        let call = extensions.get::<Arc<S3Call>>();
        let operation = call.and_then(|call| call.operation);
        operation.is_some_and(|operation| operation != Operation::PostObject)
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        if request.method == Method::POST && is_form(&request.headers) {
            let message = "A form's signature is valid only for PostObject";
            return Err(S3Error::with_message(S3ErrorCode::AccessDenied, message));
        }
        // Let unsigned STS requests through: AssumeRoleWithWebIdentity authenticates with a token
        // instead of a signature.
        let call = request.extensions.get::<Arc<S3Call>>();
        let is_sts = call.is_some_and(|call| call.operation == Some(Operation::Sts));
        self.anonymous.check(is_sts || request.credentials.is_some())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let call = request.extensions.get::<Arc<S3Call>>();
        let Some((call, operation)) = call.and_then(|call| Some((call, call.operation?))) else {
            return Err(S3Error::new(S3ErrorCode::NotImplemented));
        };
        if operation == Operation::Sts {
            let call = Arc::clone(call);
            return Ok(respond(sts::handle(&self.state, &call, request).await));
        }
        if operation.is_batch() {
            let call = Arc::clone(call);
            return Ok(respond(batch::handle(&self.state, &call, request).await));
        }
        if operation.is_forwarded() {
            let call = Arc::clone(call);
            return Ok(respond(
                Box::pin(write::handle(&self.state, &call, operation, request)).await,
            ));
        }
        let signed = if request.credentials.is_some() { Signed::Yes } else { Signed::No };
        let caller = match client::authenticated_caller(&self.state, call, &request) {
            Ok(caller) => caller,
            Err(error) => return Ok(respond(Err(error))),
        };
        Ok(respond(self.state.handle_read(operation, call, &request.headers, signed, caller).await))
    }
}

fn respond(result: Result<Reply, ErrorReply>) -> S3Response<Body> {
    let mut response = S3Response::new(Body::empty());
    match result {
        Ok(reply) => {
            let (parts, body) = reply.into_parts();
            response.status = Some(parts.status);
            response.headers = parts.headers;
            response.extensions = parts.extensions;
            response.output = body;
        }
        Err(error) => {
            response.status = Some(error.status);
            response.extensions.insert(Arc::new(error));
        }
    }
    response
}

/// Rejects unsupported operations after signature verification, before s3s reads the body.
struct AccessCheck(Anonymous);

#[async_trait]
impl S3Access for AccessCheck {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        self.0.check(context.credentials().is_some())?;
        let operation = context.s3_op().name();
        if operation == Operation::PostObject.name() {
            return Ok(());
        }
        // s3s misidentifies operations that it does not know, such as RenameObject as PutObject.
        let is_plain = operation::ALL.iter().any(|it| it.name() == operation);
        let form = if is_plain { "this form of " } else { "" };
        let message = format!("Larder does not implement {form}{operation}");
        Err(S3Error::with_message(S3ErrorCode::NotImplemented, message))
    }
}

impl Anonymous {
    fn check(self, signed: bool) -> S3Result<()> {
        if signed || self == Self::Allowed {
            return Ok(());
        }
        let message = "Access Denied: the request is not signed and anonymous access is off";
        Err(S3Error::with_message(S3ErrorCode::AccessDenied, message))
    }
}
