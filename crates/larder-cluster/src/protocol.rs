// SPDX-License-Identifier: Apache-2.0
//! The protocol number, and the reasons for which two nodes refuse each other.
//!
//! Nodes work together only if they have the same number. Each request and reply names it in a
//! header, which explains a refusal. The number is also part of what a request's proof covers, so
//! even a release that ignores the header cannot accept the request. A refused node counts as away,
//! exactly as one beyond a network partition does.

use std::{error::Error as _, fmt};

use http::StatusCode;
use larder_core::Error;

/// The number of the peer protocol. Raise it with every change of a message, or of its meaning,
/// that a node of the previous release would not handle correctly.
pub(crate) const PROTOCOL: u32 = 1;

/// The status with which a node refuses a request whose encryption differs from its own.
pub(crate) const TLS_MISMATCH: StatusCode = StatusCode::UPGRADE_REQUIRED;

/// Why the process at an address is not accepted as a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// It has another cluster key.
    Key,
    /// It has this protocol number, or names none.
    Protocol(Option<u32>),
    /// It has this value of `cluster.tls`, and this node has the other.
    Tls(bool),
}

/// Returns the purpose under which a request to `route` is signed.
pub(crate) fn request_purpose(route: &str) -> String {
    format!("protocol {PROTOCOL} {route}")
}

impl Refusal {
    /// Returns the refusal that caused `error`, if one did.
    pub(crate) fn of(error: &Error) -> Option<Self> {
        error.source()?.downcast_ref().copied()
    }
}

impl From<Refusal> for Error {
    /// The kind is that of an unreachable node, so that callers treat both alike.
    fn from(refusal: Refusal) -> Self {
        Self::unavailable("the node is refused").with_source(refusal)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key => f.write_str(
                "it has a different cluster key; give all nodes the same key and release, and \
                 restart all nodes together",
            ),
            Self::Tls(its) => write!(
                f,
                "it has cluster.tls = {its}, but this node has {}; give all nodes the same value, \
                 and restart all nodes together",
                !its
            ),
            Self::Protocol(number) => {
                match number {
                    Some(number) => write!(f, "it speaks peer protocol {number}")?,
                    None => f.write_str("it names no peer protocol, like larder 0.5.0")?,
                }
                write!(
                    f,
                    ", but this node speaks protocol {PROTOCOL}; to upgrade, install the same \
                     release everywhere, and restart all nodes together"
                )
            }
        }
    }
}

impl std::error::Error for Refusal {}
