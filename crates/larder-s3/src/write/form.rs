// SPDX-License-Identifier: Apache-2.0
//! Browser form uploads (PostObject) with a signed policy. s3s parses the form and checks the
//! policy; the upload then proceeds as a normal PutObject.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use http_body_util::BodyExt;
use larder_xml::Element;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{
    Body, S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result,
    dto::{ETag, PostObjectInput, PostObjectOutput, Tagging},
    post_policy::{PostPolicy, PostPolicyCondition as Condition},
    stream::{ByteStream, DynByteStream},
};

use super::{form_fields::RawFields, forward};
use crate::{
    address::Address,
    allow_list::{self, FieldAction},
    error::ErrorReply,
    operation::Operation,
    query::Query,
    state::{Reply, S3Call, S3State},
};

/// Maximum size of an error document from the store.
const DOCUMENT_MAX: usize = 64 << 10;
/// The characters of a key that are escaped in `Location`. As at Amazon, they include the slash.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Handles PostObject, the only operation whose body s3s parses.
pub(crate) struct FormUploads(pub(crate) Arc<S3State>);

#[async_trait::async_trait]
impl S3 for FormUploads {
    async fn post_object(
        &self,
        request: S3Request<PostObjectInput>,
    ) -> S3Result<S3Response<PostObjectOutput>> {
        if let Err(failure) = super::check_browser_write(&request) {
            return Err(error(failure.status, &failure.code, &failure.message));
        }
        if has_unsupported_field(&request.input) {
            let message =
                "Form uploads do not support preconditions, object locks, appends or Expires";
            return Err(error(StatusCode::NOT_IMPLEMENTED, "NotImplemented", message));
        }
        let bucket = request.input.bucket.clone();
        let address = Address::Object { bucket, key: request.input.key.clone() };
        if address.key().is_empty() {
            let message = "The form has no key field";
            return Err(error(StatusCode::BAD_REQUEST, "InvalidArgument", message));
        }
        let operation = Operation::PutObject;
        let first = request.extensions.get::<Arc<S3Call>>();
        let (client, form_token) =
            first.map(|it| (it.client.clone(), it.form_token.clone())).unwrap_or_default();
        let call = S3Call {
            address,
            query: Query::default(),
            operation: Some(operation),
            client,
            form_token,
            target: Default::default(),
        };
        let raw = request.extensions.get::<RawFields>().and_then(|fields| fields.0.get());
        let Some(raw) = raw.filter(|it| !it.is_empty()) else {
            let message = "The form must be well-formed multipart/form-data, with its fields \
                         before the file";
            return Err(error(StatusCode::BAD_REQUEST, "MalformedPOSTRequest", message));
        };
        let headers = headers_of(&request.input, raw)
            .map_err(|failure| error(failure.status, &failure.code, &failure.message))?;
        let location = location_of(&self.0, &request);
        let mut put = request.map_input(|input| {
            input.body.map_or_else(Body::empty, |body| Body::from(DynByteStream::from(body)))
        });
        (put.method, put.headers) = (Method::PUT, headers);
        match Box::pin(super::handle(&self.0, &Arc::new(call), operation, put)).await {
            Ok(reply) if reply.status().is_success() => {
                let etag = reply.headers().get(header::ETAG).and_then(|etag| etag.to_str().ok());
                let e_tag = etag.map(|etag| ETag::Strong(etag.trim_matches('"').to_owned()));
                let output = PostObjectOutput { e_tag, ..PostObjectOutput::default() };
                // s3s uses the output only for a redirect or a document, and sets no headers.
                let mut headers = reply.headers().clone();
                headers.remove(header::CONTENT_LENGTH);
                headers.remove(header::CONTENT_TYPE);
                headers.extend(location.map(|it| (header::LOCATION, it)));
                Ok(S3Response::with_headers(output, headers))
            }
            Ok(reply) => Err(error_of(reply).await),
            Err(failure) => Err(error(failure.status, &failure.code, &failure.message)),
        }
    }
}

/// Returns the URL of the new object, unless the form asks for a redirect to another.
fn location_of(state: &S3State, request: &S3Request<PostObjectInput>) -> Option<HeaderValue> {
    if request.input.success_action_redirect.is_some() {
        return None;
    }
    // A form is posted to its bucket, which either the host or the path names.
    let base = forward::base_url(state, &request.headers);
    let bucket = request.uri.path().trim_end_matches('/');
    let key = utf8_percent_encode(&request.input.key, ESCAPED);
    HeaderValue::try_from(format!("{base}{bucket}/{key}")).ok()
}

/// Returns whether the form has an unsupported field that cannot safely be ignored.
fn has_unsupported_field(input: &PostObjectInput) -> bool {
    input.if_match.is_some()
        || input.if_none_match.is_some()
        || input.expires.is_some()
        || input.write_offset_bytes.is_some()
        || input.object_lock_mode.is_some()
        || input.object_lock_legal_hold_status.is_some()
        || input.object_lock_retain_until_date.is_some()
}

/// Converts the form fields into PutObject headers. `raw` supplies the fields that s3s does not
/// parse.
fn headers_of(input: &PostObjectInput, raw: &[(String, String)]) -> Result<HeaderMap, ErrorReply> {
    let mut headers = HeaderMap::new();
    let mut add = |name: &str, value: &str| {
        let invalid =
            || ErrorReply::argument(name, value, format!("{name} is not valid as an HTTP header"));
        let header = HeaderName::try_from(name).map_err(|_| invalid())?;
        headers.append(header, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?);
        Ok::<(), ErrorReply>(())
    };
    // If the form has several `policy` fields, use the last one, which is the one that s3s
    // verified.
    let policy = raw
        .iter()
        .rfind(|(name, _)| name == "policy")
        .map(|(_, text)| PostPolicy::from_base64(text));
    let policy = policy.transpose().map_err(|_| ErrorReply::denied("The policy is malformed"))?;
    let known = known_fields(input);
    for (name, value) in &known {
        let Some(value) = value else { continue };
        // Check the encryption fields against the policy here, as S3 does; s3s exempts them.
        if name.as_str().starts_with("x-amz-server-side-encryption") {
            check_is_covered(policy.as_ref(), name.as_str(), value)?;
        }
        add(name.as_str(), value)?;
    }
    for (name, value) in input.metadata.iter().flatten() {
        add(&format!("x-amz-meta-{name}"), value)?;
    }
    for (name, value) in raw {
        let is_read =
            name.starts_with("x-amz-meta-") || known.iter().any(|(field, _)| *field == **name);
        let (header, sent) = match name.as_str() {
            "acl" => ("x-amz-acl", value.clone()),
            "tagging" => ("x-amz-tagging", tags_of(value)?),
            // Skip these fields: they only name the algorithm, and the checksum has its own field.
            "x-amz-checksum-algorithm" | "x-amz-sdk-checksum-algorithm" => continue,
            _ if is_read || !name.starts_with("x-") => continue,
            _ if allow_list::header_action(Operation::PutObject, name) == FieldAction::Drop => {
                continue;
            }
            _ => (name.as_str(), value.clone()),
        };
        check_is_covered(policy.as_ref(), name, value)?;
        add(header, &sent)?;
    }
    Ok(headers)
}

/// Checks that the policy, if the form has one, names a field and allows its value.
fn check_is_covered(policy: Option<&PostPolicy>, name: &str, sent: &str) -> Result<(), ErrorReply> {
    let Some(policy) = policy else { return Ok(()) };
    let matches = policy.conditions.iter().filter_map(|condition| match condition {
        Condition::Eq { field, value } if field == name => Some(sent == value),
        Condition::StartsWith { field, prefix } if field == name => Some(sent.starts_with(prefix)),
        _ => None,
    });
    if matches.reduce(|one, other| one && other) == Some(true) {
        return Ok(());
    }
    Err(ErrorReply::denied(format!(
        "Invalid according to Policy: no condition allows the field {name}; add a condition or \
         remove the field"
    )))
}

/// Converts the XML in the `tagging` field into an `x-amz-tagging` value.
fn tags_of(document: &str) -> Result<String, ErrorReply> {
    let tagging: Tagging = forward::parse(document.as_bytes())?;
    let encode = |text: Option<String>| {
        utf8_percent_encode(&text.unwrap_or_default(), NON_ALPHANUMERIC).to_string()
    };
    let pairs =
        tagging.tag_set.into_iter().map(|it| format!("{}={}", encode(it.key), encode(it.value)));
    Ok(pairs.collect::<Vec<_>>().join("&"))
}

/// Returns the fields that s3s has parsed, except for user metadata.
fn known_fields(input: &PostObjectInput) -> Vec<(HeaderName, Option<String>)> {
    let length = input.body.as_ref().and_then(|body| body.remaining_length().exact());
    let length = length.map(|length| length.to_string());
    let text = |name, value: &Option<String>| (HeaderName::from_static(name), value.clone());
    let class = input.storage_class.as_ref().map(|class| class.as_str().to_owned());
    let acl = input.acl.as_ref().map(|acl| acl.as_str().to_owned());
    let encryption = input.server_side_encryption.as_ref().map(|kind| kind.as_str().to_owned());
    vec![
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
    ]
}

/// Converts the store's error reply, keeping its code and message.
async fn error_of(reply: Reply) -> S3Error {
    let status = reply.status();
    let document = http_body_util::Limited::new(reply.into_body(), DOCUMENT_MAX).collect().await;
    let document = document.map(|document| document.to_bytes()).unwrap_or_default();
    let document = Element::parse_partial(&document);
    let text = |name| document.find_text(name).unwrap_or_default();
    error(status, &text("Code"), &text("Message"))
}

fn error(status: StatusCode, code: &str, message: &str) -> S3Error {
    let code = S3ErrorCode::from_bytes(code.as_bytes()).unwrap_or(S3ErrorCode::InternalError);
    let mut error = S3Error::with_message(code, message.to_owned());
    error.set_status_code(status);
    error
}
