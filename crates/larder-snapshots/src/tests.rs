// SPDX-License-Identifier: Apache-2.0
//! Tests that create, read, compare and remove snapshots of an in-memory store.

use std::sync::Arc;

use futures::TryStreamExt;
use larder_core::{
    Clock, ErrorKind, Key, RangeSpec, Result, StoreKind, UnixMillis, path::SNAPSHOTS,
};
use larder_doubles::MemoryStore;
use larder_ufs::{Condition, ListRequest, ReadOutcome, UnderStorage, mount::MountedStore};
use tokio::sync::mpsc;

use crate::{
    compare::{diff, verify},
    create::{CreationObserver, Protection, SnapshotBuilder},
    lease::SnapshotLease,
    manifest::{BLOCK, key_of},
    remove::{plan_removal, remove},
    request::{EventSender, Finding, SnapshotEvent, SnapshotInfo},
    retention::VersionRetention,
    store::SnapshotStore,
};

struct Fixture {
    store: Arc<MemoryStore>,
    clock: Clock,
    snapshot_store: SnapshotStore,
    listener: EventSender,
    events: mpsc::Receiver<SnapshotEvent>,
}

#[larder_async_trait::async_trait]
impl CreationObserver for EventSender {
    async fn checkpoint(&self) -> Result<()> {
        Ok(())
    }

    async fn commit(&self) -> Result<()> {
        Ok(())
    }

    async fn owns_native_snapshot(&self) -> Result<bool> {
        Ok(false)
    }

    async fn set_owns_native_snapshot(&self, _is_owner: bool) -> Result<()> {
        Ok(())
    }

    async fn cancelled(&self) -> larder_core::Error {
        std::future::pending().await
    }

    fn on_file(&self, _length: u64) {}

    async fn on_finding(&self, finding: Finding) {
        self.send(SnapshotEvent::Finding(finding)).await;
    }
}

fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

async fn read(store: &dyn UnderStorage, key: &Key) -> Result<Vec<u8>> {
    let ReadOutcome::Content(content) = store.read(key, RangeSpec::All, &Condition::None).await?
    else {
        panic!("{key} has no content");
    };
    Ok(content.body.try_collect::<Vec<_>>().await?.concat())
}

impl Fixture {
    /// Creates a store in which each file contains its own key.
    fn with(keys: &[&str]) -> Self {
        let clock = Clock::manual(UnixMillis(1_000_000));
        let store = Arc::new(MemoryStore::new("lake", clock.clone()));
        for name in keys {
            store.put(&key(name), name.to_string());
        }
        let (sender, events) = mpsc::channel(100);
        let snapshot_store = SnapshotStore::new(MountedStore::bare(store.clone()));
        Self { store, clock, snapshot_store, listener: EventSender(sender), events }
    }

    async fn create(&self, name: &str, keep: bool) -> Result<()> {
        let Self { snapshot_store, listener, .. } = self;
        let builder = SnapshotBuilder {
            snapshot_store,
            kind: StoreKind::Objects,
            protection: if keep { Protection::Copies } else { Protection::Optional },
            retention: VersionRetention::Identified,
            trusts_history: false,
            cached_status: &|_| None,
            observer: listener,
        };
        let info = SnapshotInfo { name: name.to_owned(), ..SnapshotInfo::default() };
        Box::pin(builder.run(info, tempfile::tempfile().unwrap().into())).await
    }

    async fn read(&self, snapshot: &str, name: &str) -> Result<String> {
        Ok(String::from_utf8(read(&self.snapshot_store.view(snapshot), &key(name)).await?).unwrap())
    }

    async fn copies(&self) -> usize {
        let request =
            ListRequest { prefix: format!("{SNAPSHOTS}kept/"), max: 100, ..Default::default() };
        self.store.list(&request).await.unwrap().entries.len()
    }

    fn findings(&mut self) -> Vec<String> {
        let all = std::iter::from_fn(|| self.events.try_recv().ok());
        all.map(|event| match event {
            SnapshotEvent::Finding(finding) => format!("{} {}", finding.what, finding.path),
            other => panic!("{other:?} is not a finding"),
        })
        .collect()
    }
}

#[tokio::test]
async fn a_changed_file_is_served_from_its_copy_or_reported_lost() {
    let mut lake = Fixture::with(&["changed", "gone", "same"]);
    lake.create("bare", false).await.unwrap();
    lake.create("kept", true).await.unwrap();
    lake.store.put(&key("changed"), "CHANGED");
    lake.store.put(&key("new"), "new");
    lake.store.delete(&key("gone")).await.unwrap();

    for name in ["changed", "gone", "same"] {
        assert_eq!(lake.read("kept", name).await.unwrap(), name);
    }
    assert_eq!(lake.read("kept", "new").await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(lake.read("bare", "changed").await.unwrap_err().kind(), ErrorKind::Denied);
    verify(&lake.snapshot_store.view("kept"), &lake.listener).await.unwrap();
    verify(&lake.snapshot_store.view("bare"), &lake.listener).await.unwrap();
    assert_eq!(lake.findings(), ["lost changed", "lost gone"]);

    let view = lake.snapshot_store.view("kept");
    let now = lake.snapshot_store.files("", "");
    diff(&view, &lake.snapshot_store.store, now, &lake.listener).await.unwrap();
    assert_eq!(lake.findings(), ["changed changed", "went gone", "came new"]);
}

#[tokio::test]
async fn a_removal_spares_shared_copies_and_keeps_the_name_taken() {
    let lake = Fixture::with(&["own", "shared"]);
    lake.create("first", true).await.unwrap();
    lake.store.delete(&key("own")).await.unwrap();
    lake.create("second", true).await.unwrap();
    lake.store.delete(&key("shared")).await.unwrap();

    let planned = plan_removal(&lake.snapshot_store, "first").await.unwrap();
    assert_eq!((planned.copies, planned.bytes, lake.copies().await), (1, 3, 2));
    remove(&lake.snapshot_store, "first").await.unwrap();
    assert_eq!(lake.read("second", "shared").await.unwrap(), "shared");
    assert_eq!(lake.read("first", "shared").await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(lake.create("first", false).await.unwrap_err().kind(), ErrorKind::AlreadyExists);
    remove(&lake.snapshot_store, "second").await.unwrap();
    assert_eq!(lake.copies().await, 0);
}

#[tokio::test]
async fn damage_to_one_block_leaves_the_others_readable() {
    let names: Vec<String> = (0..=BLOCK).map(|nth| format!("{nth:05}")).collect();
    let lake = Fixture::with(&names.iter().map(String::as_str).collect::<Vec<_>>());
    lake.create("s", false).await.unwrap();
    assert_eq!(lake.read("s", &names[BLOCK - 1]).await.unwrap(), names[BLOCK - 1]);

    let mut manifest = read(&*lake.store, &key_of("s").unwrap()).await.unwrap();
    // Corrupt the timestamp in the gzip header, which only the block's SHA-256 covers.
    manifest[4] ^= 1;
    lake.store.put(&key_of("s").unwrap(), manifest);
    assert_eq!(lake.read("s", &names[0]).await.unwrap_err().kind(), ErrorKind::Corrupt);
    assert_eq!(lake.read("s", &names[BLOCK]).await.unwrap(), names[BLOCK]);
}

#[tokio::test]
async fn a_manifest_under_another_name_is_refused() {
    let lake = Fixture::with(&["a"]);
    lake.create("s", false).await.unwrap();
    let manifest = read(&*lake.store, &key_of("s").unwrap()).await.unwrap();
    lake.store.put(&key_of("other").unwrap(), manifest);
    assert_eq!(lake.read("other", "a").await.unwrap_err().kind(), ErrorKind::Corrupt);
}

#[tokio::test]
async fn a_lease_on_the_copies_excludes_other_nodes_until_it_expires() {
    let lake = Fixture::with(&[]);
    let [one, other] =
        ["one", "other"].map(|node| SnapshotLease::new(node.into(), lake.clock.clone()));
    let nested = async { other.run_exclusive(&lake.snapshot_store, "b", async { Ok(()) }).await };
    let refused = one.run_exclusive(&lake.snapshot_store, "a", Box::pin(nested)).await.unwrap_err();
    assert!(refused.message().contains("snapshot a is being created"), "{refused}");
    other.run_exclusive(&lake.snapshot_store, "b", async { Ok(()) }).await.unwrap();

    lake.store.put(&key(&format!("{SNAPSHOTS}busy/a@crashed-0")), "");
    assert!(other.run_exclusive(&lake.snapshot_store, "b", async { Ok(()) }).await.is_err());
    lake.clock.advance(std::time::Duration::from_secs(16 * 60));
    other.run_exclusive(&lake.snapshot_store, "b", async { Ok(()) }).await.unwrap();
}
