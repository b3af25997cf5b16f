// SPDX-License-Identifier: Apache-2.0
//! ListBuckets, HeadBucket, GetBucketLocation. A store is asked once where a bucket lies and when
//! it was made. Where it does not say, the answer is made of the mount's record: clients ask these
//! before they read what is cached.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use http::{HeaderName, header};
use http_body_util::BodyExt;
use larder_client::MountRecord;
use larder_core::{ErrorKind, MountName};
use tokio::{sync::OnceCell, time::timeout};

use crate::{
    face::{CheckedRequest, Face, Reply},
    headers::Heading,
    operation::Operation,
    refusal::Refusal,
    write::{self, ask_store},
    xml::Document,
};

/// Where a bucket lies of which nothing else is known; signatures for any region are taken.
const REGION: &str = "us-east-1";
const REGION_HEADER: HeaderName = HeaderName::from_static("x-amz-bucket-region");
/// The same for its date: clients want one that does not move.
const CREATED: &str = "1970-01-01T00:00:00.000Z";
/// How long a store may take to tell either.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Buckets of one answer at most, as at S3.
const BUCKETS_MAX: usize = 10_000;

/// What stores have answered; `None` inside: that they do not tell.
#[derive(Debug, Default)]
pub(crate) struct Told(Mutex<HashMap<(MountName, &'static str), Answer>>);

type Answer = Arc<OnceCell<Option<String>>>;

impl Told {
    /// `asked` gives `None` where the store gave no answer; then the next client asks again.
    async fn once(
        &self,
        record: &MountRecord,
        operation: Operation,
        asked: impl Future<Output = Option<Option<String>>>,
    ) -> Option<String> {
        let key = (record.name.clone(), operation.name());
        let answer = Arc::clone(
            self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default(),
        );
        let told = answer.get_or_try_init(|| async { asked.await.ok_or(()) });
        timeout(ANSWER_WAIT_MAX, told).await.ok()?.ok()?.clone()
    }
}

/// Answers ListBuckets.
pub(crate) async fn list(face: &Face, checked: &CheckedRequest<'_>) -> Result<Reply, Refusal> {
    let query = &checked.call.query;
    let max = match query.get("max-buckets") {
        None => BUCKETS_MAX,
        Some(text) => match text.parse() {
            Ok(max) if (1..=BUCKETS_MAX).contains(&max) => max,
            _ => {
                let message = format!("max-buckets must be between 1 and {BUCKETS_MAX}");
                return Err(Refusal::argument("max-buckets", text, message));
            }
        },
    };
    let prefix = query.get("prefix").unwrap_or("");
    let after = query.get("continuation-token").unwrap_or("");
    let mounts = face.filesystem.mounts();
    let is_wanted = |name: &str| name.starts_with(prefix) && name > after;
    let mut page: Vec<&MountRecord> =
        mounts.iter().filter(|it| is_wanted(it.name.as_str())).collect();
    let has_more = page.len() > max;
    page.truncate(max);
    let dates = join_all(page.iter().map(|record| created(face, checked, record))).await;
    let mut document = Document::new("ListAllMyBucketsResult");
    write_owner(&mut document);
    document.open("Buckets");
    let mut last = "";
    for (record, date) in page.iter().zip(dates) {
        let name = record.name.as_str();
        document.open("Bucket");
        document.text("Name", name);
        document.text("CreationDate", date.as_deref().unwrap_or(CREATED));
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
    Ok(to_reply(document.finish("ListAllMyBucketsResult")))
}

async fn created(
    face: &Face,
    checked: &CheckedRequest<'_>,
    record: &MountRecord,
) -> Option<String> {
    if let Some(known) = &record.bucket.as_ref()?.created {
        return Some(known.clone());
    }
    let asked = async {
        match face.filesystem.created(&checked.caller, &record.name).await {
            Err(error) if error.kind() != ErrorKind::Denied => None,
            told => Some(told.ok().flatten()),
        }
    };
    face.buckets.once(record, Operation::ListBuckets, asked).await
}

/// Answers HeadBucket.
pub(crate) fn head(face: &Face, checked: &CheckedRequest<'_>) -> Result<Reply, Refusal> {
    let record = write::record(face, checked.call, Operation::HeadBucket)?;
    let mut reply = Reply::new(s3s::Body::empty());
    reply.headers_mut().put(REGION_HEADER, region(&record));
    Ok(reply)
}

/// Answers GetBucketLocation: an empty constraint is `us-east-1`.
pub(crate) async fn location(face: &Face, checked: &CheckedRequest<'_>) -> Result<Reply, Refusal> {
    let operation = Operation::GetBucketLocation;
    let record = write::record(face, checked.call, operation)?;
    let asked = async {
        let reply = ask_store(face, operation, checked).await.ok();
        let body = reply.filter(|it| !it.status().is_server_error())?.into_body().collect().await;
        let document = String::from_utf8(body.ok()?.to_bytes().into()).ok();
        Some(document.filter(|it| it.contains("<LocationConstraint")))
    };
    let told = face.buckets.once(&record, operation, asked).await;
    Ok(to_reply(told.unwrap_or_else(|| {
        let mut document = Document::new("LocationConstraint");
        document.content(Some(region(&record)).filter(|it| *it != REGION).unwrap_or_default());
        document.finish("LocationConstraint")
    })))
}

fn region(record: &MountRecord) -> &str {
    record.bucket.as_ref().and_then(|bucket| bucket.region.as_deref()).unwrap_or(REGION)
}

/// The owner of everything.
pub(crate) fn write_owner(document: &mut Document) {
    document.open("Owner");
    document.text("ID", "larder");
    document.text("DisplayName", "larder");
    document.close("Owner");
}

/// A reply that is a document.
pub(crate) fn to_reply(document: String) -> Reply {
    let mut reply = Reply::new(s3s::Body::from(document));
    let value = http::HeaderValue::from_static("application/xml");
    reply.headers_mut().insert(header::CONTENT_TYPE, value);
    reply
}
