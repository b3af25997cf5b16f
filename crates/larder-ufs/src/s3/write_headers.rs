// SPDX-License-Identifier: Apache-2.0
//! Default headers that a mount adds to every object it creates, e.g. because the bucket policy
//! requires them. Headers set by the writer take precedence.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use larder_core::{Error, Result};

use super::client::S3Call;

/// The name prefixes allowed for default headers, in groups of related headers. If a request sets
/// any header of a group, no default from that group is added.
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
            // SSE-C is not allowed: the key is a secret, and every read would need it too.
            let is_known =
                |it: &HeaderName| group(it.as_str()).is_some() && !it.as_str().contains("customer");
            let name = HeaderName::try_from(text).ok().filter(is_known).ok_or_else(|| {
                let known = GROUPS.concat().join(", ");
                Error::invalid(format!(
                    "write_headers cannot set '{text}'; names must start with one of {known}, and \
                     customer keys are not supported"
                ))
            })?;
            let wrong = |_| {
                Error::invalid(format!(
                    "write_headers: the value of '{text}' must be a single line"
                ))
            };
            Ok((name, HeaderValue::from_bytes(value.as_bytes()).map_err(wrong)?))
        };
        settings.iter().map(header).collect::<Result<_>>().map(Self)
    }

    /// Adds the default headers if `call` creates an object or starts a multipart upload.
    pub(super) fn add_to(&self, call: &mut S3Call<'_>) {
        if self.0.is_empty() || !call.creates_object() {
            return;
        }
        // Check the query parameters too, because presigned requests carry their headers there.
        let parameters: Vec<_> = call.query.iter().map(|(it, _)| it.to_ascii_lowercase()).collect();
        let present = call.headers.keys().map(HeaderName::as_str);
        let present: Vec<_> =
            present.chain(parameters.iter().map(String::as_str)).map(group).collect();
        let missing = self.0.iter().filter(|(name, _)| !present.contains(&group(name.as_str())));
        call.headers.extend(missing.map(|(name, value)| (name.clone(), value.clone())));
    }
}

fn group(name: &str) -> Option<usize> {
    GROUPS.iter().position(|group| group.iter().any(|it| name.starts_with(it)))
}
