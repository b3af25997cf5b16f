// SPDX-License-Identifier: Apache-2.0
//! ListBuckets, HeadBucket and GetBucketLocation. A bucket's region and creation date are fetched
//! from the store once. If the store does not provide them, the reply is built from the mount
//! record. These requests must not fail, because clients send them before reading cached data.

use std::collections::BTreeSet;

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
    let first = |it: &MountRecord| Some(it.name.directory().split('/').nth(1)?.to_owned());
    let mut names =
        BTreeSet::from_iter(mounts.iter().filter_map(first).filter(|it| !it.is_empty()));
    if state.filesystem.mount_points().has_root() {
        names.extend(state.top_directories().await?);
    }
    let is_wanted = |name: &String| {
        name.starts_with(prefix)
            && name.as_str() > after
            && !name.starts_with("--")
            && state.filesystem.visibility().lists_mount(&checked.caller, name)
    };
    let mut page = Vec::from_iter(names.into_iter().filter(is_wanted));
    let has_more = page.len() > max;
    page.truncate(max);
    let dates = page.iter().map(async |name| {
        creation_date(state, checked, mounts.iter().find(|it| it.name.as_str() == name)?).await
    });
    let dates = join_all(dates).await;
    let mut document = XmlWriter::new("ListAllMyBucketsResult");
    write_owner(&mut document);
    document.open("Buckets");
    let mut last = "";
    for (name, date) in page.iter().zip(dates) {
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
pub(crate) async fn head(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let record = mount_of(state, checked, Operation::HeadBucket).await?;
    let mut reply = Reply::new(s3s::Body::empty());
    reply.headers_mut().put(REGION_HEADER, record.as_ref().map_or(DEFAULT_REGION, region));
    Ok(reply)
}

/// Handles GetBucketLocation. An empty constraint means `us-east-1`.
pub(crate) async fn location(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let operation = Operation::GetBucketLocation;
    let Some(record) = mount_of(state, checked, operation).await? else {
        return Ok(xml_reply(XmlWriter::new("LocationConstraint").finish("LocationConstraint")));
    };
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

/// Returns the mount that the request's bucket is, or `None` if it is another directory.
async fn mount_of(
    state: &S3State,
    CheckedRequest { call, .. }: &CheckedRequest<'_>,
    operation: Operation,
) -> Result<Option<MountRecord>, ErrorReply> {
    if state.is_directory_bucket(call.address.bucket()) {
        return state.check_directory_bucket(call.address.bucket()).await.map(|()| None);
    }
    write::target_mount(state, call, operation).map(Some)
}

fn region(record: &MountRecord) -> &str {
    record.bucket.as_ref().and_then(|bucket| bucket.region.as_deref()).unwrap_or(DEFAULT_REGION)
}
