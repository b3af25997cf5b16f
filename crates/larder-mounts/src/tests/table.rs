// SPDX-License-Identifier: Apache-2.0
//! All sources of mounts meet in one table.

use std::sync::{Arc, Mutex};

use larder_core::{Freshness, SnapshotName};
use larder_snapshots::SnapshotHost;
use serde_json::json;
use tokio::{sync::watch, task::JoinSet};

use super::fixture::{Node, Site};
use crate::WorkerSnapshotHost;

fn mount_snapshot(node: &Node, origin: &larder_client::MountRecord, label: &str) {
    let name = SnapshotName::new(&origin.name, label).unwrap();
    WorkerSnapshotHost::new(&node.registry, 1).set(&name, origin, Some(Arc::new(|store| store)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_follows_its_origin_until_that_points_elsewhere() {
    let site = Site::new();
    let node = site.start("a", &[]).await;
    node.add("lake", &site.store("one")).await.unwrap();
    let origin = node.record("lake").unwrap();
    mount_snapshot(&node, &origin, "v1");
    node.set("lake", json!({ "writable": true, "stale_if_error": "1h" })).await.unwrap();
    let snapshot =
        node.record(SnapshotName::new(&origin.name, "v1").unwrap().mount_name().as_str());
    assert!(snapshot.is_some_and(|it| it.stale_if_error.is_some() && !it.is_writable));
    node.set("lake", json!({ "uri": site.store("two") })).await.unwrap();
    mount_snapshot(&node, &origin, "late");
    assert_eq!(node.served(), ["lake=two"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_sources_lose_none_of_each_others_mounts() {
    let site = Site::new();
    let configured = site.configured("lake", "one", "");
    let node = site.start("a", std::slice::from_ref(&configured)).await;
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let worker = Arc::downgrade(&node.worker);
    let seen = Arc::clone(&sizes);
    node.registry.set_observer(Box::new(move |mounts| {
        assert!(mounts.iter().all(|it| worker.upgrade().unwrap().storage(&it.name).is_ok()));
        seen.lock().unwrap().push(mounts.len());
        None
    }));
    let mut tasks = JoinSet::new();
    for number in 0..4 {
        let command = Arc::clone(&node);
        let uri = site.store("two");
        tasks
            .spawn(async move { drop(command.add(&format!("pond{number}"), &uri).await.unwrap()) });
        let snapshot = Arc::clone(&node);
        let origin = node.record("lake").unwrap();
        tasks.spawn_blocking(move || mount_snapshot(&snapshot, &origin, &format!("v{number}")));
    }
    node.registry.reload(vec![configured, site.configured("sea", "two", "")]).await;
    tasks.join_all().await;
    let sizes = sizes.lock().unwrap();
    assert!(sizes.is_sorted() && sizes.last() == Some(&10), "{sizes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_mounts_always_revalidate_while_the_node_has_a_twin() {
    let site = Site::new();
    let node = site.start("a", &[site.configured("local", "one", "")]).await;
    node.add("lake", &site.store("one")).await.unwrap();
    let revalidates = |name| node.record(name).unwrap().freshness == Freshness::Always;
    let (has_twin, receiver) = watch::channel(true);
    tokio::spawn(node.registry.clone().follow_twin(receiver));
    site.wait_until(|| revalidates("lake")).await;
    node.add("pond", &site.store("two")).await.unwrap();
    assert_eq!(["pond", "local"].map(revalidates), [true, false]);
    has_twin.send_replace(false);
    site.wait_until(|| !revalidates("lake")).await;
}
