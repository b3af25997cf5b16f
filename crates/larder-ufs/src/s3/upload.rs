// SPDX-License-Identifier: Apache-2.0
//! Objects written in parts. One whose upload fails is as it was: the upload is aborted, if need be
//! by the next start.

use std::{path::Path, sync::Arc, time::Duration};

use futures::future::OptionFuture;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use larder_core::{Error, Result};
use tokio::sync::Mutex;

use crate::{
    http::{ANSWER_WAIT_MAX, Outgoing},
    layer::meter::Meter,
};

use super::{
    client::{Call, Client},
    failure,
    guard::Guard,
    journal::{Begun, Journal},
    parts::{Origin, Parts, Sent, Upload},
    store::S3Store,
    write::Target,
    xml,
};

/// The wait before each try of an abort.
const ABORT_WAITS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
];
/// Bytes of the replies here at most.
const DOCUMENT_MAX: usize = 1 << 20;

impl S3Store {
    /// Uploads an object in parts; answers its ETag.
    pub(super) async fn put_parts(
        &self,
        target: &Target<'_>,
        headers: HeaderMap,
        origin: Origin<'_>,
        parts: Parts,
    ) -> Result<String> {
        let is_sent = matches!(origin, Origin::Body(_));
        let upload = &self.begin_upload(target, headers, is_sent).await?;
        let mut unfinished = Unfinished(Some(self.abort(target.name, upload)));
        let written = async {
            let journal = self.journal.get().map(|journal| journal.begin(target.name, upload));
            let begun = OptionFuture::from(journal).await.transpose()?;
            if let Some(abort) = &mut unfinished.0 {
                abort.begun = begun;
            }
            let sent = self
                .put_each_part(
                    Upload { target, id: upload, own_place: &Mutex::default() },
                    origin,
                    parts,
                )
                .await?;
            self.meter.count("write", self.complete_over(target, upload, sent)).await
        };
        let written = written.await;
        match (&written, unfinished.0.take()) {
            (Err(_), Some(abort)) => abort.run().await,
            (Ok(_), Some(Abort { begun: Some(begun), .. })) => begun.end().await,
            _ => {}
        }
        written
    }

    fn abort(&self, name: &str, upload: &str) -> Abort {
        Abort {
            client: Arc::clone(&self.client),
            meter: self.meter.clone(),
            name: name.to_owned(),
            upload: upload.to_owned(),
            begun: None,
        }
    }

    /// Writes uploads down in `directory` from now on, and aborts those that an earlier process
    /// left there.
    pub(crate) fn keep_journal(&self, directory: &Path) -> impl Future<Output = ()> + use<> {
        let place = format!("{}/{}", self.authority(), self.client.endpoint.bucket);
        let journal = Arc::new(Journal::new(directory, place));
        let left: Vec<Abort> = journal
            .left()
            .into_iter()
            .map(|begun| {
                let abort = self.abort(&begun.name, &begun.upload);
                Abort { begun: Some(begun), ..abort }
            })
            .collect();
        // Said once for each store.
        let _ = self.journal.set(journal);
        async move {
            for abort in left {
                tracing::info!(object = abort.name, "an upload that was cut off is aborted");
                abort.run().await;
            }
        }
    }

    /// Aborts an upload that is not written down. Should this process die before, the next start
    /// does it.
    pub(super) async fn abort_noted(&self, name: &str, upload: &str) {
        let journal = self.journal.get().map(|journal| journal.begin(name, upload));
        // Without a note it is aborted all the same.
        let begun = OptionFuture::from(journal).await.and_then(Result::ok);
        Abort { begun, ..self.abort(name, upload) }.run().await;
    }

    /// Makes an object of parts; answers its ETag.
    pub(super) async fn complete_over(
        &self,
        target: &Target<'_>,
        upload: &str,
        parts: Vec<Sent>,
    ) -> Result<String> {
        let part = |(number, Sent { etag, crc32 }): (u64, Sent)| {
            let etag = xml::escape(&etag);
            let sum = crc32.map_or_else(String::new, |sum| {
                format!("<ChecksumCRC32>{}</ChecksumCRC32>", xml::escape(&sum))
            });
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{sum}</Part>")
        };
        let list: String = (1..).zip(parts).map(part).collect();
        let list = &format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let complete = |condition| self.complete(target, upload, list, condition);
        self.over([Guard::CompleteAbsent, Guard::CompleteVersion], target, complete).await
    }

    async fn complete(
        &self,
        target: &Target<'_>,
        upload: &str,
        list: &str,
        condition: HeaderMap,
    ) -> Result<String> {
        let query = [("uploadId", upload)];
        let mut call = Call::new(Method::POST, Some(target.name)).query(&query);
        call.wait = Some(ANSWER_WAIT_MAX);
        call.headers = condition;
        call.headers.insert(CONTENT_LENGTH, HeaderValue::from(list.len()));
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        call.body = Outgoing::whole(list.to_owned());
        let reply = self.client.send(call).await?;
        if reply.status() != StatusCode::OK {
            return Err(self.client.refused(reply, target.what).await);
        }
        let done = self.done_inside(reply, "CompleteMultipartUploadResult", target.what).await?;
        Ok(done.text("ETag").unwrap_or_default().to_owned())
    }

    /// Two calls answer 200 before they know how they end; the document tells.
    pub(super) async fn done_inside(
        &self,
        reply: http::Response<hyper::body::Incoming>,
        expected: &str,
        what: &str,
    ) -> Result<xml::Element> {
        let document = self.document(reply).await?;
        let root = xml::parse(&document)?;
        if root.name() == expected {
            return Ok(root);
        }
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        let refusal = failure::Refusal::new(status, &HeaderMap::new(), &document);
        Err(refusal.into_error(what, &self.client.endpoint))
    }

    /// The store's name of an upload, by its answer to who began it.
    pub(super) async fn upload_begun(
        &self,
        reply: http::Response<hyper::body::Incoming>,
    ) -> Result<String> {
        let root = xml::parse(&self.document(reply).await?)?;
        let id = root.text("UploadId").filter(|id| !id.is_empty());
        id.map(str::to_owned)
            .ok_or_else(|| Error::unavailable("the store began an upload without giving its id"))
    }

    pub(super) async fn document(
        &self,
        reply: http::Response<hyper::body::Incoming>,
    ) -> Result<bytes::Bytes> {
        self.client.http.collect(reply.into_body(), DOCUMENT_MAX, ANSWER_WAIT_MAX).await
    }
}

/// A multipart upload under way: one that is dropped before its end (its caller went away) is
/// aborted in the background.
struct Unfinished(Option<Abort>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current();
        if let (Some(abort), Ok(runtime)) = (self.0.take(), runtime) {
            runtime.spawn(abort.run());
        }
    }
}

/// Gives back what a failed upload holds at the store.
struct Abort {
    client: Arc<Client>,
    meter: Meter,
    name: String,
    upload: String,
    begun: Option<Begun>,
}

impl Abort {
    /// Tries a few times, because a store may still be busy with the part that broke. Its own
    /// failure only costs space there, which a lifecycle rule frees.
    async fn run(self) {
        for wait in ABORT_WAITS {
            self.client.http.clock().sleep(wait).await;
            match self.meter.count("delete", self.once()).await {
                Ok(()) => {
                    if let Some(begun) = &self.begun {
                        begun.end().await;
                    }
                    return;
                }
                Err(error) => tracing::debug!(object = self.name, %error, "no abort yet"),
            }
        }
        tracing::warn!(object = self.name, "an upload could not be aborted at the store");
    }

    async fn once(&self) -> Result<()> {
        let query = [("uploadId", self.upload.as_str())];
        let call = Call::new(Method::DELETE, Some(&self.name)).query(&query);
        let reply = self.client.send(call).await?;
        if reply.status().is_success() || reply.status() == StatusCode::NOT_FOUND {
            return Ok(());
        }
        Err(self.client.refused(reply, &self.name).await)
    }
}
