// SPDX-License-Identifier: Apache-2.0
//! A request by S3 and its reply, of which the access log has one line.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use larder_core::ErrorKind;

use super::{AccessLog, Action, Decision, FoundVersion, Noted, Principal, line::Line};

/// Bytes of a request's fields that need no second allocation.
const FIELDS_USUAL: usize = 512;

/// A request, as its head tells.
#[derive(Debug)]
pub struct Request<'a> {
    /// The operation as S3's access logs name it, such as `REST.GET.OBJECT`.
    pub operation: &'static str,
    /// The reply has the same.
    pub id: &'a str,
    /// The bucket that was asked for, whether there is one or not.
    pub bucket: &'a str,
    /// The key that was asked for.
    pub key: &'a str,
    /// The method.
    pub method: &'a str,
    /// Path and query, as they were sent but for signatures and tokens.
    pub target: &'a str,
    /// What the client calls itself.
    pub user_agent: Option<&'a str>,
    /// Where the client is.
    pub address: Option<IpAddr>,
}

/// A reply, when its last byte is out or nobody takes more.
#[derive(Debug, Default)]
pub struct SentReply {
    /// Its code; `None` where the client went away before it.
    pub status: Option<u16>,
    /// The word of a refusal, such as `NoSuchKey`.
    pub code: Option<String>,
    /// Bytes of the body.
    pub sent: u64,
}

/// What the access log will have of a request, until its reply is out.
#[derive(Debug)]
pub struct Entry {
    log: Arc<AccessLog>,
    /// What the line says of the request.
    fields: Vec<u8>,
    /// Whether it names one file.
    has_key: bool,
    /// Whose signature was good.
    principal: OnceLock<Principal>,
    begun: Duration,
    /// What the calls for it found last.
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    found: Option<FoundVersion>,
    decision: Option<Decision>,
    error: Option<(ErrorKind, String)>,
}

impl Entry {
    /// Begins one.
    #[must_use]
    pub fn new(log: &Arc<AccessLog>, request: &Request<'_>) -> Self {
        let mut fields = Vec::with_capacity(FIELDS_USUAL);
        let mut line = Line(&mut fields);
        line.address(request.address);
        line.text("operation", request.operation);
        line.text("bucket", request.bucket);
        line.text("key", request.key);
        line.text("request_id", request.id);
        line.joined("request_uri", &[request.method, " ", request.target]);
        if let Some(agent) = request.user_agent {
            line.text("user_agent", agent);
        }
        let begun = log.clock().elapsed();
        Self {
            log: Arc::clone(log),
            fields,
            has_key: !request.key.is_empty(),
            principal: OnceLock::new(),
            begun,
            seen: Mutex::default(),
        }
    }

    /// Notes who asks: his signature is good, or he needs none.
    pub fn signed_by(&self, principal: &Principal) {
        // Both judges of signatures say the same.
        let _ = self.principal.set(principal.clone());
    }

    /// Writes the line.
    pub fn end(&self, reply: &SentReply) {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let principal = self.principal.get().unwrap_or(&Principal::Anonymous);
        let took = self.log.clock().elapsed().saturating_sub(self.begun);
        self.log.write(|line| {
            line.requester(principal);
            line.0.extend_from_slice(&self.fields);
            if let Some(status) = reply.status {
                line.number("http_status", status.into());
            }
            if let Some(code) = &reply.code {
                line.text("error_code", code);
            }
            line.number("bytes_sent", reply.sent);
            line.took(took);
            line.found(seen.found.as_ref());
            line.decision(seen.decision.as_ref());
            if let Some((_, error)) = &seen.error {
                line.text("error", error);
            }
        });
    }

    /// Takes what a call for it found. A file that is removed with others has a line of its own, as
    /// at S3.
    pub(super) fn take(&self, noted: &mut Noted) {
        if noted.action == Action::Remove && !self.has_key {
            self.log.write(|line| line.access(noted, "BATCH"));
            return;
        }
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        // A further right that the request needs, such as that to read the source of a copy.
        if let (Some(first), Some(next)) = (&seen.decision, &noted.decision)
            && first.action != next.action
        {
            self.log.write(|line| line.access(noted, "REST"));
            noted.decision.take_if(|it| it.verdict.allowed);
        }
        seen.decision = noted.decision.take().or_else(|| seen.decision.take());
        seen.found = noted.found.take().or_else(|| seen.found.take());
        seen.error = noted.error.take();
    }
}
