// SPDX-License-Identifier: Apache-2.0
//! Uploads by the form of a page in a browser, whose policy this face's keys have signed. s3s reads
//! the form and judges the policy; then it is a PUT like any other.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use http_body_util::BodyExt;
use s3s::{
    Body, S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result,
    dto::{ETag, PostObjectInput, PostObjectOutput},
    stream::{ByteStream, DynByteStream},
};

use crate::{
    address::Address,
    face::{Call, Face, Reply},
    operation::Operation,
    query::Query,
    xml,
};

/// Bytes of a store's error document at most.
const DOCUMENT_MAX: usize = 64 << 10;

/// Answers the one operation that s3s has to take apart.
pub(crate) struct Forms(pub(crate) Arc<Face>);

#[async_trait::async_trait]
impl S3 for Forms {
    async fn post_object(
        &self,
        request: S3Request<PostObjectInput>,
    ) -> S3Result<S3Response<PostObjectOutput>> {
        if let Err(refusal) = super::check_is_no_page(&request) {
            return Err(error(refusal.status, &refusal.code, &refusal.message));
        }
        if has_unknown(&request.input) {
            let message = "Larder passes on no conditions, locks or end of an object by a form";
            return Err(error(StatusCode::NOT_IMPLEMENTED, "NotImplemented", message));
        }
        let bucket = request.input.bucket.clone();
        let address = Address::Object { bucket, key: request.input.key.clone() };
        if address.key().is_empty() {
            return Err(error(StatusCode::BAD_REQUEST, "InvalidArgument", "The form names no key"));
        }
        let operation = Operation::PutObject;
        let first = request.extensions.get::<Arc<Call>>();
        let (client, form_token) =
            first.map(|it| (it.client.clone(), it.form_token.clone())).unwrap_or_default();
        let call = Call {
            address,
            query: Query::default(),
            operation: Some(operation),
            client,
            form_token,
        };
        let headers = headers_of(&request.input);
        let mut put = request.map_input(|input| {
            input.body.map_or_else(Body::empty, |body| Body::from(DynByteStream::from(body)))
        });
        (put.method, put.headers) = (Method::PUT, headers);
        match super::answer(&self.0, &Arc::new(call), operation, put).await {
            Ok(reply) if reply.status().is_success() => {
                let etag = reply.headers().get(header::ETAG).and_then(|etag| etag.to_str().ok());
                let e_tag = etag.map(|etag| ETag::Strong(etag.trim_matches('"').to_owned()));
                Ok(S3Response::new(PostObjectOutput { e_tag, ..PostObjectOutput::default() }))
            }
            Ok(reply) => Err(error_of(reply).await),
            Err(refusal) => Err(error(refusal.status, &refusal.code, &refusal.message)),
        }
    }
}

/// Whether it has a field without which the object would not be what was meant.
fn has_unknown(input: &PostObjectInput) -> bool {
    input.if_match.is_some()
        || input.if_none_match.is_some()
        || input.expires.is_some()
        || input.object_lock_mode.is_some()
        || input.object_lock_legal_hold_status.is_some()
        || input.object_lock_retain_until_date.is_some()
}

/// The fields of the form as headers of a PUT.
fn headers_of(input: &PostObjectInput) -> HeaderMap {
    let length = input.body.as_ref().and_then(|body| body.remaining_length().exact());
    let length = length.map(|length| length.to_string());
    let text = |name, value: &Option<String>| (HeaderName::from_static(name), value.clone());
    let class = input.storage_class.as_ref().map(|class| class.as_str().to_owned());
    let acl = input.acl.as_ref().map(|acl| acl.as_str().to_owned());
    let encryption = input.server_side_encryption.as_ref().map(|kind| kind.as_str().to_owned());
    let named = [
        (header::CONTENT_LENGTH, length),
        text("cache-control", &input.cache_control),
        text("content-disposition", &input.content_disposition),
        text("content-encoding", &input.content_encoding),
        text("content-language", &input.content_language),
        text("content-type", &input.content_type),
        text("x-amz-tagging", &input.tagging),
        text("content-md5", &input.content_md5),
        text("x-amz-checksum-crc32", &input.checksum_crc32),
        text("x-amz-checksum-crc32c", &input.checksum_crc32c),
        text("x-amz-checksum-crc64nvme", &input.checksum_crc64nvme),
        text("x-amz-checksum-sha1", &input.checksum_sha1),
        text("x-amz-checksum-sha256", &input.checksum_sha256),
        text("x-amz-website-redirect-location", &input.website_redirect_location),
        text("x-amz-server-side-encryption-aws-kms-key-id", &input.ssekms_key_id),
        text("x-amz-server-side-encryption-context", &input.ssekms_encryption_context),
        text("x-amz-server-side-encryption-customer-algorithm", &input.sse_customer_algorithm),
        text("x-amz-server-side-encryption-customer-key", &input.sse_customer_key),
        text("x-amz-server-side-encryption-customer-key-md5", &input.sse_customer_key_md5),
        (HeaderName::from_static("x-amz-storage-class"), class),
        (HeaderName::from_static("x-amz-acl"), acl),
        (HeaderName::from_static("x-amz-server-side-encryption"), encryption),
    ];
    let own = input.metadata.iter().flatten().filter_map(|(name, value)| {
        Some((HeaderName::try_from(format!("x-amz-meta-{name}")).ok()?, Some(value.clone())))
    });
    let all = named.into_iter().chain(own);
    all.filter_map(|(name, value)| Some((name, HeaderValue::try_from(value?).ok()?))).collect()
}

/// What the store refused, in its own words.
async fn error_of(reply: Reply) -> S3Error {
    let status = reply.status();
    let document = http_body_util::Limited::new(reply.into_body(), DOCUMENT_MAX).collect().await;
    let document = document.map(|document| document.to_bytes()).unwrap_or_default();
    let document = String::from_utf8_lossy(&document);
    let text = |name| xml::element(&document, name).unwrap_or_default();
    error(status, &text("Code"), &text("Message"))
}

fn error(status: StatusCode, code: &str, message: &str) -> S3Error {
    let code = S3ErrorCode::from_bytes(code.as_bytes()).unwrap_or(S3ErrorCode::InternalError);
    let mut error = S3Error::with_message(code, message.to_owned());
    error.set_status_code(status);
    error
}
