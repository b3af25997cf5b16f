// SPDX-License-Identifier: Apache-2.0
//! Nodes that use the mounts of another node's configuration.

use larder_control::MountOrigin;

use super::fixture::{Site, assert_refused};
use crate::{Definition, NodeSettings, adopted_mounts, stores::is_shared};

const SHARED: &str = "shared = true";

#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_adopts_the_shared_mounts_and_keeps_them_for_its_next_start() {
    let site = Site::new();
    let lake = site.configured("lake", "one", "shared = true\nprofile = 'mine'");
    let _a = site.start("a", &[lake, site.configured("local", "two", "")]).await;
    let b = site.start("b", &[]).await;
    assert_refused(b.registry.relayed(), "has not received any mounts");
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

#[tokio::test(flavor = "multi_thread")]
async fn an_adopter_follows_one_publisher_until_that_leaves() {
    let site = Site::new();
    let b = site.start("b", &[site.configured("lake", "one", SHARED)]).await;
    let c = site.start("c", &[]).await;
    c.registry.wait_for_first().await.unwrap();
    let a = site.start("a", &[site.configured("lake", "two", SHARED)]).await;
    b.registry.reload(vec![site.configured("pond", "one", SHARED)]).await;
    for node in [&a, &b, &c] {
        node.registry.catch_up().await;
    }
    assert_eq!(c.served(), ["pond=one"]);
    site.connect(&["a", "c"]);
    c.registry.catch_up().await;
    assert_eq!(c.served(), ["pond=one"], "an unreachable publisher is still a member");
    site.forget("b");
    c.registry.catch_up().await;
    assert_eq!(c.served(), ["lake=two"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopter_follows_the_reloads_of_its_publisher() {
    let site = Site::new();
    let a = site.start("a", &[site.configured("lake", "one", SHARED)]).await;
    let b = site.start("b", &[]).await;
    tokio::spawn(a.registry.clone().follow_peers());
    tokio::spawn(b.registry.clone().follow_peers());
    site.wait_until(|| b.served() == ["lake=one"]).await;
    a.registry.reload(vec![site.configured("lake", "two", SHARED)]).await;
    site.wait_until(|| b.served() == ["lake=two"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopters_work_holds_back_reloads_on_both_nodes() {
    let site = Site::new();
    let a = site.start("a", &[site.configured("lake", "one", SHARED)]).await;
    let b = site.start("b", &[]).await;
    b.registry.wait_for_first().await.unwrap();
    *b.work.job.lock().unwrap() = Some("lake");
    let refused = a.registry.reload(Vec::new()).await.refused;
    assert!(refused[0].starts_with("mount lake: node b: job j1"), "{refused:?}");
    let own = vec![site.configured("own", "two", "")];
    let refused = b.registry.reload(own.clone()).await.refused;
    assert!(refused[0].contains("would replace the adopted mounts"), "{refused:?}");
    assert_eq!([a.served(), b.served()], [["lake=one"]; 2]);

    *b.work.job.lock().unwrap() = None;
    b.registry.reload(own).await;
    b.registry.catch_up().await;
    assert_eq!(b.served(), ["own=two"]);
    assert_eq!(adopted_mounts(&site.directory("b")), None);
}
