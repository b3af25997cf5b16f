// SPDX-License-Identifier: Apache-2.0
//! Pages in a browser: which of them may ask, and how they are told. A browser keeps replies from a
//! page of another origin unless the reply says that it may have them.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::{face::Reply, refusal::Refusal};

/// Seconds for which a browser remembers that it may ask.
const REMEMBERED: HeaderValue = HeaderValue::from_static("3600");

/// What changes something has to be signed all the same.
const METHODS: &str = "GET, HEAD, PUT, POST, DELETE";

/// The origins whose pages may ask.
#[derive(Debug, Default)]
pub(crate) struct Cors(Vec<String>);

impl Cors {
    /// `*` is any; one star within an origin stands for anything there.
    pub(crate) fn new(origins: &[String]) -> Self {
        Self(origins.to_vec())
    }

    /// The answer to a browser that asks whether a page may ask.
    ///
    /// # Errors
    /// When it may not.
    pub(crate) fn preflight(&self, headers: &HeaderMap) -> Result<Reply, Refusal> {
        let Some(origin) = headers.get(header::ORIGIN) else {
            let message = "Insufficient information. Origin request header needed.";
            return Err(Refusal::bad_request("BadRequest", message));
        };
        let method = headers.get(header::ACCESS_CONTROL_REQUEST_METHOD);
        let is_known = method.is_some_and(|method| METHODS.split(", ").any(|it| method == it));
        if !is_known || !self.allows(origin) {
            let message = "CORSResponse: This CORS request is not allowed; Larder's setting \
                           s3.cors_origins names the origins whose pages may ask.";
            return Err(Refusal::new(StatusCode::FORBIDDEN, "AccessForbidden", message));
        }
        let mut reply = Reply::new(s3s::Body::empty());
        let told = reply.headers_mut();
        told.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
        if let Some(wanted) = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            told.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
        }
        told.insert(header::ACCESS_CONTROL_MAX_AGE, REMEMBERED);
        Ok(reply)
    }

    /// Tells the browser that the page behind a request may have the reply.
    pub(crate) fn release(&self, origin: Option<&HeaderValue>, reply: &mut HeaderMap) {
        if self.0.is_empty() {
            return;
        }
        reply.append(header::VARY, HeaderValue::from_name(header::ORIGIN));
        if let Some(origin) = origin.filter(|origin| self.allows(origin)) {
            reply.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            reply.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed(reply));
        }
    }

    /// Whether replies differ by who asks.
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

/// The names of all headers: a page sees but a few unless they are named.
fn exposed(headers: &HeaderMap) -> HeaderValue {
    let names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
    HeaderValue::try_from(names.join(", ")).expect("names of headers can stand in one")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_compared_whole() {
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
