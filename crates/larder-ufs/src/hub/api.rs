// SPDX-License-Identifier: Apache-2.0
//! Sends authenticated requests for one repository, and converts the hub's error responses.

use http::{HeaderMap, Method, StatusCode, request::Parts};
use larder_core::{Clock, Error, Result};
use parking_lot::Mutex;

use super::token::TokenSource;
use crate::{
    adapter::rest::{self, Reply, RestClient},
    http::{OutgoingBody, headers},
};

/// Tokens shorter than this are not redacted from messages. Such a token is only a placeholder for
/// a mirror, and could match ordinary text.
const SECRET_LENGTH_MIN: usize = 8;

/// A client for the hub API of one repository.
pub(super) struct HubClient {
    pub(super) rest: RestClient,
    pub(super) endpoint: String,
    /// `models/ORG/NAME`, `datasets/ORG/NAME` or `spaces/ORG/NAME`.
    pub(super) repository: String,
    source: TokenSource,
    /// A token from `hf auth login` that the hub has rejected. Larder omits it for as long as
    /// anonymous requests succeed.
    rejected: Mutex<Option<String>>,
}

/// Whether a request follows redirects.
#[derive(Clone, Copy)]
pub(super) enum Redirects {
    Follow,
    Return,
}

impl HubClient {
    pub(super) fn new(
        rest: RestClient,
        endpoint: String,
        repository: &str,
        source: TokenSource,
    ) -> Self {
        if let Some(days_left @ 0..) = source.days_left(rest.0.clock().now()) {
            tracing::warn!(
                repository,
                days_left,
                "the Hugging Face token from `hf auth login` will expire; run `hf auth whoami` \
                 daily to refresh it, or put a non-expiring token in credentials_file"
            );
        }
        Self {
            rest,
            endpoint,
            repository: repository.to_owned(),
            source,
            rejected: Mutex::default(),
        }
    }

    pub(super) fn clock(&self) -> &Clock {
        self.rest.0.clock()
    }

    /// Sends a GET for `path` under the repository's API path, and fails on an error response.
    pub(super) async fn get(&self, path: &str, what: &str) -> Result<Reply> {
        let reply = self.send(self.request(path)?, Redirects::Follow).await?;
        if rest::header_str(reply.headers(), "x-error-code") == Some("RepoNotFound") {
            return Err(Error::not_found(format!(
                "Hugging Face repository {} is not visible to {}; check the name, or provide a \
                 token with read access",
                self.repository,
                self.source.name()
            )));
        }
        self.rest.check_status(reply, what).await
    }

    pub(super) fn request(&self, path: &str) -> Result<Parts> {
        rest::request_head(
            Method::GET,
            &format!("{}/api/{}/{path}", self.endpoint, self.repository),
        )
    }

    /// Sends a request with the token. A denial or a rate limit is an error.
    pub(super) async fn send(&self, head: Parts, redirects: Redirects) -> Result<Reply> {
        let token = self.source.token()?;
        let is_rejected = token.is_some() && *self.rejected.lock() == token;
        let first = token.as_deref().filter(|_| !is_rejected);
        let mut reply = self.send_with(head.clone(), first, redirects).await?;
        // The hub rejects an expired token even for a public repository. A token from `hf auth
        // login` was not configured for this mount and must not break anonymous access, so on a 401
        // switch between using and omitting it, and retry once.
        if reply.status() == StatusCode::UNAUTHORIZED
            && token.is_some()
            && matches!(self.source, TokenSource::Login(_))
        {
            let second = token.as_deref().filter(|_| is_rejected);
            reply = self.send_with(head, second, redirects).await?;
            self.note_rejection(token.clone().filter(|_| !is_rejected), reply.status());
        }
        match reply.status() {
            StatusCode::UNAUTHORIZED if token.is_some() => Err(self.token_rejected()),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(self.denied(reply.headers())),
            StatusCode::TOO_MANY_REQUESTS => self
                .rest
                .check_status(reply, &self.repository)
                .await
                .map_err(|it| rate_limited(&it)),
            _ => Ok(reply),
        }
    }

    async fn send_with(
        &self,
        mut head: Parts,
        token: Option<&str>,
        redirects: Redirects,
    ) -> Result<Reply> {
        if let Some(token) = token {
            rest::set_header(&mut head, "authorization", &format!("Bearer {token}"))?;
        }
        if matches!(redirects, Redirects::Return) {
            return self.rest.send(head, OutgoingBody::empty()).await;
        }
        let reply = self.rest.follow(head.clone()).await?;
        // The CDN sometimes rejects a URL that the hub has just signed, so retry once.
        if reply.status() == StatusCode::FORBIDDEN {
            self.rest.follow(head).await
        } else {
            Ok(reply)
        }
    }

    /// Records `token` as rejected, unless `status` shows that the anonymous request was rejected
    /// too.
    fn note_rejection(&self, token: Option<String>, status: StatusCode) {
        let token = token.filter(|_| status != StatusCode::UNAUTHORIZED);
        let before = std::mem::replace(&mut *self.rejected.lock(), token.clone());
        if token.is_some() && before != token {
            let why = self.token_rejected();
            tracing::warn!(%why, "reading without a token, at a lower rate limit");
        }
    }

    fn token_rejected(&self) -> Error {
        let cause = match self.source.days_left(self.clock().now()) {
            Some(..0) => "has expired",
            _ => "is expired, revoked or invalid",
        };
        Error::denied(format!(
            "Hugging Face denied access to {}: {} {cause}; {}",
            self.repository,
            self.source.name(),
            self.source.remedy()
        ))
    }

    /// Returns the error for a gated repository, which can be listed but not read.
    pub(super) fn gated(&self) -> Error {
        let rejected = self.rejected.lock().take();
        if rejected.is_some() { self.token_rejected() } else { self.denied(&HeaderMap::new()) }
    }

    fn denied(&self, reply: &HeaderMap) -> Error {
        let hint = match rest::header_str(reply, "x-error-code") {
            Some("GatedRepo") => "is gated; accept its terms on the hub, and",
            _ => "is private, gated or misspelled;",
        };
        let hub_message = rest::header_str(reply, "x-error-message")
            .map(|it| format!(" (hub response: {})", headers::sanitize(&self.redact(it), 200)));
        Error::denied(format!(
            "{} on Hugging Face {hint} provide a token with read access in HF_TOKEN or \
             credentials_file{}",
            self.repository,
            hub_message.unwrap_or_default()
        ))
    }

    /// Removes the token from text returned by the hub, so that it is safe to show to clients.
    pub(super) fn redact(&self, text: &str) -> String {
        match self.source.token() {
            Ok(Some(token)) if token.len() >= SECRET_LENGTH_MIN => text.replace(&token, "***"),
            _ => text.to_owned(),
        }
    }
}

fn rate_limited(original: &Error) -> Error {
    let error = Error::new(
        original.kind(),
        format!(
            "Hugging Face rate limit exceeded: {}; wait, or provide a token with a higher limit",
            original.message()
        ),
    );
    error.with_retry_after(original.retry_after())
}

/// Returns the query string of the next page. The rest of the `Link` URL is ignored, because it
/// points at the hub itself even behind a mirror.
pub(super) fn next_page(reply: &Reply) -> Option<String> {
    let links = rest::header_str(reply.headers(), "link")?;
    let link = links.split(',').find(|it| it.contains("rel=\"next\""))?;
    Some(link.split_once('?')?.1.split_once('>')?.0.to_owned())
}
