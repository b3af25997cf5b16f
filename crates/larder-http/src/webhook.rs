// SPDX-License-Identifier: Apache-2.0
//! The webhook to which stores post change notifications.

use axum::{
    Router,
    extract::{Query, Request, State},
    routing::post,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{header::AUTHORIZATION, request::Parts};
use larder_core::Error;
use serde::Deserialize;

use crate::{HttpContext, api::TIMEOUT, extract::read_body, problem::ApiError};

const BODY_MAX: usize = 16 << 20;

#[derive(Deserialize)]
struct TokenQuery {
    token: String,
}

pub(crate) fn router<S>(context: HttpContext) -> Router<S> {
    Router::new().route("/api/v1/notifications", post(receive)).with_state(context)
}

async fn receive(State(context): State<HttpContext>, request: Request) -> Result<(), ApiError> {
    let (head, body) = request.into_parts();
    let message = async {
        let body = read_body(body, BODY_MAX, TIMEOUT).await;
        body.ok_or_else(|| Error::invalid("request body exceeds 16 MiB or timed out"))
    };
    Ok(context.feeds.receive(&tokens(&head), message).await?)
}

/// Returns each place where a store may put the token. MinIO sends a bearer token. Ceph takes only
/// a URL, so there the token is a password or a query parameter.
fn tokens(head: &Parts) -> Vec<String> {
    let header = head.headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok());
    let in_header = header.and_then(|header| match header.split_once(' ') {
        Some((scheme, encoded)) if scheme.eq_ignore_ascii_case("basic") => {
            let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
            Some(pair.split_once(':')?.1.to_owned())
        }
        Some((_, token)) => Some(token.to_owned()),
        None => Some(header.to_owned()),
    });
    let in_query = Query::<TokenQuery>::try_from_uri(&head.uri).ok().map(|query| query.0.token);
    in_header.into_iter().chain(in_query).collect()
}
