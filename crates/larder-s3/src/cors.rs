// SPDX-License-Identifier: Apache-2.0
//! Cross-origin resource sharing (CORS): preflight requests and response headers. A browser hides a
//! cross-origin reply from the page unless the reply allows that origin.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::{error::ErrorReply, state::Reply};

/// How long a browser may cache a preflight result, in seconds.
const PREFLIGHT_MAX_AGE: HeaderValue = HeaderValue::from_static("3600");

/// The allowed methods. Cross-origin writes still require a signature.
const METHODS: &str = "GET, HEAD, PUT, POST, DELETE";

/// The allowed origins.
#[derive(Debug, Default)]
pub(crate) struct Cors(Vec<String>);

impl Cors {
    /// Creates the allow-list. `*` matches any origin; an origin may also contain one `*` as a
    /// wildcard.
    pub(crate) fn new(origins: &[String]) -> Self {
        Self(origins.to_vec())
    }

    /// Handles a preflight (OPTIONS) request.
    ///
    /// Fails if the origin is missing, or the origin or method is not allowed.
    pub(crate) fn preflight(&self, headers: &HeaderMap) -> Result<Reply, ErrorReply> {
        let Some(origin) = headers.get(header::ORIGIN) else {
            let message = "Insufficient information. Origin request header needed.";
            return Err(ErrorReply::bad_request("BadRequest", message));
        };
        let method = headers.get(header::ACCESS_CONTROL_REQUEST_METHOD);
        let is_known = method.is_some_and(|method| METHODS.split(", ").any(|it| method == it));
        if !is_known || !self.allows(origin) {
            let message = "CORSResponse: This CORS request is not allowed; allowed origins are \
                         listed in Larder's s3.cors_origins setting.";
            return Err(ErrorReply::new(StatusCode::FORBIDDEN, "AccessForbidden", message));
        }
        let mut reply = Reply::new(s3s::Body::empty());
        let reply_headers = reply.headers_mut();
        reply_headers
            .insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
        if let Some(wanted) = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            reply_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
        }
        reply_headers.insert(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE);
        Ok(reply)
    }

    /// Adds the CORS headers to a reply, exposing it to `origin` if that is allowed.
    pub(crate) fn add_headers(&self, origin: Option<&HeaderValue>, reply: &mut HeaderMap) {
        if self.0.is_empty() {
            return;
        }
        reply.append(header::VARY, HeaderValue::from_name(header::ORIGIN));
        if let Some(origin) = origin.filter(|origin| self.allows(origin)) {
            reply.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            reply.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed(reply));
        }
    }

    /// Returns whether replies need `Vary: origin`.
    pub(crate) fn varies(&self) -> bool {
        !self.0.is_empty()
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let Ok(origin) = origin.to_str() else { return false };
        self.0.iter().any(|known| match known.split_once('*') {
            None => known.eq_ignore_ascii_case(origin),
            Some((begin, end)) => {
                let rest = origin.strip_prefix(begin);
                rest.is_some_and(|rest| rest.ends_with(end))
            }
        })
    }
}

/// Lists all of a reply's header names for `Access-Control-Expose-Headers`. Without that header,
/// browsers let scripts read only a few of them.
fn exposed(headers: &HeaderMap) -> HeaderValue {
    let names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
    HeaderValue::try_from(names.join(", ")).expect("header names are valid in a header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_must_match_in_full() {
        let allows = |known: &str, origin: &'static str| {
            Cors::new(&[known.to_owned()]).allows(&HeaderValue::from_static(origin))
        };
        assert!(allows("*", "https://a.example"));
        assert!(allows("https://a.example", "https://a.example"));
        assert!(allows("https://*.example", "https://a.b.example"));
        assert!(!allows("https://a.example", "https://a.example.evil"));
        assert!(!allows("https://*.example", "https://a.example.evil"));
        assert!(!allows("https://*.example", "http://a.example"));
        assert!(!Cors::default().allows(&HeaderValue::from_static("https://a.example")));
    }
}
