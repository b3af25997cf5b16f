// SPDX-License-Identifier: Apache-2.0
//! ListBuckets, HeadBucket and GetBucketLocation. A bucket's region and creation date are fetched
//! from the store once. If the store does not provide them, the reply is built from the mount
//! record. These requests must not fail, because clients send them before reading cached data.

use futures::future::join_all;
use http::HeaderName;
use http_body_util::BodyExt;
use larder_client::MountRecord;
use larder_core::ErrorKind;
use larder_xml::XmlWriter;

use crate::{
    error::ErrorReply,
    headers::HeaderSink,
    list::{write_owner, xml_reply},
    operation::Operation,
    state::{CheckedRequest, Reply, S3State},
    write::{self, forward_read},
};

/// The region reported when the real one is unknown. Signatures for any region are accepted.
const DEFAULT_REGION: &str = "us-east-1";
const REGION_HEADER: HeaderName = HeaderName::from_static("x-amz-bucket-region");
/// The creation date reported when the real one is unknown. Clients expect a stable value.
const DEFAULT_CREATED: &str = "1970-01-01T00:00:00.000Z";
/// Maximum number of buckets per reply, as in S3.
const BUCKETS_MAX: usize = 10_000;

/// Handles ListBuckets.
pub(crate) async fn list(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let query = &checked.call.query;
    let max = match query.get("max-buckets") {
        None => BUCKETS_MAX,
        Some(text) => match text.parse() {
            Ok(max) if (1..=BUCKETS_MAX).contains(&max) => max,
            _ => {
                let message = format!("max-buckets must be between 1 and {BUCKETS_MAX}");
                return Err(ErrorReply::argument("max-buckets", text, message));
            }
        },
    };
    let prefix = query.get("prefix").unwrap_or("");
    let after = query.get("continuation-token").unwrap_or("");
    let mounts = state.filesystem.mounts();
    let is_wanted = |name: &str| {
        name.starts_with(prefix)
            && name > after
            && state.filesystem.visibility().lists_mount(&checked.caller, name)
    };
    let mut page: Vec<&MountRecord> =
        mounts.iter().filter(|it| is_wanted(it.name.as_str())).collect();
    let has_more = page.len() > max;
    page.truncate(max);
    let dates = join_all(page.iter().map(|record| creation_date(state, checked, record))).await;
    let mut document = XmlWriter::new("ListAllMyBucketsResult");
    write_owner(&mut document);
    document.open("Buckets");
    let mut last = "";
    for (record, date) in page.iter().zip(dates) {
        let name = record.name.as_str();
        document.open("Bucket");
        document.text("Name", name);
        document.text("CreationDate", date.as_deref().unwrap_or(DEFAULT_CREATED));
        document.close("Bucket");
        last = name;
    }
    document.close("Buckets");
    if has_more {
        document.text("ContinuationToken", last);
    }
    if query.has("prefix") {
        document.text("Prefix", prefix);
    }
    Ok(xml_reply(document.finish("ListAllMyBucketsResult")))
}

async fn creation_date(
    state: &S3State,
    checked: &CheckedRequest<'_>,
    record: &MountRecord,
) -> Option<String> {
    if let Some(known) = &record.bucket.as_ref()?.created {
        return Some(known.clone());
    }
    let fetch = async {
        match state.filesystem.created(&checked.caller, &record.name).await {
            Err(error) if error.kind() != ErrorKind::Denied => None,
            fetched => Some(fetched.ok().flatten()),
        }
    };
    state.buckets.get_or_fetch(record, Operation::ListBuckets, fetch).await
}

/// Handles HeadBucket.
pub(crate) fn head(state: &S3State, checked: &CheckedRequest<'_>) -> Result<Reply, ErrorReply> {
    let record = write::target_mount(state, checked.call, Operation::HeadBucket)?;
    let mut reply = Reply::new(s3s::Body::empty());
    reply.headers_mut().put(REGION_HEADER, region(&record));
    Ok(reply)
}

/// Handles GetBucketLocation. An empty constraint means `us-east-1`.
pub(crate) async fn location(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let operation = Operation::GetBucketLocation;
    let record = write::target_mount(state, checked.call, operation)?;
    let fetch = async {
        let reply = forward_read(state, operation, checked).await.ok();
        let body = reply.filter(|it| !it.status().is_server_error())?.into_body().collect().await;
        let document = String::from_utf8(body.ok()?.to_bytes().into()).ok();
        Some(document.filter(|it| it.contains("<LocationConstraint")))
    };
    let fetched = state.buckets.get_or_fetch(&record, operation, fetch).await;
    Ok(xml_reply(fetched.unwrap_or_else(|| {
        let mut document = XmlWriter::new("LocationConstraint");
        document
            .content(Some(region(&record)).filter(|it| *it != DEFAULT_REGION).unwrap_or_default());
        document.finish("LocationConstraint")
    })))
}

fn region(record: &MountRecord) -> &str {
    record.bucket.as_ref().and_then(|bucket| bucket.region.as_deref()).unwrap_or(DEFAULT_REGION)
}
