// SPDX-License-Identifier: Apache-2.0
//! The shared mounts of a configuration belong to the cluster.

use std::{sync::Arc, time::Duration};

use larder_control::MountOrigin;
use serde_json::json;

use super::fixture::{Node, Site, assert_refused};
use crate::{Definition, NodeSettings, stores::is_shared};

const SHARED: &str = "shared = true";

#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_gets_the_shared_mounts_and_keeps_them_for_its_next_start() {
    let site = Site::new();
    let lake = site.configured("lake", "one", "shared = true\nprofile = 'mine'");
    let a = site.start("a", &[lake, site.configured("local", "two", "")]).await;
    a.registry.start_publishing().await;
    let b = site.start("b", &[]).await;
    assert_refused(b.registry.check_informed(), "has not received any mounts");
    b.registry.wait_for_first().await.unwrap();
    assert_eq!(b.served(), ["lake=one"]);
    let [listed] = &b.registry.list()[..] else { panic!("one mount") };
    assert_eq!(listed.origin, MountOrigin::Cluster);
    assert_eq!(listed.settings.keys().collect::<Vec<_>>(), ["shared"]);
    assert_refused(b.remove("lake").await, "another node's configuration");

    site.connect(&[]);
    assert_eq!(site.start("b", &[]).await.served(), ["lake=one"]);
    let standalone = NodeSettings { is_clustered: false, ..site.settings("b") };
    assert_eq!(site.start_with("b", standalone, &[]).await.record("lake"), None);
}

#[test]
fn the_setting_decides_whether_a_mount_is_shared_before_its_address() {
    for (endpoint, by_default) in [("http://store.test", true), ("http://localhost", false)] {
        for shared in [None, Some(false), Some(true)] {
            let mut values = toml::toml! { name = "lake" uri = "s3://data" };
            values.extend(shared.map(|shared| ("shared".to_owned(), shared.into())));
            let mount = Definition::parse(values, MountOrigin::Cluster).unwrap().mount;
            assert_eq!(is_shared(&mount, Some(endpoint)), shared.unwrap_or(by_default));
        }
    }
}

/// Starts a node whose configuration has these shared mounts, each as its name and its store.
async fn join(site: &Arc<Site>, address: &str, mounts: &[(&str, &str)]) -> Arc<Node> {
    let node = site.start(address, &shared(site, mounts)).await;
    node.registry.catch_up().await;
    node.registry.start_publishing().await;
    node
}

fn shared(site: &Site, mounts: &[(&str, &str)]) -> Vec<Definition> {
    mounts.iter().map(|(name, store)| site.configured(name, store, SHARED)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_the_shared_mounts_of_all_configurations() {
    let site = Site::new();
    let a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[("pond", "two")]).await;
    let c = join(&site, "c", &[]).await;
    assert_eq!([a.served(), b.served(), c.served()], [["lake=one", "pond=two"]; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_that_disagrees_applies_to_its_node_alone() {
    let site = Site::new();
    let a = join(&site, "a", &[("lake", "one")]).await;
    let c = join(&site, "c", &[]).await;
    site.connect(&["a", "c"]);
    site.clock.advance(Duration::from_secs(1));
    let b = join(&site, "b", &[("lake", "two")]).await;
    site.connect(&["a", "b", "c"]);
    b.registry.catch_up().await;
    assert!(b.registry.list()[0].overrides_cluster && !a.registry.list()[0].overrides_cluster);
    site.forget("a");
    b.registry.reload(shared(&site, &[("lake", "three")])).await;
    assert_eq!([b.served(), c.served()], [["lake=three"], ["lake=one"]]);
    b.registry.reload(Vec::new()).await;
    assert_eq!([b.served(), c.served()], [["lake=one"]; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_or_a_restart_changes_the_clusters_mount() {
    let site = Site::new();
    let a = join(&site, "a", &[("lake", "one"), ("pond", "one")]).await;
    let b = join(&site, "b", &[]).await;
    let changes = a.registry.reload(shared(&site, &[("lake", "two")])).await;
    assert_eq!(changes.applied, ["mount lake: changed (uri)", "mount pond: removed"]);
    assert_eq!([a.served(), b.served()], [["lake=two"]; 2]);
    let a = join(&site, "a", &[("sea", "one")]).await;
    assert_eq!([a.served(), b.served()], [["sea=one"]; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_stays_until_the_last_configuration_has_lost_it() {
    let site = Site::new();
    let a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[("lake", "one")]).await;
    let c = join(&site, "c", &[]).await;
    *c.work.job.lock().unwrap() = Some("lake");
    assert!(a.registry.reload(Vec::new()).await.refused.is_empty());
    assert_eq!([a.served(), c.served()], [["lake=one"]; 2]);
    assert!(c.registry.problems().is_empty());
    let refused = b.registry.reload(Vec::new()).await.refused;
    assert!(refused[0].starts_with("mount lake: node c: job j1"), "{refused:?}");
    *c.work.job.lock().unwrap() = None;
    b.registry.reload(Vec::new()).await;
    assert!([a, b, c].iter().all(|it| it.served().is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_returns_undoes_no_command() {
    let site = Site::new();
    let _a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[]).await;
    site.forget("a");
    b.set("lake", json!({ "uri": site.store("two") })).await.unwrap();
    let a = join(&site, "a", &[("lake", "one")]).await;
    assert_eq!([a.served(), b.served()], [["lake=one"], ["lake=two"]]);
    a.registry.reload(Vec::new()).await;
    assert_eq!([a.served(), b.served()], [["lake=two"]; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_undoes_no_command_even_if_it_starts_alone() {
    let site = Site::new();
    let _a = join(&site, "a", &[("lake", "one"), ("pond", "one")]).await;
    let b = join(&site, "b", &[]).await;
    site.forget("a");
    b.set("lake", json!({ "uri": site.store("two") })).await.unwrap();
    b.remove("pond").await.unwrap();
    site.clock.advance(Duration::from_secs(1));
    site.connect(&[]);
    let wiped = join(&site, "wiped", &[("lake", "one"), ("pond", "one")]).await;
    site.connect(&["b", "wiped"]);
    for node in [&wiped, &b] {
        node.registry.catch_up().await;
    }
    site.connect(&["b", "new"]);
    let _new = join(&site, "new", &[("lake", "one"), ("pond", "one")]).await;
    assert_eq!(b.served(), ["lake=two"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_configuration_brings_no_removed_mount_back() {
    let site = Site::new();
    let a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[("lake", "two")]).await;
    let c = join(&site, "c", &[]).await;
    a.registry.reload(Vec::new()).await;
    b.registry.catch_up().await;
    let b = join(&site, "b", &[("lake", "two")]).await;
    assert_eq!([b.served(), c.served()], [vec!["lake=two"], vec![]]);
    a.registry.reload(shared(&site, &[("lake", "one")])).await;
    assert_eq!(c.served(), ["lake=one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_left_or_only_joins_removes_nothing() {
    let site = Site::new();
    let a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[("pond", "one")]).await;
    a.registry.release_configured().await.unwrap();
    let a = join(&site, "a", &[("sea", "two")]).await;
    drop(b);
    let b = join(&site, "b", &[]).await;
    assert_eq!([a.served(), b.served()], [["lake=one", "pond=one", "sea=two"]; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_change_of_a_restart_waits_for_another_nodes_upload() {
    let site = Site::new();
    let _a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[]).await;
    *b.work.upload.lock().unwrap() = Some("lake");
    let a = join(&site, "a", &[("lake", "two")]).await;
    assert_eq!([a.served(), b.served()], [["lake=two"], ["lake=one"]]);
    *b.work.upload.lock().unwrap() = None;
    tokio::spawn(a.registry.clone().keep_publishing());
    site.wait_until(|| b.served() == ["lake=two"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_configurations_that_started_apart_can_each_change_the_mount() {
    let site = Site::new();
    site.connect(&[]);
    let a = join(&site, "a", &[("lake", "one")]).await;
    site.clock.advance(Duration::from_secs(1));
    let b = join(&site, "b", &[("lake", "one")]).await;
    site.connect(&["a", "b", "c"]);
    a.registry.catch_up().await;
    let c = join(&site, "c", &[]).await;
    b.registry.reload(shared(&site, &[("lake", "two")])).await;
    assert_eq!(c.served(), ["lake=two"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_failed_start_nor_an_outdated_map_changes_the_cluster() {
    let site = Site::new();
    let _a = join(&site, "a", &[("lake", "one")]).await;
    let b = join(&site, "b", &[]).await;
    let failed = site.start("a", &shared(&site, &[("pond", "one")])).await;
    failed.registry.catch_up().await;
    assert_eq!(b.served(), ["lake=one"]);
    site.connect(&[]);
    b.set("lake", json!({ "uri": site.store("two") })).await.unwrap();
    site.clock.advance(Duration::from_secs(1));
    let _a = join(&site, "a", &[("lake", "three")]).await;
    site.connect(&["a", "b"]);
    b.registry.catch_up().await;
    assert_eq!(b.served(), ["lake=two"]);
}
