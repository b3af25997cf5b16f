// SPDX-License-Identifier: Apache-2.0
//! What all stores over HTTP share. What one says and means is a room of its own ([`crate::s3`]).
//!
//! - `client`: a client with the settings of a mount; one request in, the head of its reply out
//! - `way`: direct or by a proxy; `tls`: whom we trust
//! - `outgoing`: the body of a request; `source`: one of a known length that comes from a stream;
//!   and `expect`: a large one waits for a word of the store
//! - `headers`: what those of a reply tell; `refusal`: what a status alone says
//! - `asked`: a span of a file, and the reply with its bytes checked against that; `receive`: the
//!   bytes as they come; `patience`: how slow they may be
//!
//! Every wait is bounded. Nothing is sent twice here, and no redirect is followed. Errors have the
//! kinds by which [`crate::layer::retry`] knows what to send again.

mod asked;
mod client;
mod expect;
pub(crate) mod headers;
mod outgoing;
mod patience;
mod receive;
pub(crate) mod refusal;
mod source;
mod tls;
mod way;
mod web;

pub(crate) use asked::Asked;
pub(crate) use client::{ANSWER_WAIT_MAX, Client, Settings};
pub(crate) use outgoing::Outgoing;
pub(crate) use source::Source;
pub(crate) use way::Proxies;
pub use web::Web;
