// SPDX-License-Identifier: Apache-2.0
//! Finds the objects that a message names: in S3's own format, which MinIO and Ceph share, in that
//! of EventBridge, or in either inside an SNS envelope.

use std::collections::BTreeSet;

use larder_core::{Error, Result};
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// An object that may have changed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) bucket: String,
    /// The key as it was sent, and decoded. S3 and MinIO form-encode keys, but Ceph does not.
    pub(crate) keys: BTreeSet<String>,
}

/// Returns the events of a message. A message that only tests the feed has none.
pub(crate) fn parse(message: &[u8]) -> Result<Vec<Event>> {
    let invalid = || Error::invalid("the message is not an S3 event notification in JSON");
    let mut json: Value = serde_json::from_slice(message).map_err(|_| invalid())?;
    if let Some(inner) = json["Message"].as_str() {
        json = serde_json::from_str(inner).map_err(|_| invalid())?;
    }
    match json["Records"].as_array() {
        Some(records) => Ok(records.iter().filter_map(|record| event(&record["s3"])).collect()),
        None if json["source"] == "aws.s3" => Ok(event(&json["detail"]).into_iter().collect()),
        None if json["Event"] == "s3:TestEvent" => Ok(Vec::new()),
        None => Err(invalid()),
    }
}

fn event(json: &Value) -> Option<Event> {
    let (bucket, key) = (json["bucket"]["name"].as_str()?, json["object"]["key"].as_str()?);
    let decode = |text: &str| percent_decode_str(text).decode_utf8().ok().map(String::from);
    let keys = [Some(key.to_owned()), decode(key), decode(&key.replace('+', " "))];
    Some(Event { bucket: bucket.to_owned(), keys: keys.into_iter().flatten().collect() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_envelope_yields_each_spelling_of_the_key() {
        let object = json!({"bucket": {"name": "b"}, "object": {"key": "a+b%2F%C3%A9"}});
        let direct = json!({"Records": [{"s3": object}, {"eventSource": "other"}]});
        let bridge = json!({"source": "aws.s3", "detail": object});
        let in_sns = json!({"Type": "Notification", "Message": direct.to_string()});
        for message in [direct, bridge, in_sns] {
            let keys = ["a+b%2F%C3%A9", "a+b/é", "a b/é"].map(str::to_owned).into();
            let expected = [Event { bucket: "b".to_owned(), keys }];
            assert_eq!(parse(message.to_string().as_bytes()).unwrap(), expected);
        }
    }

    #[test]
    fn only_a_test_event_may_name_nothing() {
        assert_eq!(parse(br#"{"Service": "Amazon S3", "Event": "s3:TestEvent"}"#).unwrap(), []);
        for message in ["", "[]", "{}", r#"{"Message": "hello"}"#, "<xml/>"] {
            assert!(parse(message.as_bytes()).is_err(), "{message}");
        }
    }
}
