// SPDX-License-Identifier: Apache-2.0
//! The dashboard: a single self-contained HTML document that loads no external resources and runs
//! only its own script.

use axum::response::{Html, IntoResponse, Response};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY};
use ring::digest::{SHA256, digest};

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = concat!(
    include_str!("ask.js"),
    include_str!("parts.js"),
    include_str!("view.js"),
    include_str!("axes.js"),
    include_str!("graph.js"),
    include_str!("cursor.js"),
    include_str!("performance.js"),
    include_str!("sections.js"),
    include_str!("files.js"),
    include_str!("main.js")
);

pub(crate) fn response() -> Response {
    let [style, script] = [STYLE, SCRIPT].map(|it| STANDARD.encode(digest(&SHA256, it.as_bytes())));
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; \
         connect-src 'self'; img-src data:; form-action 'none'; frame-ancestors 'none'"
    );
    let page = format!(include_str!("index.html"), style = STYLE, script = SCRIPT);
    ([(CONTENT_SECURITY_POLICY, policy.as_str()), (CACHE_CONTROL, "no-cache")], Html(page))
        .into_response()
}
