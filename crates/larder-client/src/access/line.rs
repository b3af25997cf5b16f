// SPDX-License-Identifier: Apache-2.0
//! Serializes an access log line: the fields of S3 server access logs, under the same names, plus
//! Larder's own.
//!
//! Every cached read produces a line, so fields are appended as raw bytes. Only text that needs
//! escaping goes through the JSON library.

use larder_rights::Identity;
use std::{io::Write, net::IpAddr, sync::atomic::Ordering, time::Duration};

use super::{CallDetails, Decision, FinalStatus, FoundVersion, Principal};

/// Appends fields to a JSON object, each preceded by a comma.
pub(super) struct LineWriter<'a>(pub(super) &'a mut Vec<u8>);

impl LineWriter<'_> {
    /// Appends all fields of one call. `front_end` is the operation's prefix.
    pub(super) fn access(&mut self, details: &CallDetails, front_end: &str) {
        self.requester(&details.caller.principal);
        self.address(details.caller.address);
        self.joined("operation", &[front_end, ".", details.action.log_name()]);
        self.text("bucket", details.mount.as_str());
        self.text("key", &details.key);
        self.number("bytes_sent", details.bytes_sent.load(Ordering::Relaxed));
        self.total_time(details.log.clock().elapsed().saturating_sub(details.started));
        self.found(details.found.as_ref());
        self.decision(details.decision.as_ref());
        if let Some((kind, error)) = &details.error {
            self.text("error_code", kind.as_str());
            self.text("error", error);
        }
        self.outcome(details.status());
        if let Some(source) = &details.source {
            self.text("source", source);
        }
    }

    pub(super) fn outcome(&mut self, status: FinalStatus) {
        self.text("outcome", status.as_str());
    }

    pub(super) fn value(&mut self, name: &str, value: &serde_json::Value) {
        self.name(name);
        self.json(value);
    }

    /// Appends a JSON value. Also escapes characters that are valid in JSON but that some readers,
    /// such as Python's `splitlines`, treat as line breaks.
    fn json(&mut self, value: &serde_json::Value) {
        for c in value.to_string().chars() {
            let _ = match c {
                '\u{85}' | '\u{2028}' | '\u{2029}' => write!(self.0, "\\u{:04x}", u32::from(c)),
                c => self.0.write_all(c.encode_utf8(&mut [0; 4]).as_bytes()),
            };
        }
    }

    pub(super) fn requester(&mut self, principal: &Principal) {
        match principal {
            Principal::Key(key) | Principal::Restricted(key, _) => self.text("requester", key),
            other => self.text("requester", &other.to_string()),
        }
    }

    pub(super) fn address(&mut self, address: Option<IpAddr>) {
        let Some(address) = address else { return };
        self.name("remote_ip");
        // Writing to memory does not fail.
        let _ = write!(self.0, "\"{address}\"");
    }

    pub(super) fn identity(&mut self, identity: &Identity) {
        self.text("key_name", identity.name());
        if let Some(session) = identity.session() {
            self.text("session", &session.name);
        }
    }

    pub(super) fn decision(&mut self, decision: Option<&Decision>) {
        let Some(Decision { identity, action, verdict }) = decision else { return };
        self.identity(identity);
        self.text("action", action);
        self.text("decision", if verdict.allowed { "allow" } else { "deny" });
        self.text("statement", verdict.statement.as_deref().unwrap_or("-"));
    }

    /// Appends the elapsed time in milliseconds.
    pub(super) fn total_time(&mut self, time: Duration) {
        self.number("total_time", u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    }

    /// Appends the size, cache outcome and version of the object found.
    pub(super) fn found(&mut self, found: Option<&FoundVersion>) {
        let Some(FoundVersion { length, version, outcome, .. }) = found else { return };
        self.number("object_size", *length);
        self.text("cache", outcome.as_str());
        self.text("version", version.as_str());
    }

    #[inline]
    pub(super) fn text(&mut self, name: &str, value: &str) {
        self.joined(name, &[value]);
    }

    /// Appends a string field concatenated from `parts`.
    #[inline]
    pub(super) fn joined(&mut self, name: &str, parts: &[&str]) {
        self.name(name);
        if parts.iter().any(|part| needs_escaping(part)) {
            return self.json(&parts.concat().into());
        }
        self.0.push(b'"');
        parts.iter().for_each(|part| self.0.extend_from_slice(part.as_bytes()));
        self.0.push(b'"');
    }

    #[inline]
    pub(super) fn number(&mut self, name: &str, value: u64) {
        self.name(name);
        let _ = serde_json::to_writer(&mut *self.0, &value);
    }

    #[inline]
    fn name(&mut self, name: &str) {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
    }
}

/// Returns whether `text` may need JSON escaping: it contains a character that RFC 8259 §7 requires
/// to be escaped, or the lead byte of a Unicode line separator. The loop has no early exit, so that
/// the compiler can vectorize it.
fn needs_escaping(text: &str) -> bool {
    let is_special = |c| (c < b' ') | (c == b'"') | (c == b'\\') | (c == 0xc2) | (c == 0xe2);
    text.bytes().fold(false, |needs, c| needs | is_special(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_round_trips_on_one_line() {
        for letter in (0..0x2100).filter_map(char::from_u32) {
            let text = format!("a{letter}b");
            let mut bytes = b"{\"n\":0".to_vec();
            LineWriter(&mut bytes).joined("key", &["x", &text]);
            bytes.push(b'}');
            let read: serde_json::Value = serde_json::from_slice(&bytes).expect("JSON");
            assert_eq!(read["key"], format!("x{text}"));
            let line = String::from_utf8(bytes).expect("text");
            assert!(!line.contains(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']));
        }
    }
}
