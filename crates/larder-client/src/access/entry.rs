// SPDX-License-Identifier: Apache-2.0
//! Access log entries: one line for a request and its reply, or for an event such as the end of a
//! job.
//!
//! An entry that is never completed writes its line when dropped, so cancelled requests are logged
//! too.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use larder_core::{Error, ErrorKind};
use parking_lot::Mutex;
use serde_json::Value;

use super::{
    AccessLog, Action, CallDetails, Decision, FinalStatus, FoundVersion, FrontEndKind, Principal,
    line::LineWriter,
};

/// Initial capacity for a request's fields, enough to avoid reallocation in most cases.
const FIELDS_CAPACITY: usize = 512;

/// The logged fields from an HTTP request's line and headers. For an event that is not a request,
/// only `operation` is set.
#[derive(Debug, Default)]
pub struct LoggedRequest<'a> {
    /// The operation as S3's access logs name it, such as `REST.GET.OBJECT`.
    pub operation: &'a str,
    /// The request ID, which is also sent in the reply.
    pub id: &'a str,
    /// The requested bucket, whether or not it exists.
    pub bucket: &'a str,
    /// The requested key.
    pub key: &'a str,
    /// The HTTP method.
    pub method: &'a str,
    /// The path and query as sent, without signatures and tokens.
    pub target: &'a str,
    /// The client's `User-Agent` header.
    pub user_agent: Option<&'a str>,
    /// The client's address.
    pub address: Option<IpAddr>,
}

/// The logged details of an HTTP reply, which was either sent completely or cut short by a client
/// disconnect.
#[derive(Debug, Default, Clone)]
pub struct SentReply {
    /// The HTTP status code; `None` if the client disconnected before it was sent.
    pub status: Option<u16>,
    /// The S3 error code, such as `NoSuchKey`.
    pub code: Option<String>,
    /// Body bytes sent.
    pub sent: u64,
}

/// One object of a batch delete.
#[derive(Debug, Default)]
pub struct BatchItem {
    /// The object's key.
    pub key: String,
    /// The requested version ID.
    pub version_id: Option<String>,
    /// The error code and message, if the batch reply reports an error for this object.
    pub error: Option<(String, String)>,
}

/// The pending access log line of a request, written once its reply is sent.
#[derive(Debug)]
pub struct AccessLogEntry {
    log: Arc<AccessLog>,
    /// The request's fields, already serialized as JSON.
    fields: Vec<u8>,
    /// The byte range of the serialized bucket and key within `fields`. `key_start` and `id_end`
    /// are also offsets into `fields`: the start of the key and the end of the request ID.
    object: Range<usize>,
    key_start: usize,
    id_end: usize,
    address: Option<IpAddr>,
    /// Whether the request names a single object.
    has_key: bool,
    /// The principal whose signature was verified.
    principal: OnceLock<Principal>,
    started: Duration,
    state: Mutex<EntryState>,
}

/// The details collected while the request is served.
#[derive(Debug, Default)]
struct EntryState {
    found: Option<FoundVersion>,
    decision: Option<Decision>,
    error: Option<String>,
    /// Bucket and key, if the request head does not contain them.
    object: Option<(String, String)>,
    /// Extra fields appended to the line.
    details: BTreeMap<&'static str, Value>,
    reply: SentReply,
    /// Overrides the outcome derived from the reply.
    status: Option<FinalStatus>,
    /// The recorded file system call for each key of a batch delete. `batch` holds the batch's
    /// items as the front end parsed them.
    batch_calls: BTreeMap<String, BatchCall>,
    batch: Vec<BatchItem>,
    /// The outcome of this request's most recent mutating or failed call that was logged on a
    /// separate line.
    logged_call: Option<FinalStatus>,
    /// Whether the body of a read was aborted.
    is_aborted: bool,
    is_finished: bool,
}

#[derive(Debug, Default)]
struct BatchCall {
    decision: Option<Decision>,
    error: Option<(ErrorKind, String)>,
}

impl AccessLogEntry {
    /// Starts the entry for a request.
    pub fn new(log: &Arc<AccessLog>, request: &LoggedRequest<'_>) -> Self {
        let mut fields = Vec::with_capacity(FIELDS_CAPACITY);
        let mut line = LineWriter(&mut fields);
        line.address(request.address);
        line.text("operation", request.operation);
        let start = line.0.len();
        line.text("bucket", request.bucket);
        let key_start = line.0.len();
        line.text("key", request.key);
        let object = start..line.0.len();
        if !request.id.is_empty() {
            line.text("request_id", request.id);
        }
        let id_end = line.0.len();
        if !request.method.is_empty() {
            line.joined("request_uri", &[request.method, " ", request.target]);
        }
        if let Some(agent) = request.user_agent {
            line.text("user_agent", agent);
        }
        Self {
            log: Arc::clone(log),
            fields,
            object,
            key_start,
            id_end,
            address: request.address,
            has_key: !request.key.is_empty(),
            principal: OnceLock::new(),
            started: log.clock().elapsed(),
            state: Mutex::default(),
        }
    }

    /// Starts the entry for an event that is not a request. It is written when dropped.
    pub fn event(log: &Arc<AccessLog>, operation: &str) -> Self {
        let entry = Self::new(log, &LoggedRequest { operation, ..LoggedRequest::default() });
        entry.set_outcome(FinalStatus::Ok);
        entry
    }

    /// Starts the entry for one object of this request, with the same requester and request ID.
    #[must_use]
    pub fn for_item(&self, operation: &str, bucket: &str, key: &str) -> Self {
        let address = self.address;
        let request = LoggedRequest { operation, bucket, key, address, ..LoggedRequest::default() };
        let mut item = Self::new(&self.log, &request);
        item.fields.extend_from_slice(&self.fields[self.object.end..]);
        item.id_end += self.id_end - self.object.end;
        item.principal = self.principal.clone();
        item
    }

    /// Records the requester, whose signature is valid or not required.
    pub fn signed_by(&self, principal: &Principal) {
        // Two signature verifiers may call this for one request. Both report the same principal, so
        // ignore the second call.
        let _ = self.principal.set(principal.clone());
    }

    /// Whether the requester was authenticated, or needs no credentials.
    pub fn has_requester(&self) -> bool {
        self.principal.get().is_some()
    }

    /// Sets the object for a request whose head does not name it, such as a form upload.
    pub fn set_object(&self, bucket: &str, key: &str) {
        if !self.has_key {
            self.state.lock().object = Some((bucket.to_owned(), key.to_owned()));
        }
    }

    /// Appends a field to the line, replacing any field added earlier under this name.
    pub fn set(&self, name: &'static str, value: impl Into<Value>) {
        self.state.lock().details.insert(name, value.into());
    }

    /// Overrides the logged outcome, for cases where the reply's status code does not reflect it.
    pub fn set_outcome(&self, status: FinalStatus) {
        self.state.lock().status = Some(status);
    }

    /// Records a failure, whatever the reply's status code is.
    pub fn fail(&self, error: &Error) {
        let mut state = self.state.lock();
        state.status = Some(FinalStatus::of_error(error.kind()));
        state.reply.code = Some(error.kind().as_str().to_owned());
        state.error = Some(error.to_string());
    }

    /// Records the error message to log. The error code is taken from the reply.
    pub fn set_error(&self, message: String) {
        self.state.lock().error = Some(message);
    }

    /// Records the objects of a batch request. Each object is logged on its own line, before the
    /// line for the request itself.
    pub fn set_batch(&self, items: Vec<BatchItem>) {
        self.state.lock().batch = items;
    }

    /// Records the status code of a reply. The line is written only when the entry is dropped, so
    /// work that continues after the response headers are sent can still change the outcome.
    pub fn replied(&self, status: u16) {
        self.state.lock().reply.status = Some(status);
    }

    /// Discards the entry without writing a line.
    pub fn discard(&self) {
        self.state.lock().is_finished = true;
    }

    /// Writes the line.
    pub fn end(&self, reply: &SentReply) {
        let mut state = self.state.lock();
        state.reply.clone_from(reply);
        self.write(&mut state);
    }

    fn write(&self, state: &mut EntryState) {
        let status = match state.status.unwrap_or_else(|| FinalStatus::of_reply(&state.reply)) {
            FinalStatus::Ok if state.is_aborted => FinalStatus::Failed,
            status => status,
        };
        if std::mem::replace(&mut state.is_finished, true) || state.logged_call == Some(status) {
            return;
        }
        self.write_batch(state, status);
        let has_failures = state.batch.iter().any(|item| item.error.is_some());
        let status = if has_failures { FinalStatus::Failed } else { status };
        self.log.write(|line| {
            line.requester(self.principal.get().unwrap_or(&Principal::Anonymous));
            match &state.object {
                None => line.0.extend_from_slice(&self.fields),
                Some((bucket, key)) => {
                    line.0.extend_from_slice(&self.fields[..self.object.start]);
                    line.text("bucket", bucket);
                    line.text("key", key);
                    line.0.extend_from_slice(&self.fields[self.object.end..]);
                }
            }
            if let Some(status) = state.reply.status {
                line.number("http_status", status.into());
            }
            if let Some(code) = &state.reply.code {
                line.text("error_code", code);
            }
            line.number("bytes_sent", state.reply.sent);
            line.total_time(self.elapsed());
            line.found(state.found.as_ref());
            match (&state.decision, self.principal.get()) {
                (None, Some(Principal::Restricted(_, identity))) => line.identity(identity),
                (decision, _) => line.decision(decision.as_ref()),
            }
            if let Some(error) = &state.error {
                line.text("error", error);
            }
            line.outcome(status);
            state.details.iter().for_each(|(name, value)| line.value(name, value));
        });
    }

    /// Writes one log line per object of a batch. An object with no error of its own is logged with
    /// `whole`, the outcome of the request.
    fn write_batch(&self, state: &mut EntryState, whole: FinalStatus) {
        let calls = &state.batch_calls;
        if state.batch.is_empty() {
            let item = |(key, call): (&String, &BatchCall)| BatchItem {
                key: key.clone(),
                version_id: None,
                error: call.error.clone().map(|(kind, why)| (kind.as_str().to_owned(), why)),
            };
            state.batch = calls.iter().map(item).collect();
        }
        for BatchItem { key, version_id, error } in &state.batch {
            let call = calls.get(key);
            let own = call.and_then(|it| it.error.as_ref());
            let (status, code, message) = match (error, own) {
                (Some(_), Some((kind, message))) => {
                    (FinalStatus::of_error(*kind), Some(kind.as_str()), Some(message))
                }
                (Some((code, message)), None) => {
                    let status = if code == "AccessDenied" {
                        FinalStatus::Denied
                    } else {
                        FinalStatus::Failed
                    };
                    (status, Some(&**code), Some(message))
                }
                (None, _) => (whole, state.reply.code.as_deref(), state.error.as_ref()),
            };
            self.log.write(|line| {
                line.requester(self.principal.get().unwrap_or(&Principal::Anonymous));
                line.address(self.address);
                line.text("operation", "BATCH.DELETE.OBJECT");
                line.0.extend_from_slice(&self.fields[self.object.start..self.key_start]);
                line.text("key", key);
                line.number("bytes_sent", 0);
                line.total_time(self.elapsed());
                line.decision(call.and_then(|it| it.decision.as_ref()));
                code.into_iter().for_each(|code| line.text("error_code", code));
                message.into_iter().for_each(|message| line.text("error", message));
                line.outcome(status);
                line.0.extend_from_slice(&self.fields[self.object.end..self.id_end]);
                version_id.iter().for_each(|id| line.text("version_id", id));
            });
        }
    }

    fn elapsed(&self) -> Duration {
        self.log.clock().elapsed().saturating_sub(self.started)
    }

    /// Merges the details of one of the request's calls into this entry.
    pub(super) fn merge_call(&self, details: &mut CallDetails) {
        let mut state = self.state.lock();
        // For a CLI command (control socket), log each read and change on its own line instead of
        // merging it into this entry.
        if details.caller.front_end == FrontEndKind::Control {
            if details.write_own_line() && (details.action.is_mutation() || details.error.is_some())
            {
                state.logged_call = Some(details.status());
            }
            return;
        }
        if details.action == Action::Remove && !self.has_key {
            let call = state.batch_calls.entry(std::mem::take(&mut details.key)).or_default();
            call.decision = details.decision.take().or_else(|| call.decision.take());
            call.error = details.error.take().or_else(|| call.error.take());
            return;
        }
        // If this call needed a different permission than the previous one, such as reading the
        // source of a copy, log it on a separate line.
        if let (Some(first), Some(next)) = (&state.decision, &details.decision)
            && first.action != next.action
        {
            self.log.write(|line| line.access(details, "REST"));
            details.decision.take_if(|it| it.verdict.allowed);
        }
        state.decision = details.decision.take().or_else(|| state.decision.take());
        state.found = details.found.take().or_else(|| state.found.take());
        state.is_aborted = details.action == Action::Read && details.error.is_some();
        state.error = details.error.take().map(|(_, message)| message);
    }
}

impl Drop for AccessLogEntry {
    fn drop(&mut self) {
        self.write(&mut self.state.lock());
    }
}
