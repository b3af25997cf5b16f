// SPDX-License-Identifier: Apache-2.0
//! Tests of repeated sub-page reads: each read verifies the bytes it returns, the worker is queried
//! only once, and corruption is detected.

use std::{os::unix::fs::FileExt, sync::Arc};

use larder_client::{Caller, FileHandle, Filesystem};
use larder_core::{Generations, PageIndex, Random};

use crate::mock_worker::{MockWorker, PAGE, filesystem, noise, path};

/// Pages 0, 2 and 4 are resident, the last of them short.
const LENGTH: usize = 4 * PAGE + 10_000;

struct Fixture {
    worker: Arc<MockWorker>,
    filesystem: Arc<Filesystem>,
    bytes: Vec<u8>,
    handle: FileHandle,
}

impl Fixture {
    async fn new(generations: Option<Arc<Generations>>) -> Self {
        let worker = Arc::new(MockWorker::default());
        let bytes = noise(LENGTH);
        worker.put("file", &bytes);
        *worker.generations.lock().unwrap() = generations;
        let filesystem = filesystem(&worker);
        let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
        Self { worker, filesystem, bytes, handle }
    }

    /// Reads a range and checks it against the expected bytes.
    async fn read(&self, offset: usize, length: usize) {
        let mut into = vec![0; length];
        let count = self.filesystem.read_into(&self.handle, offset as u64, &mut into).await;
        let expected = &self.bytes[offset..(offset + length).min(LENGTH)];
        assert_eq!(count.unwrap(), expected.len(), "{length} bytes at {offset}");
        assert!(&into[..expected.len()] == expected, "wrong bytes of {length} at {offset}");
    }

    fn flip(&self, at: usize) {
        self.worker.file("file").write_all_at(&[!self.bytes[at]], at as u64).unwrap();
    }

    fn request_count(&self) -> usize {
        self.worker.reads.lock().unwrap().len()
    }

    /// The pages that were reported as bad, over all reads.
    fn reported(&self) -> Vec<PageIndex> {
        let reads = self.worker.reads.lock().unwrap();
        reads.iter().flat_map(|request| request.suspects.clone()).collect()
    }
}

#[tokio::test]
async fn worker_is_queried_once_and_counts_every_read() {
    let generations = Arc::new(Generations::new(1));
    let fixture = Fixture::new(Some(Arc::clone(&generations))).await;
    for offset in [2 * PAGE, 2 * PAGE + 1, 2 * PAGE + 4095, 3 * PAGE - 1] {
        for length in [1, 100, 4096, 4097, 9000] {
            fixture.read(offset, length.min(3 * PAGE - offset)).await;
        }
    }
    fixture.read(2 * PAGE, PAGE).await;
    assert_eq!(fixture.request_count(), 1);
    generations.invalidate_all();
    fixture.read(2 * PAGE, 4096).await;
    assert_eq!(fixture.request_count(), 2, "the window was invalidated");
    fixture.read(2 * PAGE, 4096).await;
    assert_eq!(fixture.request_count(), 2);
    drop(fixture.handle);
    let (reads, bytes) = *fixture.worker.repeated.lock().unwrap();
    assert_eq!(reads, 4 * 5 + 1 - 1 + 1);
    assert_eq!(bytes as usize, (1 + 100 + 4096 + 4097 + 9000) * 3 - 1 + 5 + PAGE + 4096);
}

#[tokio::test]
async fn extents_without_validity_are_requested_each_time() {
    let fixture = Fixture::new(None).await;
    for _ in 0..3 {
        fixture.read(2 * PAGE + 5, 100).await;
    }
    assert_eq!(fixture.request_count(), 3);
}

#[tokio::test]
async fn closed_file_is_requested_again() {
    let fixture = Fixture::new(Some(Arc::new(Generations::new(1)))).await;
    fixture.read(2 * PAGE, 100).await;
    // Replace the file, which drops the last reference to the old one.
    fixture.worker.put("file", &fixture.bytes);
    fixture.read(2 * PAGE, 100).await;
    assert_eq!(fixture.request_count(), 2);
}

#[tokio::test]
async fn small_read_verifies_only_touched_blocks() {
    for generations in [Some(Arc::new(Generations::new(1))), None] {
        let fixture = Fixture::new(generations).await;
        fixture.read(2 * PAGE + 5000, 100).await;
        // Corrupt a block that is not read.
        fixture.flip(2 * PAGE + 9000);
        fixture.read(2 * PAGE + 5000, 100).await;
        fixture.read(2 * PAGE + 12_288, 4096).await;
        assert_eq!(fixture.reported(), []);
        // Corrupt a block that is read, outside the requested bytes.
        fixture.flip(2 * PAGE + 4096);
        fixture.read(2 * PAGE + 8000, 100).await;
        assert_eq!(fixture.reported(), [PageIndex(2)]);
    }
}

#[tokio::test]
async fn every_bit_flip_is_detected() {
    flips(300).await;
}

#[tokio::test]
#[ignore = "long: `just soak` runs it"]
async fn soak_flips_under_small_reads() {
    flips(10_000).await;
}

/// Flips a random bit `count` times, each time reading the affected page in small parts.
async fn flips(count: u64) {
    let random = Random::seeded(count);
    let fixture = Fixture::new(Some(Arc::new(Generations::new(1)))).await;
    let resident = |page: usize| page.is_multiple_of(2);
    // Read each page once, so that all block checksums are derived.
    for page in (0..5).filter(|page| resident(*page)) {
        fixture.read(page * PAGE, 1).await;
    }
    for flip in 1..=count {
        let at = loop {
            let at = random.below(LENGTH as u64) as usize;
            if resident(at / PAGE) {
                break at;
            }
        };
        let byte = fixture.bytes[at] ^ (1 << random.below(8));
        fixture.worker.file("file").write_all_at(&[byte], at as u64).unwrap();
        let length = 1 + random.below(9000) as usize;
        let page = at / PAGE * PAGE;
        let end = (page + PAGE).min(LENGTH);
        for start in (page..end).step_by(length) {
            fixture.read(start, length.min(end - start)).await;
        }
        assert_eq!(fixture.reported().len() as u64, flip, "the flip at {at} was noticed");
    }
}
