// SPDX-License-Identifier: Apache-2.0
//! Tests of sending to a socket: repeatedly read bytes are sent from a mapping and verified each
//! time, even with partial sends.

use std::{
    io::{ErrorKind, Read},
    os::{
        fd::AsFd,
        unix::{fs::FileExt, net::UnixStream},
    },
    sync::Arc,
};

use larder_client::{BodyBytes, Caller, Filesystem, ReadOptions};
use larder_core::PageIndex;

use crate::mock_worker::{MockWorker, PAGE, filesystem, noise, path};

const LENGTH: usize = 6 * PAGE + 30_000;

/// Sends the file to a socket, consuming at most `taken` bytes of each mapped chunk. Returns the
/// bytes received and the number of mapped chunks.
async fn send(filesystem: &Arc<Filesystem>, taken: usize) -> (Vec<u8>, usize) {
    let options = ReadOptions { to_socket: true, ..ReadOptions::default() };
    let mut stream = filesystem.read(&Caller::larder(), &path("file"), options).await.unwrap();
    let mut all = Vec::new();
    let mut mapped = 0;
    while let Some(piece) = stream.next().await.unwrap() {
        match piece {
            BodyBytes::Bytes(bytes) => all.extend_from_slice(&bytes),
            BodyBytes::Mapped(piece) => {
                let (near, mut far) = UnixStream::pair().unwrap();
                let sent = piece.send(near.as_fd(), b"head", 0).unwrap();
                drop(near);
                let mut arrived = Vec::new();
                far.read_to_end(&mut arrived).unwrap();
                assert_eq!(arrived.len(), sent);
                if sent > 0 {
                    assert_eq!(&arrived[..4], b"head");
                    let body = &arrived[4..arrived.len().min(4 + taken)];
                    all.extend_from_slice(body);
                    stream.sent(body.len());
                }
                mapped += 1;
            }
        }
    }
    (all, mapped)
}

fn setup() -> (Arc<MockWorker>, Arc<Filesystem>, Vec<u8>) {
    let worker = Arc::new(MockWorker::default());
    let bytes = noise(LENGTH);
    worker.put("file", &bytes);
    let filesystem = filesystem(&worker);
    (worker, filesystem, bytes)
}

#[tokio::test]
async fn repeated_reads_are_sent_from_a_mapping() {
    let (_, filesystem, bytes) = setup();
    assert!(send(&filesystem, LENGTH).await == (bytes.clone(), 0), "read for the first time");
    assert!(send(&filesystem, LENGTH).await == (bytes.clone(), 4), "each resident page");
    let (all, pieces) = send(&filesystem, 16_384).await;
    assert!(all == bytes && pieces == 7, "two for each whole page: {pieces}");
    assert_eq!(filesystem.budget().used(), 0);
}

#[tokio::test]
async fn partial_send_resumes_at_the_right_offset() {
    let (_, filesystem, bytes) = setup();
    send(&filesystem, LENGTH).await;
    let options = ReadOptions { to_socket: true, ..ReadOptions::default() };
    let mut stream = filesystem.read(&Caller::larder(), &path("file"), options).await.unwrap();
    let Some(BodyBytes::Mapped(piece)) = stream.next().await.unwrap() else { panic!("not mapped") };
    let all = [b"head", &bytes[..PAGE]].concat();
    for sent in [0, 2, 4, 30_000, all.len()] {
        let (near, mut far) = UnixStream::pair().unwrap();
        assert_eq!(piece.send(near.as_fd(), b"head", sent).unwrap(), all.len() - sent);
        drop(near);
        let mut arrived = Vec::new();
        far.read_to_end(&mut arrived).unwrap();
        assert!(arrived == all[sent..], "after {sent} bytes");
    }
    let (near, _far) = UnixStream::pair().unwrap();
    let error = piece.send(near.as_fd(), b"head", all.len() + 1).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn corrupt_or_truncated_bytes_are_not_sent() {
    let (worker, filesystem, bytes) = setup();
    send(&filesystem, LENGTH).await;
    *worker.corrupt.lock().unwrap() = vec![PageIndex(2)];
    let (all, mapped) = send(&filesystem, LENGTH).await;
    assert!(all == bytes, "reported, and then read again");
    assert_eq!(mapped, 4);
    let reported: Vec<_> =
        worker.reads.lock().unwrap().iter().flat_map(|read| read.suspects.clone()).collect();
    assert_eq!(reported, [PageIndex(2)]);

    // Truncate the file after a chunk was verified.
    let options = ReadOptions { to_socket: true, ..ReadOptions::default() };
    let mut stream = filesystem.read(&Caller::larder(), &path("file"), options).await.unwrap();
    let Some(BodyBytes::Mapped(piece)) = stream.next().await.unwrap() else { panic!("not mapped") };
    let file = worker.file("file");
    file.set_len(0).unwrap();
    let (near, _far) = UnixStream::pair().unwrap();
    assert_eq!(piece.send(near.as_fd(), b"", 0).unwrap(), 0);
    file.write_all_at(&bytes, 0).unwrap();
    let (all, mapped) = send(&filesystem, LENGTH).await;
    assert!(all == bytes && mapped == 0, "a map that lost bytes is not used again");
}
