// SPDX-License-Identifier: Apache-2.0
//! Tests that corruption of every cached page costs readers only time.

use std::{fs, os::unix::fs::FileExt, sync::Arc};

use futures::TryStreamExt;
use larder_client::{Caller, ReadOptions};
use larder_core::{Freshness, PAGE_SIZE};
use larder_ufs::layer::Operation;

use crate::fixture::{Fixture, path};

const LENGTH: usize = 48 << 20;

/// Creates a fixture with one fully cached file.
async fn loaded() -> (Fixture, Vec<u8>) {
    let bytes = larder_core::Random::seeded(1).bytes(LENGTH);
    let files = [("file".to_owned(), bytes.clone())];
    let fixture = Fixture::new(files, Freshness::Immutable, Vec::new());
    assert!(read(&fixture).await == bytes);
    fixture.wait_until_idle().await;
    (fixture, bytes)
}

async fn read(fixture: &Fixture) -> Vec<u8> {
    let filesystem = Arc::clone(&fixture.filesystem);
    let reading =
        filesystem.read(&Caller::larder(), &path("file"), ReadOptions::default()).await.unwrap();
    let pieces: Vec<bytes::Bytes> = reading.into_stream().try_collect().await.unwrap();
    pieces.concat()
}

/// Flips one bit in every cached page.
fn flip_all(fixture: &Fixture) {
    let fans = fs::read_dir(fixture.pages()).unwrap();
    let files = fans.flat_map(|fan| fs::read_dir(fan.unwrap().path()).unwrap());
    for file in files {
        let file = fs::File::options().read(true).write(true).open(file.unwrap().path()).unwrap();
        for page in 0..LENGTH as u64 / PAGE_SIZE {
            let at = page * PAGE_SIZE + page % PAGE_SIZE;
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[byte[0] ^ 0x20], at).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fully_corrupt_file_is_refetched_by_a_streaming_read() {
    let (fixture, bytes) = loaded().await;
    let before = fixture.faults.calls(Operation::Read);
    flip_all(&fixture);
    assert!(read(&fixture).await == bytes);
    let requests = fixture.wait_until_idle().await - before;
    assert!((1..=3 * LENGTH / (4 << 20)).contains(&requests), "{requests} requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fully_corrupt_file_is_refetched_by_chunked_reads() {
    const STEP: usize = 128 << 10;
    let (fixture, bytes) = loaded().await;
    let before = fixture.faults.calls(Operation::Read);
    flip_all(&fixture);
    let handle = fixture.filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let mut into = vec![0; STEP];
    for (nth, expected) in bytes.chunks(STEP).enumerate() {
        let offset = (nth * STEP) as u64;
        fixture.filesystem.read_into(&handle, offset, &mut into).await.unwrap();
        assert!(into == expected, "at {offset}");
    }
    let requests = fixture.wait_until_idle().await - before;
    assert!((1..=6 * LENGTH / (4 << 20)).contains(&requests), "{requests} requests");
}
