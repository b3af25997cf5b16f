// SPDX-License-Identifier: Apache-2.0
//! Authentication and authorization, consistent across all nodes.
//!
//! - [`Policy`] decides whether an [`AccessRequest`] is allowed.
//! - [`AccessControl`] holds the named access keys and resolves each caller to an [`Identity`].
//! - [`Identity`] authorizes that caller's requests without any I/O.
//! - [`session`] issues and verifies temporary credentials.
//! - [`Issuer`] verifies the OpenID Connect tokens that are exchanged for temporary credentials.
//! - [`ReplicatedKeyStore`] holds the keys and purge requests that all nodes share.

pub mod action;
mod context;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod identity;
mod issuer;
mod jws;
pub mod key_store;
mod limit;
pub mod login;
mod policy;
mod secret;
pub mod session;
pub mod sigv4;

pub use context::{RequestContext, RequestHeaders, RequestKey, RequestTags, Transport};
pub use identity::{AccessControl, DefaultKeys, Identity, NamedKey};
pub use issuer::{DocumentFetcher, Issuer, IssuerSettings};
pub use key_store::ReplicatedKeyStore;
pub use limit::Limits;
pub use policy::{AccessRequest, Policy, PolicyDecision, Scope, UnknownMounts};
pub use secret::{seal, unseal};
