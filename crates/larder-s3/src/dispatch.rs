// SPDX-License-Identifier: Apache-2.0
//! Entry point for requests that hyper has parsed. Runs the checks that must precede s3s, bypasses
//! s3s where possible, and gives every reply a request id, a complete error document and metrics.
//!
//! Request bodies are read only for operations that are forwarded to the store, and for batches.

use std::{convert::Infallible, net::IpAddr, pin::pin, sync::Arc};

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, request::Parts,
};
use http_body::Body as _;
use hyper::body::Incoming;
use larder_client::{
    Caller,
    timed_body::{TimedUpload, time_reply, trace_parent},
};
use larder_core::TaskKind;
use larder_xml::Element;
use s3s::{Body, S3ErrorCode, service::S3Service};

use crate::{
    address::BATCH_BUCKET,
    audit::S3Audit,
    batch,
    client::{ClientInfo, RequestHead},
    error::{self, ErrorReply},
    headers::Signed,
    operation::Operation,
    query::Query,
    signature::{EXPIRES_MAX, FastVerifier, RequestParts},
    state::{Reply, S3Call, S3State},
    timing, write,
    write::FromStore,
};

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

/// Dispatches the requests of one connection.
#[derive(Debug, Clone)]
pub(crate) struct Dispatcher {
    pub(crate) state: Arc<S3State>,
    pub(crate) verifier: Arc<FastVerifier>,
    pub(crate) service: S3Service,
    /// The s3s service for browser form uploads (PostObject).
    pub(crate) forms: S3Service,
    /// The s3s service for the batch API.
    pub(crate) batches: S3Service,
    /// The client's IP address.
    pub(crate) address: Option<IpAddr>,
}

impl Dispatcher {
    /// Handles one request. With the access log on, a write runs in its own task: the store may
    /// complete it after the client has disconnected, and the log needs the outcome.
    pub(crate) async fn handle(self, request: Request<Incoming>) -> Result<Reply, Infallible> {
        if request.method().is_safe() || self.state.filesystem.authorizer().access_log().is_none() {
            return self.reply_to(request).await;
        }
        match TaskKind::Request.spawn(self.reply_to(request)).await {
            Ok(reply) => reply,
            Err(error) => {
                let failure = ErrorReply::from(larder_core::Error::from_join(error));
                Ok(to_reply(&failure, &Method::POST, "", &HeaderValue::from_static("")))
            }
        }
    }

    /// Builds the reply to a request, and times the request until that reply is sent.
    async fn reply_to(self, request: Request<Incoming>) -> Result<Reply, Infallible> {
        let (parts, body) = request.into_parts();
        let call = S3Call::parse(&parts.method, &parts.uri, &parts.headers, &self.state.domains);
        let operation = call.as_ref().and_then(|call| call.operation);
        let parent = || trace_parent(&parts.headers);
        let mut timer = timing::start(&self.state, operation, self.address, parent);
        timer.enter(|| call.iter().for_each(|call| timing::note_address(&call.address)));
        let method = parts.method.clone();
        let body = TimedUpload::new(body, &mut timer);
        let reply = timer.run(pin!(self.build_reply(parts, body, call))).await;
        Ok(time_reply(timer, &method, reply, Body::http_body_unsync))
    }

    /// Builds the reply to a request. An unexpected request body is dropped unread.
    async fn build_reply(
        &self,
        mut parts: Parts,
        body: TimedUpload<Incoming>,
        mut call: Option<S3Call>,
    ) -> Reply {
        let is_empty = body.is_end_stream();
        let end = body.end();
        // Close the connection after an empty request with `Expect`. hyper sends no `100 Continue`
        // for an empty body, so Botocore may misread the next reply on the connection and hang for
        // a minute.
        let expects = is_empty && parts.headers.contains_key(header::EXPECT);
        let id = self.state.request_id();
        let client = self.client(call.as_ref(), &parts, &id);
        if let Some(call) = &mut call {
            call.client = client.clone();
        }
        let call = call.map(Arc::new);
        let operation = call.as_ref().and_then(|call| call.operation);
        let audit = client.entry.map(|entry| S3Audit::new(entry, operation, &parts.headers));
        let method = parts.method.clone();
        let uri = parts.uri.clone();
        let allowed = self.check_head(call.as_deref(), &parts);
        let source = crate::source::source_bucket(&parts.headers).unwrap_or_default();
        let origin = parts.headers.get(header::ORIGIN).cloned();
        let result = match (allowed, self.verified_read(call.as_deref(), &parts, is_empty)) {
            (Err(error), _) => Err(Arc::new(error)),
            (Ok(()), _) if method == Method::OPTIONS => {
                self.state.cors.preflight(&parts.headers).map_err(Arc::new)
            }
            (Ok(()), Some(((operation, call), caller))) => self
                .state
                .handle_read(operation, call, &parts.headers, Signed::Yes, caller)
                .await
                .map_err(Arc::new),
            (Ok(()), None) => {
                parts.extensions.extend(call.clone().map(with_call).unwrap_or_default());
                self.dispatch_to_s3s(operation, parts, body, audit.as_ref()).await
            }
        };
        let buckets = [call.as_ref().map_or("", |call| call.address.bucket()), &source];
        let failure = match &result {
            Ok(reply) if reply.status().as_u16() < 400 => None,
            Ok(reply) => Some(reply.status().as_str().to_owned()),
            Err(error) => Some(error.code.to_string()),
        };
        self.state.count(operation, failure.as_deref());
        let mut reply = match result {
            Ok(reply) => reply,
            Err(error) if operation == Some(Operation::Sts) => crate::sts::error_reply(&error),
            Err(error) => {
                to_reply(&self.state.redacted(&error, &buckets), &method, uri.path(), &id)
            }
        };
        reply.headers_mut().insert(REQUEST_ID, id);
        self.state.cors.add_headers(origin.as_ref(), reply.headers_mut());
        end.close_if_unread(reply.headers_mut());
        if expects {
            reply.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let Some(audit) = audit else { return reply };
        audit.watch_reply(reply, failure)
    }

    /// Runs the checks on the request head that must pass before s3s sees the request.
    fn check_head(&self, call: Option<&S3Call>, parts: &Parts) -> Result<(), ErrorReply> {
        if let Some(call) = call {
            check_auth_fields(&parts.headers, &call.query)?;
        }
        check_no_loop(self.state.via.as_deref(), &parts.headers)?;
        if let Some(call) = call.filter(|call| call.address.bucket() == BATCH_BUCKET)
            && parts.method != Method::OPTIONS
        {
            batch::check_head(call, &parts.headers)?;
        }
        // s3s buffers a form before any handler can reject it, so check the mount first.
        // Where mounts are nested, that depends on the form's key.
        if let Some(form) = call.filter(|call| call.operation == Some(Operation::PostObject))
            && self.state.filesystem.nested_mount_points().is_none()
        {
            write::target_mount(&self.state, form, Operation::PostObject)?;
        }
        check_is_utf8(parts.uri.query())
    }

    async fn dispatch_to_s3s(
        &self,
        operation: Option<Operation>,
        mut parts: Parts,
        body: TimedUpload<Incoming>,
        audit: Option<&S3Audit>,
    ) -> Result<Reply, Arc<ErrorReply>> {
        let (service, body) = match operation {
            Some(Operation::PostObject) => {
                (&self.forms, write::canonicalize_form(&mut parts, body))
            }
            Some(operation) if operation.is_forwarded() => (&self.service, Body::http_body(body)),
            Some(operation) if operation.is_batch() => (&self.batches, Body::http_body(body)),
            _ => (&self.service, Body::empty()),
        };
        let body = match audit {
            Some(audit) => audit.watch_request(body),
            None => body,
        };
        call_s3s(service, Request::from_parts(parts, body)).await
    }

    /// Identifies the client and starts the request's access log entry.
    fn client(&self, call: Option<&S3Call>, parts: &Parts, id: &HeaderValue) -> ClientInfo {
        let user_agent = parts.headers.get(header::USER_AGENT);
        ClientInfo::begin(&self.state, self.address, || RequestHead {
            id,
            method: parts.method.as_str(),
            target: parts.uri.path_and_query().map_or("", |target| target.as_str()),
            user_agent: user_agent.and_then(|agent| agent.to_str().ok()),
            operation: call.and_then(|call| call.operation),
            address: call.map(|call| &call.address).filter(|it| it.bucket() != BATCH_BUCKET),
        })
    }

    /// Returns the parsed request and its caller if this is a read whose signature the fast
    /// verifier accepts. Nearly all reads qualify, and they bypass s3s.
    fn verified_read<'a>(
        &self,
        call: Option<&'a S3Call>,
        parts: &Parts,
        empty: bool,
    ) -> Option<((Operation, &'a S3Call), Caller)> {
        let operation = call?.operation.filter(|operation| !operation.is_forwarded())?;
        let Parts { method, uri, headers, .. } = parts;
        let method = method.as_str();
        let path = uri.path();
        let query = uri.query().unwrap_or("");
        let request = RequestParts { method, path, query, fields: headers, empty };
        let signer = self.verifier.signer(&request, self.state.filesystem.clock().now())?;
        call.map(|call| ((operation, call), call.client.caller(signer)))
    }
}

/// Calls s3s, which either replies itself or routes the request back to this front end.
async fn call_s3s(service: &S3Service, request: Request<Body>) -> Result<Reply, Arc<ErrorReply>> {
    let mut reply = match service.call(request).await {
        Ok(reply) => reply,
        Err(error) => {
            tracing::error!(?error, "s3s failed to handle a request");
            let message = "The request could not be processed";
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            return Err(Arc::new(ErrorReply::new(status, "InternalError", message)));
        }
    };
    if let Some(failure) = reply.extensions_mut().remove::<Arc<ErrorReply>>() {
        return Err(failure);
    }
    if reply.extensions().get::<FromStore>().is_some() {
        return Ok(reply);
    }
    if reply.status().is_client_error() || reply.status().is_server_error() {
        return Err(Arc::new(error_from_s3s(&mut reply)));
    }
    Ok(reply)
}

fn with_call(call: Arc<S3Call>) -> http::Extensions {
    let mut extensions = http::Extensions::new();
    extensions.insert(call);
    extensions
}

/// Rejects a request sent by this node's own cluster. Such a request means that the cluster is
/// configured as its own store.
fn check_no_loop(own: Option<&str>, headers: &HeaderMap) -> Result<(), ErrorReply> {
    let via = headers.get("larder-via").map(HeaderValue::as_bytes);
    if via.is_none() || via != own.map(str::as_bytes) {
        return Ok(());
    }
    Err(ErrorReply::bad_request(
        "InvalidRequest",
        "Request loop: this endpoint is a node of the requesting cluster; unset AWS_ENDPOINT_URL \
         in Larder's environment, or set the mount's endpoint to that of its store.",
    ))
}

/// Rejects a query that is not UTF-8, because lossy decoding could turn one key or prefix into
/// another.
fn check_is_utf8(query: Option<&str>) -> Result<(), ErrorReply> {
    if percent_encoding::percent_decode_str(query.unwrap_or_default()).decode_utf8().is_ok() {
        return Ok(());
    }
    Err(ErrorReply::bad_request("InvalidURI", "The query string is not valid UTF-8"))
}

fn check_auth_fields(headers: &HeaderMap, query: &Query) -> Result<(), ErrorReply> {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let authorization = text(header::AUTHORIZATION).unwrap_or("");
    let by_query = query.has("Signature") || query.has("AWSAccessKeyId");
    if by_query || authorization.starts_with("AWS ") {
        return Err(ErrorReply::bad_request(
            "InvalidRequest",
            "The authorization mechanism you have provided is not supported. \
             Please use AWS4-HMAC-SHA256 (boto3: Config(signature_version='s3v4'); \
             the AWS CLI: aws configure set s3.signature_version s3v4).",
        ));
    }
    if let Some(expires) = query.get("X-Amz-Expires")
        && !expires.parse().is_ok_and(|seconds: u64| (1..=EXPIRES_MAX).contains(&seconds))
    {
        let message = format!("X-Amz-Expires must be between 1 and {EXPIRES_MAX} seconds");
        let code = "AuthorizationQueryParametersError";
        return Err(ErrorReply::new(StatusCode::FORBIDDEN, code, message));
    }
    crate::unsigned::check(headers, query)
}

/// Converts an error reply from s3s, with a message of our own in place of a generic one.
fn error_from_s3s(reply: &mut Reply) -> ErrorReply {
    let bytes = std::mem::take(reply.body_mut()).take_bytes().unwrap_or_default();
    let document = Element::parse_partial(&bytes);
    let code = document.find_text("Code").unwrap_or_else(|| "InternalError".into());
    let generic = S3ErrorCode::from_bytes(code.as_bytes()).and_then(|it| it.default_message());
    let message = document.find_text("Message").filter(|it| Some(it.as_str()) != generic);
    let message = message.unwrap_or_else(|| {
        error::default_message(&code).or(generic).unwrap_or("The request was rejected").into()
    });
    ErrorReply::new(reply.status(), code, message)
}

/// Builds the HTTP reply for an error. A reply to HEAD has no body.
pub(crate) fn to_reply(error: &ErrorReply, method: &Method, path: &str, id: &HeaderValue) -> Reply {
    let mut reply = Reply::new(Body::empty());
    *reply.status_mut() = error.status;
    reply.headers_mut().extend(error.headers.iter().cloned());
    if *method != Method::HEAD {
        let id = id.to_str().unwrap_or("");
        *reply.body_mut() = Body::from(error.to_xml(path, id));
    }
    let kind = HeaderValue::from_static("application/xml");
    reply.headers_mut().insert(header::CONTENT_TYPE, kind);
    reply
}
