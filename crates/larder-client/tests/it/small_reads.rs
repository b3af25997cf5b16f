// SPDX-License-Identifier: Apache-2.0
//! Tests of reads of less than a page, which must detect corruption too.

use std::{os::unix::fs::FileExt, sync::Arc};

use larder_client::{Caller, FileHandle, Filesystem};
use larder_core::{PageIndex, Random};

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
    async fn new() -> Self {
        let (worker, bytes) = (Arc::new(MockWorker::default()), noise(LENGTH));
        worker.put("file", &bytes);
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

    /// The pages that were reported as bad, over all reads.
    fn reported(&self) -> Vec<PageIndex> {
        let reads = self.worker.reads.lock().unwrap();
        reads.iter().flat_map(|request| request.suspects.clone()).collect()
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
    let fixture = Fixture::new().await;
    let resident = |page: usize| page.is_multiple_of(2);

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
