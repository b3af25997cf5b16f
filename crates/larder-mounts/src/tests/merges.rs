// SPDX-License-Identifier: Apache-2.0
//! `larder mount` in a cluster.

use std::time::Duration;

use larder_control::MountOperation;
use larder_core::{ErrorKind, Freshness};
use serde_json::json;

use super::fixture::{Site, assert_refused};

#[tokio::test(flavor = "multi_thread")]
async fn a_change_reaches_all_nodes_or_names_those_that_missed_it() {
    let site = Site::new();
    let [a, b, c] =
        [site.start("a", &[]).await, site.start("b", &[]).await, site.start("c", &[]).await];
    site.connect(&["a", "b"]);
    let added = a.add("lake", &site.store("one")).await.unwrap();
    assert_eq!(added.unconfirmed, ["c: unreachable"]);
    assert_eq!(b.served(), ["lake=one"]);
    assert_eq!(c.record("lake"), None);
    site.connect(&["b", "c"]);
    c.registry.catch_up().await;
    assert_eq!(c.served(), ["lake=one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_changes_merge_alike_in_every_order() {
    let site = Site::new();
    let addresses = ["a", "b", "c"];
    let nodes =
        [site.start("a", &[]).await, site.start("b", &[]).await, site.start("c", &[]).await];
    let [a, b, c] = &nodes;
    let pairs = [[0, 1], [1, 2], [2, 0]];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let [edited, removed, added] =
            ["edited", "removed", "added"].map(|it| format!("{it}{}{}", order[0], order[1]));
        site.connect(&addresses);
        a.add(&edited, &site.store("one")).await.unwrap();
        a.add(&removed, &site.store("one")).await.unwrap();
        site.connect(&[]);
        a.set(&edited, json!({ "uri": site.store("two") })).await.unwrap();
        b.remove(&removed).await.unwrap();
        c.add(&added, &site.store("one")).await.unwrap();
        site.clock.advance(Duration::from_secs(1));
        b.set(&edited, json!({ "freshness": "always" })).await.unwrap();
        c.set(&removed, json!({ "freshness": "always" })).await.unwrap();
        a.add(&added, &site.store("two")).await.unwrap();
        for pair in order.map(|it| pairs[it]) {
            site.connect(&pair.map(|it| addresses[it]));
            for at in pair {
                nodes[at].registry.catch_up().await;
            }
        }
        for node in &nodes {
            // The later edit wins as a whole, but no edit wins over a removal.
            let winner = node.record(&edited).unwrap();
            assert_eq!((winner.uri, winner.freshness), (site.store("one"), Freshness::Always));
            assert_eq!(node.record(&added).unwrap().uri, site.store("two"));
            assert_eq!(node.record(&removed), None);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_loses_to_a_removal_says_so_and_the_name_can_be_used_again() {
    let site = Site::new();
    let a = site.start("a", &[]).await;
    let b = site.start("b", &[]).await;
    a.add("lake", &site.store("one")).await.unwrap();
    site.connect(&[]);
    b.remove("lake").await.unwrap();
    site.connect(&["a", "b"]);
    let lost = a.set("lake", json!({ "freshness": "1h" })).await.unwrap_err();
    assert_eq!(lost.kind(), ErrorKind::Stale);
    assert_eq!(b.record("lake"), None);
    a.add("lake", &site.store("two")).await.unwrap();
    assert_eq!([a.served(), b.served()], [["lake=two"]; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_means_one_store_on_all_nodes() {
    let site = Site::new();
    let a = site.start("a", &[site.configured("own", "own", "")]).await;
    let b = site.start("b", &[site.configured("lake", "one", "")]).await;
    assert_refused(a.add("lake", &site.store("two")).await, "another store there");
    assert_refused(a.add("pond", &site.store("b")).await, "node b: mount pond");
    let added = a.add("lake", &site.store("one")).await.unwrap();
    assert_eq!(added.warnings, ["node b keeps the lake of its configuration"]);
    assert!(b.registry.list()[0].overrides_cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_change_waits_for_a_job_on_another_node() {
    let site = Site::new();
    let a = site.start("a", &[]).await;
    let b = site.start("b", &[]).await;
    a.add("lake", &site.store("one")).await.unwrap();
    *b.work.job.lock().unwrap() = Some("lake");
    let moved = json!({ "uri": site.store("two") });
    assert_refused(a.set("lake", moved.clone()).await, "node b: job j1");
    tokio::spawn(b.registry.clone().run());
    let forced = a.change(MountOperation::Set, "lake", moved, true).await.unwrap();
    assert!(forced.failed[0].starts_with("b: job j1"), "{forced:?}");
    assert_eq!([a.served(), b.served()], [["lake=two"], ["lake=one"]]);
    *b.work.job.lock().unwrap() = None;
    site.wait_until(|| b.registry.problems().is_empty()).await;
    assert_eq!(b.served(), ["lake=two"]);
}
