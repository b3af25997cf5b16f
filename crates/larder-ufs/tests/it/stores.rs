// SPDX-License-Identifier: Apache-2.0
//! Runs the conformance suite on every store and every wrapper.
//!
//! Running against a real S3 server requires `LARDER_TEST_S3_ENDPOINT`, `LARDER_TEST_S3_BUCKET` and
//! the AWS variables; without the endpoint, the test reports that it was skipped. Set
//! `LARDER_TEST_S3_KEYS=aliased` for servers that treat keys as paths.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{
    Attributes, Clock, Error, ErrorKind, Key, MemoryBudget, Metrics, MountName, Random, RangeSpec,
};
use larder_doubles::{
    MemoryStore,
    fault::{Faults, Faulty},
};
use larder_ufs::{
    Condition, NewFile, ReadOutcome, UnderStorage,
    capabilities::CapabilityTable,
    conformance::{self, Capabilities, KeyHandling},
    layer::{
        budget::{Budgeted, Budgets, MountLimits, ShareSpec},
        meter::{Meter, Metered},
        retry::{Retried, RetryLimits},
    },
    mount::{self, StoreConfig, StoreContext},
    priority::{Priority, Urgency},
};

pub(crate) fn store_context() -> StoreContext {
    StoreContext {
        clock: Clock::system(),
        random: Arc::new(Random::seeded(1)),
        metrics: Arc::new(Metrics::new()),
        budgets: Budgets::default(),
        capabilities: CapabilityTable::default(),
        memory: MemoryBudget::new(256 << 20),
    }
}

/// Opens a store for foreground requests.
pub(crate) fn open_foreground(config: &StoreConfig) -> Arc<dyn UnderStorage> {
    mount::open(config, &lake(), store_context()).expect("a store").foreground()
}

pub(crate) fn lake() -> MountName {
    MountName::new("lake").expect("a legal name")
}

fn memory() -> MemoryStore {
    MemoryStore::new("m", Clock::system())
}

async fn conforms(store: impl UnderStorage + 'static, capabilities: Capabilities) {
    let run = conformance::run(Arc::new(store), capabilities, "suite");
    run.await.expect("the store conforms");
}

#[tokio::test]
async fn memory_conforms() {
    conforms(memory(), Capabilities::OBJECTS).await;
}

#[tokio::test]
async fn every_layer_conforms() {
    let StoreContext { clock, random, metrics, budgets, .. } = store_context();
    conforms(Faulty::new(memory(), Faults::default(), clock.clone()), Capabilities::OBJECTS).await;
    let limits = MountLimits {
        concurrent_requests: 1,
        requests_per_second: Some(5000),
        bytes_per_second: Some(100 << 20),
    };
    let share = budgets.share(
        "memory",
        ShareSpec { mount: &lake(), limits },
        clock.clone(),
        Arc::clone(&metrics),
    );
    let budgeted = Budgeted::new(memory(), share, Priority::new(Urgency::Bulk));
    conforms(budgeted, Capabilities::OBJECTS).await;
    let meter = Meter::new(&lake(), metrics, clock.clone());
    conforms(Metered::new(memory(), meter), Capabilities::OBJECTS).await;
    let retried = Retried::new(memory(), RetryLimits::default(), clock, random);
    conforms(retried, Capabilities::OBJECTS).await;
}

#[tokio::test]
async fn a_local_directory_conforms() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let config = StoreConfig::new(format!("file://{}", directory.path().display()));
    let store = open_foreground(&config);
    let run = conformance::run(store, Capabilities::FILES, "suite");
    run.await.expect("the store conforms");
}

#[tokio::test]
async fn a_real_s3_server_conforms() {
    let Ok(endpoint) = std::env::var("LARDER_TEST_S3_ENDPOINT") else {
        eprintln!("skipped: LARDER_TEST_S3_ENDPOINT is not set");
        return;
    };
    let bucket = std::env::var("LARDER_TEST_S3_BUCKET").expect("LARDER_TEST_S3_BUCKET is set");
    let mut capabilities = Capabilities::OBJECTS;
    if std::env::var("LARDER_TEST_S3_KEYS").is_ok_and(|keys| keys == "aliased") {
        capabilities.keys = KeyHandling::Aliased;
    }
    for prefix in ["", "/mount prefix+%/p"] {
        let mut config = StoreConfig::new(format!("s3://{bucket}{prefix}"));
        config.s3.endpoint = Some(endpoint.clone());
        let store = open_foreground(&config);
        let name = format!("suite-{:x}", Random::new().next());
        let run = conformance::run(store, capabilities, &name);
        tokio::time::timeout(Duration::from_secs(120), run)
            .await
            .expect("the suite ends")
            .unwrap_or_else(|broken| panic!("under '{prefix}': {broken}"));
    }
}

/// `LARDER_TEST_STORE` holds the store's settings as JSON.
#[tokio::test]
#[ignore = "the system tests run it, on each server"]
async fn another_real_store_conforms() {
    let config: StoreConfig =
        serde_json::from_str(&std::env::var("LARDER_TEST_STORE").expect("set")).expect("JSON");
    let delimiters =
        if config.uri.contains("hdfs://") { Capabilities::FILES.delimiters } else { &["/", "-"] };
    let capabilities =
        Capabilities { delimiters, keys: KeyHandling::Aliased, ..Capabilities::FILES };
    conformance::run(open_foreground(&config), capabilities, "suite").await.expect("it conforms");
}

/// Objects above 64 MiB use a multipart upload, and a source that fails partway leaves nothing
/// behind. Smaller objects above 16 MiB are streamed, with a trailing checksum if the store
/// supports it.
#[tokio::test]
async fn a_real_s3_server_takes_large_uploads() {
    let Ok(endpoint) = std::env::var("LARDER_TEST_S3_ENDPOINT") else {
        eprintln!("skipped: LARDER_TEST_S3_ENDPOINT is not set");
        return;
    };
    let bucket = std::env::var("LARDER_TEST_S3_BUCKET").expect("LARDER_TEST_S3_BUCKET is set");
    let mut config = StoreConfig::new(format!("s3://{bucket}/large-{:x}", Random::new().next()));
    config.s3.endpoint = Some(endpoint);
    let store = open_foreground(&config);
    let key = Key::new("big").expect("a legal key");
    let chunk = |number: usize| Bytes::from(vec![number as u8; 1_000_003]);
    let failing = (0..70).map(|number| match number {
        69 => Err(Error::unavailable("the source broke")),
        number => Ok(chunk(number)),
    });
    let body = stream::iter(failing.collect::<Vec<_>>()).boxed();
    let attributes = Attributes::default();
    let error = store
        .write(&key, NewFile::new(70 * 1_000_003, body, &attributes))
        .await
        .expect_err("a broken source");
    assert_eq!(error.message(), "the source broke");
    assert_eq!(store.stat(&key).await.map_err(|e| e.kind()), Err(ErrorKind::NotFound));
    for chunks in [20, 70] {
        let length = chunks as u64 * 1_000_003;
        let body = stream::iter((0..chunks).map(move |number| Ok(chunk(number))));
        let new = NewFile::new(length, body.boxed(), &attributes);
        let status = store.write(&key, new).await.expect("written");
        assert_eq!(status.length, length);
        let read = store.read(&key, RangeSpec::All, &Condition::Match(status.version)).await;
        let ReadOutcome::Content(mut content) = read.expect("bytes") else { panic!("bytes") };
        let mut at = 0;
        while let Some(chunk) = content.body.next().await {
            for byte in chunk.expect("bytes") {
                assert_eq!(byte, (at / 1_000_003) as u8, "at {at}");
                at += 1;
            }
        }
        assert_eq!(at, length);
    }
    store.delete(&key).await.expect("deleted");
}
