// SPDX-License-Identifier: Apache-2.0
//! Tests of what the three kinds of multipart upload share: caching of parts, completion,
//! invalidation and abort.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, future::ready, stream};
use http::{HeaderMap, Method};
use larder_core::{Attributes, ByteRange, Clock, ErrorKind, Freshness, RangeSpec, Result, Version};
use larder_protocol::wire::{
    service::{AdminService, WriteService},
    write::{
        ByteStream, Effect, FilePart, ForwardRequest, OpenUpload, Precondition, ReadPart,
        UploadRequest,
    },
};

use crate::{
    fixture::{FixtureOptions, WorkerFixture, path, random_bytes},
    s3_server::{self, Bucket, UPLOAD_ID, etag},
};

const KEY: &str = "file";
const OLD: &[u8] = b"the previous version";
/// Not a multiple of the page size, so that neighbouring parts share a page.
const PART: usize = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Forwarded,
    Open,
    Resumable,
}

/// A worker that has cached the old version of the file, and never revalidates it.
struct Setup {
    fixture: WorkerFixture,
    bucket: Arc<Mutex<Bucket>>,
}

/// An upload in progress, whose parts the test sends one by one.
struct Upload<'a> {
    setup: &'a Setup,
    /// `None` if the upload is forwarded.
    open: Option<Box<dyn OpenUpload>>,
}

impl Setup {
    async fn new() -> Self {
        let (bucket, store) = s3_server::start().await;
        bucket.lock().unwrap().object = OLD.to_vec();
        let fixture = WorkerFixture::new(FixtureOptions {
            storage: Some(store),
            is_writable: true,
            freshness: Freshness::Immutable,
            ..FixtureOptions::default()
        });
        let setup = Self { fixture, bucket };
        assert_eq!(setup.read().await.0, OLD);
        setup
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }

    /// Returns the file, and whether it came from the cache.
    async fn read(&self) -> (Vec<u8>, bool) {
        let before = self.bucket().gets;
        let (_, bytes) = self.fixture.read(KEY, RangeSpec::All).await.unwrap();
        (bytes, self.bucket().gets == before)
    }

    async fn begin(&self, kind: Kind) -> Upload<'_> {
        if kind == Kind::Forwarded {
            self.forward(Method::POST, &[("uploads", "")], &[], Effect::None).await;
            return Upload { setup: self, open: None };
        }
        let open = self.fixture.worker.begin_upload(path(KEY), Attributes::default(), None).await;
        Upload { setup: self, open: Some(open.unwrap()) }
    }

    /// Uploads a file of three parts, the last before the second.
    async fn upload(&self, kind: Kind, file: &[u8], only_if: Option<Precondition>) -> Result<()> {
        if kind == Kind::Resumable {
            let request = UploadRequest { only_if, ..resumable(file) };
            return self.fixture.worker.upload(request).await.map(drop);
        }
        let upload = self.begin(kind).await;
        for number in [1, 3, 2] {
            upload.send(number, file).await;
        }
        upload.complete(file, only_if).await
    }

    async fn forward(&self, method: Method, query: &[(&str, &str)], bytes: &[u8], effect: Effect) {
        let request = ForwardRequest {
            mount: path(KEY).mount,
            name: Some(KEY.to_owned()),
            method,
            query: query.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect(),
            headers: HeaderMap::new(),
            length: bytes.len() as u64,
            body: body(bytes),
            trailer: None,
            effect,
            signer: None,
        };
        let reply = self.fixture.worker.forward(request).await.unwrap();
        assert!(reply.status.is_success(), "{}", reply.status);
        reply.body.try_collect::<Vec<_>>().await.unwrap();
    }

    async fn resident_bytes(&self) -> usize {
        self.fixture.worker.report().await.unwrap().resident_bytes as usize
    }
}

impl Upload<'_> {
    async fn send(&self, number: u32, file: &[u8]) {
        let start = (number as usize - 1) * PART;
        let end = file.len().min(start + PART);
        if let Some(open) = &self.open {
            let range = ByteRange::new(start as u64, end as u64);
            let read = reader(file);
            let read_for_checksum = reader(file);
            return open
                .send(FilePart { number, range, read, read_for_checksum, final_length: None })
                .await
                .unwrap();
        }
        let effect = Effect::Part { key: path(KEY).key, upload: UPLOAD_ID.to_owned(), number };
        let query = [("partNumber", &*number.to_string()), ("uploadId", UPLOAD_ID)];
        self.setup.forward(Method::PUT, &query, &file[start..end], effect).await;
    }

    async fn complete(self, file: &[u8], only_if: Option<Precondition>) -> Result<()> {
        if let Some(open) = self.open {
            return open.complete(file.len() as u64, only_if).await.map(drop);
        }
        let key = path(KEY).key;
        let upload = UPLOAD_ID.to_owned();
        let parts = (1..).zip(file.chunks(PART).map(etag)).collect();
        let effect = Effect::Complete { key, upload, parts, etag: None };
        self.setup.forward(Method::POST, &[("uploadId", UPLOAD_ID)], b"<parts/>", effect).await;
        Ok(())
    }

    async fn abort(self) {
        if self.open.is_none() {
            let effect = Effect::Abort { upload: UPLOAD_ID.to_owned() };
            self.setup.forward(Method::DELETE, &[("uploadId", UPLOAD_ID)], &[], effect).await;
        }
    }
}

fn file(seed: u64) -> Vec<u8> {
    random_bytes(2 * PART + 777, seed)
}

fn body(bytes: &[u8]) -> ByteStream {
    stream::iter([Ok(Bytes::copy_from_slice(bytes))]).boxed()
}

fn reader(file: &[u8]) -> ReadPart {
    let file = file.to_vec();
    Arc::new(move |range| ready(Ok(body(&file[range.start as usize..range.end as usize]))).boxed())
}

fn resumable(file: &[u8]) -> UploadRequest {
    UploadRequest {
        path: path(KEY),
        length: file.len() as u64,
        attributes: Attributes::default(),
        only_if: None,
        resume_id: None,
        read: reader(file),
        record_id: Arc::new(|_| ready(Ok(())).boxed()),
    }
}

async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    let clock = Clock::system();
    while !holds().await {
        assert!(clock.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        clock.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_completion_replaces_the_cached_version_and_only_a_job_caches_nothing() {
    for kind in [Kind::Forwarded, Kind::Open, Kind::Resumable] {
        let setup = Setup::new().await;
        setup.upload(kind, &file(1), None).await.unwrap();
        assert!(setup.bucket().object == file(1), "{kind:?}");
        assert!(setup.read().await == (file(1), kind != Kind::Resumable), "{kind:?}");
    }
}

#[tokio::test]
async fn a_part_that_is_sent_again_replaces_the_cached_one() {
    for kind in [Kind::Forwarded, Kind::Open] {
        let setup = Setup::new().await;
        let upload = setup.begin(kind).await;
        for (number, seed) in [(1, 1), (2, 2), (3, 1), (2, 1)] {
            upload.send(number, &file(seed)).await;
        }
        upload.complete(&file(1), None).await.unwrap();
        assert!(setup.read().await == (file(1), true), "{kind:?}");
    }
}

#[tokio::test]
async fn a_retried_part_is_cached_as_its_last_attempt_read_it() {
    let setup = Setup::new().await;
    let upload = setup.begin(Kind::Open).await.open.unwrap();
    let length = file(1).len() as u64;
    setup.bucket().fails_next_part = true;
    let bucket = Arc::clone(&setup.bucket);
    let read: ReadPart = Arc::new(move |range| {
        reader(&file(if bucket.lock().unwrap().fails_next_part { 2 } else { 1 }))(range)
    });
    let range = ByteRange::new(0, length);
    let read_for_checksum = Arc::clone(&read);
    upload
        .send(FilePart { number: 1, range, read, read_for_checksum, final_length: None })
        .await
        .unwrap();
    upload.complete(length, None).await.unwrap();
    assert!(setup.read().await == (file(1), true));
}

#[tokio::test]
async fn a_file_is_not_cached_if_a_part_was_replaced_through_another_node() {
    let setup = Setup::new().await;
    let upload = setup.begin(Kind::Forwarded).await;
    for (number, seed) in [(1, 1), (2, 2), (3, 1)] {
        upload.send(number, &file(seed)).await;
    }
    setup.bucket().upload.as_mut().unwrap().insert(2, file(1)[PART..2 * PART].to_vec());
    upload.complete(&file(1), None).await.unwrap();
    assert!(setup.read().await == (file(1), false));
}

#[tokio::test]
async fn a_file_that_changes_during_the_upload_fails_the_precondition() {
    for kind in [Kind::Open, Kind::Resumable] {
        let setup = Setup::new().await;
        let only_if = Some(Precondition::Matches(Version::from_etag(&etag(OLD))));
        let bucket = Arc::clone(&setup.bucket);
        let overwrite = move || bucket.lock().unwrap().object = b"from another writer".to_vec();
        let result = if kind == Kind::Open {
            overwrite();
            setup.upload(kind, &file(1), only_if).await
        } else {
            let record_id = Arc::new(move |_| {
                overwrite();
                ready(Ok(())).boxed()
            });
            let request = UploadRequest { only_if, record_id, ..resumable(&file(1)) };
            setup.fixture.worker.upload(request).await.map(drop)
        };
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Stale, "{kind:?}");
        assert_eq!(setup.bucket().object, b"from another writer", "{kind:?}");
    }
}

#[tokio::test]
async fn an_abort_frees_the_parts_in_the_store_and_in_the_cache() {
    for kind in [Kind::Forwarded, Kind::Open] {
        let setup = Setup::new().await;
        let upload = setup.begin(kind).await;
        upload.send(1, &file(1)).await;
        eventually("the part is cached", async || setup.resident_bytes().await >= PART).await;
        upload.abort().await;
        eventually("the part is dropped", async || setup.resident_bytes().await < PART / 2).await;
        eventually("the upload is aborted", async || setup.bucket().upload.is_none()).await;
        assert_eq!(setup.read().await.0, OLD);
    }
}

#[tokio::test]
async fn an_interrupted_resumable_upload_stays_until_it_is_aborted() {
    let setup = Setup::new().await;
    let id = Arc::new(Mutex::new(String::new()));
    let recorded = Arc::clone(&id);
    let record_id = Arc::new(move |id| {
        *recorded.lock().unwrap() = id;
        ready(Ok(())).boxed()
    });
    let read = Arc::new(|_| ready(Err(larder_core::Error::stale("the source changed"))).boxed());
    let request = UploadRequest { read, record_id, ..resumable(&file(1)) };
    setup.fixture.worker.upload(request).await.unwrap_err();
    assert!(setup.bucket().upload.is_some());
    let id = id.lock().unwrap().clone();
    setup.fixture.worker.abort_upload(path(KEY), id).await.unwrap();
    assert!(setup.bucket().upload.is_none());
}
