// SPDX-License-Identifier: Apache-2.0
//! The origin of a request, as seen by the front end that received it.

use std::{net::IpAddr, sync::Arc};

use larder_rights::{Identity, RequestContext, RequestHeaders, Transport};

use super::{AccessLogEntry, Permissions};

/// The origin of a request. A front end creates one per request and passes it to each call.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The front end that received the request.
    pub front_end: FrontEndKind,
    /// The authenticated principal.
    pub principal: Principal,
    /// The client's address, for network clients.
    pub address: Option<IpAddr>,
    /// Whether the request arrived over TLS, in plain text or through the kernel.
    pub transport: Transport,
    /// The headers of an S3 write that policy conditions can test.
    pub headers: RequestHeaders,
    /// The access log entry of the HTTP request, if logging is enabled.
    pub entry: Option<Arc<AccessLogEntry>>,
    /// The permissions granted to the request; see [`crate::Grant`].
    pub permissions: Permissions,
}

/// The front end through which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrontEndKind {
    /// S3 clients.
    S3,
    /// Programs on the mount point.
    Mount,
    /// The command line.
    Control,
    /// A peer. The node that first received the request has already authorized it.
    Node,
    /// Larder's internal operations.
    Larder,
}

/// The identity under which a request is made.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Principal {
    /// An unauthenticated caller.
    #[display("-")]
    Anonymous,
    /// An unrestricted access key.
    #[display("{_0}")]
    Key(Arc<str>),
    /// An access key restricted by policies, with its identity.
    #[display("{_0}")]
    Restricted(Arc<str>, Arc<Identity>),
    /// A user of this machine.
    #[display("uid:{_0}")]
    User(u32),
}

impl Caller {
    /// Creates a caller with no address, headers or permissions.
    pub fn new(front_end: FrontEndKind, principal: Principal) -> Self {
        let transport =
            if front_end == FrontEndKind::Mount { Transport::Local } else { Transport::Plain };
        let (headers, permissions) = Default::default();
        Self { front_end, principal, address: None, transport, headers, entry: None, permissions }
    }

    /// Returns the context against which policy conditions are evaluated.
    pub fn context(&self) -> RequestContext {
        let address = self.address;
        let transport = self.transport;
        RequestContext { address, transport, headers: self.headers.clone() }
    }

    /// Returns the caller for Larder's internal operations.
    pub fn larder() -> Self {
        Self::new(FrontEndKind::Larder, Principal::Anonymous)
    }

    /// Returns the caller for requests from a peer.
    pub fn node() -> Self {
        Self::new(FrontEndKind::Node, Principal::Anonymous)
    }
}

impl FrontEndKind {
    /// Returns whether "not found" must come from the store. Writers over S3 and HTTP check a name
    /// before they take it. The mount caches missing names as NFS does, and claims a new name.
    pub(crate) fn needs_current_absence(self) -> bool {
        matches!(self, Self::S3 | Self::Control)
    }

    /// Returns the operation prefix in the access log, like `REST` in S3's logs.
    pub(super) fn log_prefix(self) -> &'static str {
        match self {
            Self::S3 => "REST",
            Self::Mount => "MOUNT",
            Self::Control => "CONTROL",
            Self::Node => "NODE",
            Self::Larder => "LARDER",
        }
    }
}
