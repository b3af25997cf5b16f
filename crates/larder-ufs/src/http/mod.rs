// SPDX-License-Identifier: Apache-2.0
//! The HTTP transport shared by all HTTP-based stores. Protocol details are in each store's own
//! module, e.g. [`crate::s3`].
//!
//! - `client`: a client with a mount's settings, which sends a request and returns the response
//! - `authenticate`: signs a request, and repeats it with renewed credentials; `replay`: its body
//! - `proxy`: opens direct and proxied connections; `connection`: an open one; `tls`: trusted
//!   certificate authorities; `verifier`: checks a server's certificate
//! - `addresses`: chooses among the addresses of a host
//! - `outgoing`: request bodies; `source`: upload streams of known length; `expect`: `Expect:
//!   100-continue` for large bodies
//! - `headers`: parses response headers; `errors`: maps status codes to errors; `presence`:
//!   whether a 404 may concern the bucket
//! - `range_read`: validates a response against the requested range; `receive`: streams its body;
//!   `stall`: detects stalled bodies
//!
//! Every wait has a timeout. This module follows no redirects, and retries nothing else.
//! [`crate::layer::retry`] uses the error kind to decide what to retry.

mod addresses;
pub(crate) mod authenticate;
mod client;
mod connection;
pub(crate) mod credentials;
pub(crate) mod errors;
mod expect;
pub(crate) mod headers;
mod outgoing;
mod presence;
mod proxy;
mod range_read;
mod receive;
mod replay;
mod source;
mod stall;
mod tls;
mod verifier;
mod web;

pub(crate) use client::{HttpClientSettings, SLOW_RESPONSE_TIMEOUT, StoreHttpClient};
pub(crate) use outgoing::OutgoingBody;
pub(crate) use presence::BucketPresence;
pub(crate) use proxy::Proxies;
pub(crate) use range_read::RangeRead;
pub(crate) use source::UploadSource;
pub use tls::client_config;
pub use web::DocumentClient;
