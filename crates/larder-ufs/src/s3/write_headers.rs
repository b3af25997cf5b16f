// SPDX-License-Identifier: Apache-2.0
//! Headers that a mount sets for all objects that are made through it, because the policy of its
//! bucket demands them. What a writer says by itself goes first.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use larder_core::{Error, Result};

use super::client::Call;

/// How the names begin that may be set. Those of one line say one thing together.
const GROUPS: [&[&str]; 6] = [
    &["x-amz-server-side-encryption"],
    &["x-amz-acl", "x-amz-grant-"],
    &["x-amz-storage-class"],
    &["x-amz-tagging"],
    &["x-amz-object-lock-"],
    &["cache-control"],
];

#[derive(Debug)]
pub(super) struct WriteHeaders(HeaderMap);

impl WriteHeaders {
    pub(super) fn new(settings: &BTreeMap<String, String>) -> Result<Self> {
        let header = |(text, value): (&String, &String)| {
            // A customer's key is a secret, and each read would need it.
            let is_known =
                |it: &HeaderName| group(it.as_str()).is_some() && !it.as_str().contains("customer");
            let name = HeaderName::try_from(text).ok().filter(is_known).ok_or_else(|| {
                let known = GROUPS.concat().join(", ");
                Error::invalid(format!(
                    "write_headers can't set '{text}'; names begin with {known}"
                ))
            })?;
            let wrong = |_| Error::invalid(format!("write_headers: write '{text}' on one line"));
            Ok((name, HeaderValue::try_from(value).map_err(wrong)?))
        };
        settings.iter().map(header).collect::<Result<_>>().map(Self)
    }

    /// Adds them to a call that makes an object or begins an upload.
    pub(super) fn add_to(&self, call: &mut Call<'_>) {
        if self.0.is_empty() || call.name.is_none() {
            return;
        }
        // A presigned request has headers among its parameters.
        let parameters: Vec<_> = call.query.iter().map(|(it, _)| it.to_ascii_lowercase()).collect();
        let makes = match call.method {
            Method::PUT => parameters.iter().all(|name| name.starts_with("x-amz-")),
            Method::POST => parameters.iter().any(|name| name == "uploads"),
            _ => false,
        };
        if !makes {
            return;
        }
        let said = call.headers.keys().map(HeaderName::as_str);
        let said: Vec<_> = said.chain(parameters.iter().map(String::as_str)).map(group).collect();
        let unsaid = self.0.iter().filter(|(name, _)| !said.contains(&group(name.as_str())));
        call.headers.extend(unsaid.map(|(name, value)| (name.clone(), value.clone())));
    }
}

fn group(name: &str) -> Option<usize> {
    GROUPS.iter().position(|group| group.iter().any(|it| name.starts_with(it)))
}
