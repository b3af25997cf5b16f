// SPDX-License-Identifier: Apache-2.0
//! Downloads file content.
//!
//! A request to the hub's `/resolve/` endpoint redirects to a signed CDN URL. The hub rate-limits
//! `/resolve/` but not the CDN, so each file's signed URL is cached until it expires or is
//! rejected. Like the hub's own client, Larder obtains the URL with a HEAD request without a range,
//! so that the signature is valid for every range.

use std::{sync::Arc, time::Duration};

use http::{Method, StatusCode, header::RANGE};
use larder_core::{FixedCache, Result};
use url::Url;

use super::{
    api::{HubClient, Redirects},
    records::RepositoryEntry,
};
use crate::{
    adapter::rest::{self, Reply},
    http::RangeRead,
};

/// Maximum number of cached URLs, at about 2 KiB each.
const CACHED_URLS_MAX: usize = 4_096;
/// How long a URL without an expiry time is cached.
const DEFAULT_TTL: Duration = Duration::from_secs(3_600);
/// How long a file is read through `/resolve/` after its signed URLs have failed.
const FALLBACK_TTL: Duration = Duration::from_secs(60);
const URL_ATTEMPTS: usize = 2;
const HUB_REDIRECTS_MAX: usize = 4;

/// A cache of download URLs, keyed by content hash and path.
#[derive(Default)]
pub(super) struct Downloads(FixedCache<String, Arc<DownloadUrl>, CACHED_URLS_MAX>);

struct DownloadUrl {
    url: String,
    /// Whether the URL points at the hub. The token is never sent to any other host.
    is_at_hub: bool,
    /// The expiry time, on the monotonic clock.
    expires: Duration,
}

impl Downloads {
    /// Sends a GET for `file` in the commit `sha`.
    pub(super) async fn get(
        &self,
        api: &HubClient,
        sha: &str,
        file: &RepositoryEntry,
        read_request: &RangeRead<'_>,
    ) -> Result<Reply> {
        let repository = api.repository.strip_prefix("models/").unwrap_or(&api.repository);
        let encoded = rest::encode_path(&file.path);
        let url = format!("{}/{repository}/resolve/{sha}/{encoded}", api.endpoint);
        let request = |url: &str| {
            let mut head = rest::range_request(url, read_request)?;
            // Always send a range for an LFS file, because the CDN refuses to send a very large
            // file without one.
            if file.lfs.is_some() && file.size > 0 && !head.headers.contains_key(RANGE) {
                rest::set_header(&mut head, "range", "bytes=0-")?;
            }
            Result::Ok(head)
        };
        let key = format!("{} {}", file.version(), file.path);
        self.0.remove_if(&key, |it| it.expires <= api.clock().elapsed());
        let is_whole =
            read_request.span.resolve(file.size).is_none_or(|it| it.length() == file.size);
        if is_whole && self.0.peek(&key).is_none() {
            return api.send(request(&url)?, Redirects::Follow).await;
        }
        for _ in 0..URL_ATTEMPTS {
            let address = self.0.get_or_insert_async(&key, locate(api, &url)).await?;
            let reply = match address.is_at_hub {
                true => api.send(request(&address.url)?, Redirects::Follow).await,
                false => api.rest.follow(request(&address.url)?).await,
            };
            if address.url == url || reply.as_ref().is_ok_and(|it| is_accepted(it.status())) {
                return reply;
            }
            self.0.remove_if(&key, |it| Arc::ptr_eq(it, &address));
            // Connection errors and CDN server errors are left to the retry layer.
            match reply {
                Ok(reply) if reply.status().is_client_error() => {}
                other => return other,
            }
        }
        let expires = api.clock().elapsed() + FALLBACK_TTL;
        self.0.insert(key, Arc::new(DownloadUrl { url: url.clone(), is_at_hub: true, expires }));
        api.send(request(&url)?, Redirects::Follow).await
    }
}

/// Returns whether `status` indicates that the URL is still valid.
fn is_accepted(status: StatusCode) -> bool {
    status.is_success() || matches!(status.as_u16(), 416 | 429 | 503)
}

/// Follows redirects from the `resolve` URL until one leaves the hub.
async fn locate(api: &HubClient, resolve: &str) -> Result<Arc<DownloadUrl>> {
    let address = |url: &str, is_at_hub, ttl| {
        let expires = api.clock().elapsed() + ttl;
        Arc::new(DownloadUrl { url: url.to_owned(), is_at_hub, expires })
    };
    let mut from = Url::parse(resolve).map_err(rest::invalid_response)?;
    for _ in 0..HUB_REDIRECTS_MAX {
        let reply =
            api.send(rest::request_head(Method::HEAD, from.as_str())?, Redirects::Return).await?;
        if reply.status().is_success() {
            return Ok(address(from.as_str(), true, DEFAULT_TTL));
        }
        let location = rest::header_str(reply.headers(), "location")
            .filter(|_| reply.status().is_redirection())
            .and_then(|it| from.join(it).ok())
            .filter(|to| to.scheme() == "https" || to.scheme() == from.scheme());
        let Some(to) = location else { break };
        if to.origin() != from.origin() {
            return Ok(address(to.as_str(), false, lifetime(&to, api.clock().now().0 / 1_000)));
        }
        from = to;
    }
    // No CDN URL was found, perhaps because a mirror does not support HEAD. Fall back to the
    // `resolve` URL; the GET will report any real problem.
    Ok(address(resolve, true, FALLBACK_TTL))
}

/// Returns how long to cache a signed URL: 90% of its remaining validity at `now_s`. A URL that
/// already looks expired indicates clock skew, and is used until the CDN rejects it.
fn lifetime(url: &Url, now_s: i64) -> Duration {
    let remaining = url.query_pairs().filter_map(|(name, value)| match &*name {
        "Expires" => value.parse::<i64>().ok()?.checked_sub(now_s),
        "X-Amz-Expires" => value.parse().ok(),
        _ => None,
    });
    let remaining = remaining.filter_map(|it| u32::try_from(it).ok()).filter(|it| *it > 0).min();
    remaining.map_or(DEFAULT_TTL, |seconds| Duration::from_secs(seconds.into()) * 9 / 10)
}
