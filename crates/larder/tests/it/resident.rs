// SPDX-License-Identifier: Apache-2.0
//! Tests cache-only reads, which must not send requests to the store.

use larder_client::Caller;
use larder_core::Freshness;
use larder_ufs::layer::Operation;

use crate::fixture::{Fixture, path};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_only_reads_never_contact_the_store() {
    let bytes: Vec<u8> = (0..300_000_u32).map(|at| (at % 251) as u8).collect();
    let files = [("file".to_owned(), bytes.clone())];
    let fixture = Fixture::new(files, Freshness::default(), Vec::new());
    let filesystem = &fixture.filesystem;
    let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let requests = fixture.faults.calls(Operation::Read);
    let mut into = vec![0; 400_000];
    assert_eq!(filesystem.handles().read_resident(&handle, 70_000, &mut into).await, None);
    assert_eq!(fixture.wait_until_idle().await, requests);

    filesystem.read_into(&handle, 70_000, &mut into[..100]).await.unwrap();
    fixture.wait_until_idle().await;
    assert_eq!(
        filesystem.handles().read_resident(&handle, 70_000, &mut into[..100]).await,
        Some(100)
    );
    assert!(into[..100] == bytes[70_000..70_100]);
    assert_eq!(
        filesystem.handles().read_resident(&handle, 0, &mut into).await,
        None,
        "the range is only partly cached"
    );

    filesystem.read_into(&handle, 0, &mut into).await.unwrap();
    let requests = fixture.wait_until_idle().await;
    into.fill(0);
    assert_eq!(filesystem.handles().read_resident(&handle, 0, &mut into).await, Some(bytes.len()));
    assert!(into[..bytes.len()] == bytes);
    assert_eq!(filesystem.handles().read_resident(&handle, 400_000, &mut into).await, Some(0));
    assert_eq!(fixture.wait_until_idle().await, requests);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_only_attempts_do_not_defeat_read_ahead() {
    const STEP: usize = 128 << 10;
    let mut requests = Vec::new();
    for tries_cache_first in [false, true] {
        let files = [("file".to_owned(), vec![7; 4 << 20])];
        let fixture = Fixture::new(files, Freshness::default(), Vec::new());
        let filesystem = &fixture.filesystem;
        let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
        let mut into = vec![0; STEP];
        for offset in (0..4 << 20).step_by(STEP) {
            let is_read = tries_cache_first
                && filesystem.handles().read_resident(&handle, offset, &mut into).await.is_some();
            if !is_read {
                filesystem.read_into(&handle, offset, &mut into).await.unwrap();
            }
        }
        requests.push(fixture.wait_until_idle().await);
    }
    assert!(requests[0] <= 8 && requests[1] <= requests[0] + 2, "{requests:?}");
}
