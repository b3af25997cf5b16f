// SPDX-License-Identifier: Apache-2.0
//! Finds the objects that a message names: in S3's own format, which MinIO and Ceph share, in the
//! format of EventBridge or CloudTrail, or in any of these formats inside an SNS envelope.

use std::collections::BTreeSet;

use larder_control::check_json_size;
use larder_core::{Error, Result};
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// Maximum number of JSON values in a message. An event has about 30.
const VALUES_MAX: usize = 250_000;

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
    let read = |text: &[u8]| {
        check_json_size(text, VALUES_MAX)?;
        serde_json::from_slice::<Value>(text).map_err(|_| invalid())
    };
    let mut json = read(message)?;
    if let Some(inner) = json["Message"].as_str() {
        json = read(inner.as_bytes())?;
    }
    match json["Records"].as_array() {
        Some(records) => Ok(records.iter().filter_map(|record| event(&record["s3"])).collect()),
        None if json["source"] == "aws.s3" => from_event_bridge(&json["detail"]),
        None if json["Event"] == "s3:TestEvent" => Ok(Vec::new()),
        None => Err(invalid()),
    }
}

fn from_event_bridge(detail: &Value) -> Result<Vec<Event>> {
    let Some(call) = detail["eventName"].as_str() else {
        let unnamed = || Error::invalid("the EventBridge event names no object");
        return event(detail).map(|it| vec![it]).ok_or_else(unnamed);
    };
    // CloudTrail also reports reads, including those that an event makes Larder send.
    if detail["readOnly"] == true {
        return Ok(Vec::new());
    }
    let text = |name| detail["requestParameters"][name].as_str().map(str::to_owned);
    let event = text("bucketName").zip(text("key"));
    event.map(|(bucket, key)| vec![Event { bucket, keys: [key].into() }]).ok_or_else(|| {
        Error::invalid(format!(
            "the CloudTrail event {call:.50} names no object; send the bucket's own events instead"
        ))
    })
}

fn event(json: &Value) -> Option<Event> {
    let bucket = json["bucket"]["name"].as_str()?;
    let key = json["object"]["key"].as_str()?;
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
    fn a_cloudtrail_event_is_applied_unless_it_is_a_read() {
        let parsed = |name, is_read, parameters| {
            let detail =
                json!({"eventName": name, "readOnly": is_read, "requestParameters": parameters});
            parse(json!({"source": "aws.s3", "detail": detail}).to_string().as_bytes())
        };
        let object = json!({"bucketName": "b", "key": "a+b"});
        let expected = [Event { bucket: "b".to_owned(), keys: ["a+b".to_owned()].into() }];
        assert_eq!(parsed("PutObject", false, object.clone()).unwrap(), expected);
        assert_eq!(parsed("GetObject", true, object).unwrap(), []);
        assert!(parsed("DeleteObjects", false, json!({"bucketName": "b"})).is_err());
    }

    #[test]
    fn only_a_test_event_may_name_nothing() {
        assert_eq!(parse(br#"{"Service": "Amazon S3", "Event": "s3:TestEvent"}"#).unwrap(), []);
        for message in
            ["", "[]", "{}", r#"{"Message": "hello"}"#, r#"{"source": "aws.s3"}"#, "<xml/>"]
        {
            assert!(parse(message.as_bytes()).is_err(), "{message}");
        }
    }
}
