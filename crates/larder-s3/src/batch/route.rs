// SPDX-License-Identifier: Apache-2.0
//! Checks the requests of the batch API, and routes them once their signature is verified.

use std::sync::Arc;

use http::{HeaderMap, header};
use larder_client::rights::sigv4::SIGNATURE_PARAMETER;
use s3s::{Body, S3Request};

use super::{info, locate, prefetch, reply, request};
use crate::{
    client,
    error::ErrorReply,
    operation::Operation,
    state::{Reply, S3Call, S3State, is_form},
};

/// Rejects an unknown call, and a signature that does not cover the body: the body names the
/// files, so whoever saw such a signature could read any file with it.
pub(crate) fn check_head(call: &S3Call, headers: &HeaderMap) -> Result<(), ErrorReply> {
    if !call.operation.is_some_and(Operation::is_batch) {
        return Err(ErrorReply::not_implemented(
            "This node has no such call; it accepts POST on /_larder/v1/read, \
             /_larder/v1/prefetch, /_larder/v1/locate and /_larder/v1/info",
        ));
    }
    let mut hashes = headers.get_all("x-amz-content-sha256").iter().map(|it| it.as_bytes());
    let is_hash = |hash: &[u8]| hash.len() == 64 && hash.iter().all(u8::is_ascii_hexdigit);
    let has_hash = hashes.next().is_some_and(is_hash) && hashes.next().is_none();
    let is_signed = headers.contains_key(header::AUTHORIZATION);
    if call.query.has(SIGNATURE_PARAMETER) || is_form(headers) || (is_signed && !has_hash) {
        return Err(request::invalid(
            "The signature must cover the body; sign in the Authorization header, and set \
             x-amz-content-sha256 to the body's SHA-256 in hex",
        ));
    }
    Ok(())
}

/// Handles a request of the batch API.
pub(crate) async fn handle(
    state: &Arc<S3State>,
    call: &S3Call,
    request: S3Request<Body>,
) -> Result<Reply, ErrorReply> {
    let caller = client::authenticated_caller(state, call, &request)?;
    let S3Request { headers, input, .. } = request;
    // A read counts each of its entries against the key's rate limit instead.
    if call.operation != Some(Operation::BatchRead) {
        state.filesystem.authorizer().throttle(&caller).await?;
    }
    let (body, permit) = request::receive(state, &headers, input).await?;
    match call.operation {
        Some(Operation::BatchRead) => {
            Ok(reply::stream(state, caller, &headers, request::parse(&body)?, permit))
        }
        Some(Operation::BatchPrefetch) => {
            Ok(prefetch::announce(state, &caller, request::parse(&body)?).await)
        }
        Some(Operation::BatchLocate) => locate::owners(state, &caller, request::parse(&body)?),
        _ => info::describe(state, &caller, &headers, &body),
    }
}
