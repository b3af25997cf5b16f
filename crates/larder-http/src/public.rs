// SPDX-License-Identifier: Apache-2.0
//! The public TCP listener: the dashboard, `/healthz`, `/readyz`, `/metrics` and `/api/v1`.

use std::{io, net::SocketAddr, sync::Arc};

use axum::{
    Extension, Json, Router,
    extract::{MatchedPath, Request, State},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use http::{
    StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use larder_client::rights::Transport;
use larder_control::StatusDocument;
use larder_core::{Error, Result, metric::FrontEndLabels};
use larder_xml::XmlWriter;
use tokio::net::TcpListener;
use tokio_rustls::rustls::ServerConfig;

use crate::{
    HttpContext, api,
    audit::with_access_log,
    hub::{HubApi, HubRoute},
    page,
    problem::ApiError,
    scrape::{self, MetricsExporter},
    serve::serve,
    status::{not_ready_reason, redact_for_public, status_document},
    timing::with_timing,
    webhook,
};

/// The bound public listener.
#[derive(Debug)]
pub struct PublicFrontEnd {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<ServerConfig>>,
}

impl PublicFrontEnd {
    /// Takes a listening socket, which [`PublicFrontEnd::run`] serves. Needs a runtime.
    ///
    /// Fails if the socket is unusable.
    pub fn with_listener(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        Ok(Self { listener: TcpListener::from_std(listener)?, address, tls: None })
    }

    /// Enables TLS if `tls` is `Some`.
    #[must_use]
    pub fn with_tls(self, tls: Option<Arc<ServerConfig>>) -> Self {
        Self { tls, ..self }
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves requests until `shutdown` resolves.
    pub async fn run(self, context: HttpContext, shutdown: impl Future<Output = ()>) {
        let transport = Transport::for_listener(self.tls.is_some());
        let routes = with_access_log(router(context.clone()), &context.filesystem, "API");
        let routes = with_timing(routes, &context.filesystem).layer(Extension(transport));
        let tls = self.tls.map(Into::into);
        serve(self.listener, tls, routes, |it| it.peer_addr().ok().map(|it| it.ip()), shutdown)
            .await;
    }
}

struct PublicState {
    context: HttpContext,
    scrape: MetricsExporter,
    hub: HubApi,
}

type SharedState = State<Arc<PublicState>>;

const UNKNOWN_ROUTE: &str = "no such page; try /, /healthz, /readyz, /metrics or /api/v1/status";

fn router(context: HttpContext) -> Router {
    let scrape = MetricsExporter::new(context.filesystem.metrics(), context.version);
    let state = Arc::new(PublicState { context, scrape, hub: HubApi::default() });
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/api/v1/status", get(status))
        .merge(api::router(state.context.clone()))
        .merge(webhook::router(state.context.clone()))
        .fallback(handle_fallback)
        .layer(middleware::from_fn_with_state(Arc::clone(&state), count_request))
        .with_state(state)
}

/// Serves the dashboard and the Hugging Face routes. An S3 client that was pointed at this port by
/// mistake gets an S3 error, with a code that it does not retry.
async fn handle_fallback(State(state): SharedState, request: Request) -> Response {
    let signed =
        request.headers().get(AUTHORIZATION).is_some_and(|it| it.as_bytes().starts_with(b"AWS"));
    let presigned = request.uri().query().is_some_and(|query| query.contains("X-Amz-Signature="));
    let is_s3 = signed || presigned || request.headers().contains_key("x-amz-date");
    let (request, body) = request.into_parts();
    if !is_s3 && request.method.is_safe() && request.uri.path() == "/" {
        return page::response();
    }
    if !is_s3 && let Some(hub_request) = HubRoute::parse(&request) {
        return state.hub.handle(&state.context.filesystem, &request, body, hub_request).await;
    }
    if !is_s3 {
        return ApiError::from(Error::not_found(UNKNOWN_ROUTE)).into_response();
    }
    let s3_address = state.context.front_ends.iter().find(|face| face.face == "s3");
    let s3_address = s3_address.map_or("another port", |face| &face.address);
    let message = format!("This port serves Larder's health and metrics; S3 is at {s3_address}");
    let mut document = XmlWriter::document("Error");
    document.text("Code", "InvalidRequest");
    document.text("Message", &message);
    let text = document.finish("Error");
    (StatusCode::BAD_REQUEST, [(CONTENT_TYPE, "application/xml")], text).into_response()
}

async fn readyz(State(state): SharedState) -> Response {
    match not_ready_reason(&state.context) {
        None => "ready\n".into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n").into_response(),
    }
}

async fn metrics(State(state): SharedState) -> Result<Response, ApiError> {
    let filesystem = &state.context.filesystem;
    // Serve the counters even if the worker does not respond.
    state.scrape.refresh(filesystem.metrics(), status_document(&state.context).await.ok());
    let text = scrape::pseudonymize(&state.scrape.text()?, filesystem);
    Ok(([(CONTENT_TYPE, scrape::CONTENT_TYPE)], text).into_response())
}

async fn status(State(state): SharedState) -> Result<Json<StatusDocument>, ApiError> {
    let document = status_document(&state.context).await?;
    Ok(Json(redact_for_public(document)))
}

/// Counts each request, labelled by its matched route rather than its raw path.
async fn count_request(State(state): SharedState, request: Request, next: Next) -> Response {
    let matched = request.extensions().get::<MatchedPath>();
    let operation = match matched.map(MatchedPath::as_str) {
        Some("/healthz") => "healthz",
        Some("/readyz") => "readyz",
        Some("/metrics") => "metrics",
        Some("/api/v1/status") => "status",
        Some(_) => "api",
        None => "other",
    };
    let response = next.run(request).await;
    let code = response.status();
    let code = if code.is_success() { "ok".to_owned() } else { code.as_u16().to_string() };
    let labels = FrontEndLabels { face: "http", operation, code };
    state.context.filesystem.metrics().front_end_requests.get_or_create(&labels).inc();
    response
}
