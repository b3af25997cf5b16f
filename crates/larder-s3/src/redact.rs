// SPDX-License-Identifier: Apache-2.0
//! Removes the location of a mount from the error messages sent to clients. Clients should see only
//! the mount's name. Its endpoint, bucket, prefix and directory appear only in the log.

use larder_client::MountRecord;

use crate::{error::ErrorReply, state::S3State, target::ROOT_BUCKET};

/// Substrings that identify an AWS account, role or host.
const AMAZON: [&str; 4] = [":iam::", ":sts::", ":kms:", ".amazonaws."];

impl S3State {
    /// Returns `error` with the locations of these buckets removed from its message.
    pub(crate) fn redacted(&self, error: &ErrorReply, buckets: &[&str]) -> ErrorReply {
        let mounts = self.filesystem.mounts();
        let may_be_named = |it: &&MountRecord| {
            let has_part_of =
                |bucket: &&str| !bucket.is_empty() && it.name.overlap(bucket).is_some();
            buckets.contains(&ROOT_BUCKET) || buckets.iter().any(has_part_of)
        };
        let records = mounts.iter().filter(may_be_named);
        let message = records.fold(error.message.clone(), |text, it| redact(it, &text));
        ErrorReply { message, ..error.clone() }
    }
}

/// Returns `text` with the mount's location replaced by its name.
pub(crate) fn redact(record: &MountRecord, text: &str) -> String {
    let mount = record.name.as_str().trim_start_matches('/');
    let (scheme, location) = record.uri.split_once("://").unwrap_or_default();
    let location = location.trim_matches('/');
    if location.is_empty() {
        return text.to_owned();
    }
    // Replace a URI (with or without the endpoint) or a directory path.
    let mut text = replace(text, &format!("/{location}"), |leading| {
        let is_uri = leading.ends_with(":/") || leading.contains("://");
        (is_uri || (leading.is_empty() && scheme == "file"))
            .then(|| record.name.directory().trim_end_matches('/').to_owned())
    });
    let host = record.endpoint.as_deref().and_then(|it| it.split('/').nth(2));
    let host = host.filter(|it| it.contains(['.', ':']));
    let is_address = |word: &str| {
        let is_url =
            |(_, rest): (_, &str)| rest.starts_with(|c: char| c.is_alphanumeric() || c == '[');
        word.split_once("://").is_some_and(is_url)
            || AMAZON.into_iter().chain(host).any(|it| word.contains(it))
    };
    let words = text.split(' ').map(|word| if is_address(word) { "(the store)" } else { word });
    text = words.collect::<Vec<_>>().join(" ");
    if scheme == "file" {
        return text;
    }
    // Replace the bucket and prefix in text that came from the store. A key inside the mount may
    // contain the same path segments, and must stay intact.
    let is_key = |leading: &str| {
        let mut segments = leading.split(['/', ':']);
        segments.next_back();
        segments.any(|it| it == mount)
    };
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let location_prefix = format!("{location}/");
    text = replace(&text, &location_prefix, |leading| {
        (!is_key(leading)).then(|| format!("{leading}{mount}/"))
    });
    if !prefix.is_empty() {
        text = replace(&text, &format!("{prefix}/"), |leading| {
            (!is_key(leading)).then(|| leading.into())
        });
    }
    replace(&text, bucket, |leading| (!is_key(leading)).then(|| format!("{leading}{mount}")))
}

/// Replaces `name` in `text` wherever it is not part of a longer name. For each match, `make`
/// receives the characters before `name` in the same word. It returns the replacement for those
/// characters and `name` together, or `None` to leave them unchanged.
fn replace(text: &str, name: &str, make: impl Fn(&str) -> Option<String>) -> String {
    let is_letter = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    let mut result = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(name) {
        result.push_str(before);
        let is_longer = (result.ends_with(is_letter) && name.starts_with(is_letter))
            || (after.starts_with(is_letter) && name.ends_with(is_letter));
        let start = result.rfind([' ', '\'', '"', '(']).map_or(0, |at| at + 1);
        match make(&result[start..]).filter(|_| !is_longer) {
            Some(word) => result.replace_range(start.., &word),
            None => result.push_str(name),
        }
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use larder_core::{Freshness, MountName, StoreKind};

    use super::*;

    #[test]
    fn messages_name_the_mount_and_keep_its_keys() {
        let record = |uri: &str| MountRecord {
            name: MountName::new("lake").expect("valid name"),
            uri: uri.into(),
            kind: StoreKind::default(),
            endpoint: Some("http://store:9000".into()),
            bucket: None,
            freshness: Freshness::default(),
            is_freshness_chosen: false,
            stale_if_error: None,
            is_requester_paid: false,
            is_shared: false,
            is_writable: false,
            store_decides: None,
            prices: None,
        };
        for (message, shown) in [
            ("s3+http://store:9000/data/my team/a is gone", "/lake/a is gone"),
            ("s3://data/my team/data/a", "/lake/data/a"),
            ("bucket 'data' is not at http://store:9000", "bucket 'lake' is not at (the store)"),
            ("store:9000 failed on /data/my team/a", "(the store) failed on /lake/a"),
            ("arn:aws:iam::1:role/x may not get my team/a", "(the store) may not get a"),
            ("metadata of arn:aws:s3:::lake/data/a", "metadata of arn:aws:s3:::lake/data/a"),
        ] {
            assert_eq!(redact(&record("s3://data/my team"), message), shown);
        }
        let message = "file:///srv/files/a: can't open '/srv/files/a'";
        assert_eq!(redact(&record("file:///srv/files"), message), "/lake/a: can't open '/lake/a'");
    }
}
