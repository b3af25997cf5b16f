// SPDX-License-Identifier: Apache-2.0
//! Routes read operations to their handlers.

use http::{HeaderMap, HeaderName};
use larder_client::Caller;

use crate::{
    authorization, bucket,
    error::ErrorReply,
    headers::Signed,
    list,
    object::{get, head},
    operation::Operation,
    policy_context::condition_headers,
    state::{CheckedRequest, Reply, S3Call, S3State},
    write,
};

/// The header that marks a request for an object encrypted with a customer key (SSE-C).
const CUSTOMER_KEY: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-algorithm");

impl S3State {
    /// Authorizes and handles a read operation.
    pub(crate) async fn handle_read(
        &self,
        operation: Operation,
        call: &S3Call,
        headers: &HeaderMap,
        signed: Signed,
        caller: Caller,
    ) -> Result<Reply, ErrorReply> {
        let caller = Caller { headers: condition_headers(call, headers), ..caller };
        let caller = authorization::admit(self, caller, call, headers).await?;
        let checked = &CheckedRequest { call, headers, signed, caller };
        match operation {
            Operation::ListBuckets => Box::pin(bucket::list(self, checked)).await,
            Operation::HeadBucket => Box::pin(bucket::head(self, checked)).await,
            Operation::GetBucketLocation => Box::pin(bucket::location(self, checked)).await,
            Operation::ListObjects => list::list_v1(self, checked).await,
            Operation::ListObjectsV2 => list::list_v2(self, checked).await,
            Operation::HeadObject | Operation::GetObject if call.is_for_mount_point() => {
                crate::directories::mount_point(operation, false)
            }
            Operation::HeadObject | Operation::GetObject => {
                handle_object(self, operation, checked).await
            }
            _ => Err(ErrorReply::not_implemented(
                "This operation is supported only by the backing store",
            )),
        }
    }
}

/// Handles HeadObject or GetObject from the cache. SSE-C requests go to the store, because such
/// objects must never be cached. A failed request for a specific version also goes to the store, so
/// that the client gets the store's own error.
async fn handle_object(
    state: &S3State,
    operation: Operation,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    if checked.headers.contains_key(CUSTOMER_KEY) {
        return Box::pin(write::forward_read(state, operation, checked)).await;
    }
    let result = match operation {
        Operation::HeadObject => head(state, checked).await,
        _ => get(state, checked).await,
    };
    match result {
        Err(error)
            if checked.call.query.has("versionId")
                && matches!(error.status.as_u16(), 400 | 404) =>
        {
            Box::pin(write::forward_read(state, operation, checked)).await.or(Err(error))
        }
        result => result,
    }
}
