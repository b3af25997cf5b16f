// SPDX-License-Identifier: Apache-2.0
//! `larder mount` on one node.

use larder_control::{MountOperation, MountOrigin};
use larder_core::Freshness;
use serde_json::json;

use super::fixture::{Site, assert_refused};
use crate::parse_mount_setting;

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_is_added_changed_and_removed() {
    let site = Site::new();
    let node = site.start("a", &[]).await;
    let added = node.add("lake", &site.store("one")).await.unwrap();
    assert_eq!(added.mount.unwrap().origin, MountOrigin::Command);
    assert_eq!(node.served(), ["lake=one"]);
    assert_refused(node.add("lake", &site.store("two")).await, "already exists");

    node.set("lake", json!({ "uri": site.store("two"), "freshness": "always" })).await.unwrap();
    assert_eq!(node.served(), ["lake=two"]);
    assert_eq!(node.record("lake").unwrap().freshness, Freshness::Always);
    node.set("lake", json!({ "freshness": null })).await.unwrap();
    assert_eq!(node.record("lake").unwrap().freshness, Freshness::default());

    assert!(node.remove("lake").await.unwrap().mount.is_none());
    assert_eq!(node.record("lake"), None);
    assert_refused(node.remove("lake").await, "there is no mount lake");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_change_changes_nothing() {
    let site = Site::new();
    let node = site.start("a", &[site.configured("fixed", "one", "")]).await;
    node.add("lake", &site.store("two")).await.unwrap();
    let before = node.record("lake");
    for (settings, why) in [
        (json!({ "uri": site.store("two") + "/missing" }), "nothing was changed"),
        (json!({ "uri": site.store("a") }), "Larder's own"),
        (json!({ "uri": site.store("mnt/below") }), "Larder's own"),
        (json!({ "uri": null }), "cannot be unset"),
        (json!({ "name": "pond" }), "cannot be renamed"),
        (json!({ "freshnes": "1m" }), "did you mean 'freshness'?"),
        (json!({ "freshness": "soon" }), "is not a duration"),
        (json!({ "authorize": "store" }), "only for S3 stores"),
    ] {
        assert_refused(node.set("lake", settings).await, why);
    }
    assert_refused(node.add("*", &site.store("two")).await, "is a single location");
    assert_refused(node.remove("fixed").await, "defined by the configuration file");
    assert_eq!(node.served(), ["fixed=one", "lake=two"]);
    assert_eq!(node.record("lake"), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_work_keeps_a_mount_where_it_is() {
    let site = Site::new();
    let node = site.start("a", &[]).await;
    node.add("lake", &site.store("one")).await.unwrap();
    node.set("lake", json!({ "writable": true })).await.unwrap();
    *node.work.job.lock().unwrap() = Some("lake");
    assert_refused(node.remove("lake").await, "job j1 works in lake");
    assert_refused(node.set("lake", json!({ "uri": site.store("two") })).await, "job j1");
    node.set("lake", json!({ "freshness": "1h" })).await.unwrap();

    *node.work.job.lock().unwrap() = None;
    *node.work.upload.lock().unwrap() = Some("lake");
    assert_refused(node.set("lake", json!({ "writable": false })).await, "/lake/draft is being");
    node.set("lake", json!({ "freshness": "2h" })).await.unwrap();
    node.change(MountOperation::Remove, "lake", json!({}), true).await.unwrap();
    assert_eq!(node.record("lake"), None);
}

#[test]
fn a_single_setting_is_typed_and_holds_no_secret() {
    let value = |argument| parse_mount_setting(argument).unwrap().1;
    assert_eq!(value("writable=true"), true.into());
    assert_eq!(value("region=1"), "1".into());
    assert!(value("ca_file=ca.pem").as_str().unwrap().starts_with('/'));
    for argument in [
        "uri=s3://key:hunter2/x@bucket",
        "endpoint=https://store.test/?sig=hunter2",
        "secret_access_key=hunter2",
    ] {
        let error = parse_mount_setting(argument).unwrap_err().to_string();
        assert!(error.contains("never holds secrets") && !error.contains("hunter2"), "{error}");
    }
}
