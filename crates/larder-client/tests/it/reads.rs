// SPDX-License-Identifier: Apache-2.0
//! Tests that reads return the correct bytes on every read path, even with corrupt pages.

use std::sync::Arc;

use futures::TryStreamExt;
use larder_client::{Caller, Filesystem, ReadOptions};
use larder_core::{ByteRange, ErrorKind, PageIndex, RangeSpec, Result};

use crate::mock_worker::{MockWorker, PAGE, filesystem, noise, path};

async fn read(filesystem: &Arc<Filesystem>, key: &str, span: RangeSpec) -> Result<Vec<u8>> {
    let options = ReadOptions { span, ..ReadOptions::default() };
    let stream = filesystem.read(&Caller::larder(), &path(key), options).await?;
    let pieces: Vec<bytes::Bytes> = stream.into_stream().try_collect().await?;
    Ok(pieces.concat())
}

#[tokio::test]
async fn async_and_blocking_reads_give_the_same_bytes() {
    let worker = Arc::new(MockWorker::default());
    let bytes = noise(10 * PAGE + 77);
    worker.put("file", &bytes);
    let filesystem = filesystem(&worker);
    let handle = Arc::new(filesystem.open(&Caller::larder(), &path("file")).await.unwrap());
    let edges = [0, 1, PAGE - 1, PAGE, PAGE + 1, 3 * PAGE, 9 * PAGE + 5, bytes.len() - 1];
    for start in edges {
        for end in edges.into_iter().chain([bytes.len(), bytes.len() + 1000]) {
            if end <= start {
                continue;
            }
            let expected = &bytes[start..end.min(bytes.len())];
            let range = ByteRange::new(start as u64, end as u64);
            let got = read(&filesystem, "file", RangeSpec::Range(range)).await.unwrap();
            assert!(got == expected, "async {start}..{end}");
            let blocking = Arc::clone(&filesystem);
            let handle = Arc::clone(&handle);
            let task = tokio::task::spawn_blocking(move || {
                let mut into = vec![0; end - start];
                let count = blocking.read_at(&handle, start as u64, &mut into).unwrap();
                into.truncate(count);
                into
            });
            assert!(task.await.unwrap() == expected, "blocking {start}..{end}");
        }
    }
    assert!(
        read(&filesystem, "file", RangeSpec::From(bytes.len() as u64)).await.unwrap().is_empty()
    );
}

#[tokio::test]
async fn corrupt_pages_are_reported_and_never_served() {
    let worker = Arc::new(MockWorker::default());
    let bytes = noise(6 * PAGE);
    worker.put("file", &bytes);
    let filesystem = filesystem(&worker);
    *worker.corrupt.lock().unwrap() = vec![PageIndex(0), PageIndex(4)];
    assert!(read(&filesystem, "file", RangeSpec::All).await.unwrap() == bytes);
    let suspects: Vec<_> =
        worker.reads.lock().unwrap().iter().map(|request| request.suspects.clone()).collect();
    assert_eq!(suspects, [vec![], vec![PageIndex(0)], vec![PageIndex(4)]]);
    let resumed = worker.reads.lock().unwrap()[2].span;
    assert_eq!(resumed, RangeSpec::Range(ByteRange::new(4 * PAGE as u64, 6 * PAGE as u64)));

    *worker.corrupt.lock().unwrap() = vec![PageIndex(2)];
    let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let mut into = vec![0; bytes.len()];
    let count = filesystem.read_into(&handle, 0, &mut into).await.unwrap();
    assert!(into[..count] == bytes);
}

#[tokio::test]
async fn a_body_that_ends_early_is_an_error_not_a_short_file() {
    let worker = Arc::new(MockWorker::default());
    worker.put("file", &noise(6 * PAGE));
    let filesystem = filesystem(&worker);
    *worker.chunks_max.lock().unwrap() = Some(3);
    let error = read(&filesystem, "file", RangeSpec::All).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let error = filesystem.read_into(&handle, 0, &mut vec![0; 6 * PAGE]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_reader_that_does_not_poll_holds_one_buffer() {
    let worker = Arc::new(MockWorker::default());
    worker.put("file", &noise(100 * PAGE));
    let filesystem = filesystem(&worker);
    let mut slow = Vec::new();
    for _ in 0..16 {
        let stream = filesystem
            .read(&Caller::larder(), &path("file"), ReadOptions::default())
            .await
            .unwrap();
        slow.push(stream);
    }
    let memory = filesystem.budget().used();
    assert!(memory <= 16 * 4 * PAGE as u64, "{memory} bytes for 16 readers");
    drop(slow);
    assert_eq!(filesystem.budget().used(), 0);
}

#[tokio::test]
async fn only_sequential_readers_fetch_ahead() {
    let worker = Arc::new(MockWorker::default());
    worker.put("file", &noise(100 * PAGE));
    let filesystem = filesystem(&worker);
    let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let mut into = vec![0; 4 * PAGE];
    for page in [0_u64, 4, 8, 12, 90, 94] {
        filesystem.read_into(&handle, page * PAGE as u64, &mut into).await.unwrap();
    }
    let ahead: Vec<u64> =
        worker.reads.lock().unwrap().iter().map(|request| request.ahead >> 10).collect();
    // Readahead (in KiB) starts at the third sequential read, since two may be a coincidence. It is
    // capped at a quarter of the 4 MiB budget.
    assert_eq!(ahead, [0, 0, 1024, 1024, 0, 0]);
}

#[tokio::test]
async fn readahead_stops_under_memory_pressure() {
    let worker = Arc::new(MockWorker::default());
    worker.put("file", &noise(100 * PAGE));
    let filesystem = filesystem(&worker);
    let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let mut slow = Vec::new();
    while filesystem.budget().used() <= 2 << 20 {
        slow.push(
            filesystem
                .read(&Caller::larder(), &path("file"), ReadOptions::default())
                .await
                .unwrap(),
        );
    }
    worker.reads.lock().unwrap().clear();
    let mut into = vec![0; 2 * PAGE];
    for page in [0_u64, 2, 4, 6, 8] {
        if page == 8 {
            slow.clear();
        }
        filesystem.read_into(&handle, page * PAGE as u64, &mut into).await.unwrap();
    }
    let ahead: Vec<u64> =
        worker.reads.lock().unwrap().iter().map(|request| request.ahead >> 10).collect();
    assert_eq!(ahead, [0, 0, 0, 0, 1024]);
}
