// SPDX-License-Identifier: Apache-2.0
//! What a start finds in the state directory.

use std::{fs, io::Read};

use flate2::read::GzDecoder;
use larder_core::MountName;
use serde_json::json;

use super::fixture::{Site, assert_refused};
use crate::{InitialMounts, saved_mounts, was_ever_added};

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_removals_outlive_the_process() {
    let site = Site::new();
    let a = site.start("a", &[]).await;
    let b = site.start("b", &[]).await;
    a.add("kept", &site.store("one")).await.unwrap();
    a.add("gone", &site.store("one")).await.unwrap();
    site.connect(&[]);
    a.set("kept", json!({ "uri": site.store("two") })).await.unwrap();
    a.remove("gone").await.unwrap();
    let a = site.start("a", &[]).await;
    assert_eq!(a.served(), ["kept=two"]);
    assert_eq!(b.served(), ["gone=one", "kept=one"]);
    site.connect(&["a", "b"]);
    a.registry.catch_up().await;
    assert_eq!(a.served(), ["kept=two"], "the tombstone keeps b's copy from reviving the mount");
}

fn unpack(packed: &[u8], name: &str) -> Vec<u8> {
    let mut archive = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut archive).unwrap();
    // A tar entry is a block that starts with the name, and then the content, padded with NULs.
    let name = format!("{name}\0");
    let header = archive.chunks(512).position(|it| it.starts_with(name.as_bytes())).unwrap();
    archive[(header + 1) * 512..].split(|byte| *byte == 0).next().unwrap().to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_mounts_of_another_nodes_configuration_are_the_clusters() {
    let packed = include_bytes!("../../../../tests/system/formats/mounts-2.tar.gz");
    for (directory, files) in
        [("0.5", &["mounts", "cluster-mounts.json"][..]), ("0.6", &["mounts"])]
    {
        let site = Site::new();
        for file in files {
            let content = unpack(packed, &format!("{directory}/{file}"));
            fs::write(site.directory("a").join(file), content).unwrap();
        }
        assert!(saved_mounts(&site.directory("a"), false).is_empty());
        let node = site.start("a", &[]).await;
        let [lake] = &node.registry.list()[..] else { panic!("one mount") };
        assert_eq!((&*lake.uri, &lake.settings["freshness"]), ("s3://data", &json!("10m")));
        node.remove("lake").await.unwrap();
        assert!(site.start("a", &[]).await.served().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_packed_file_of_format_1_is_read() {
    let site = Site::new();
    let state = site.directory("a");
    let packed = include_bytes!("../../../../tests/system/formats/mounts-1.tar.gz");
    fs::write(state.join("mounts"), unpack(packed, "mounts")).unwrap();

    assert_eq!(saved_mounts(&state, true).into_keys().collect::<Vec<_>>(), ["kept"]);
    let was_added = |name| was_ever_added(&state, &MountName::new(name).unwrap());
    assert_eq!(["kept", "gone", "other"].map(was_added), [true, true, false]);
    let [kept] = &site.start("a", &[]).await.registry.list()[..] else { panic!("one mount") };
    assert_eq!(
        (&*kept.uri, &kept.settings["freshness"]),
        ("file:///nonexistent/kept", &json!("10m"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_files_are_filled_again_by_another_node() {
    let site = Site::new();
    let a = site.start("a", &[]).await;
    a.add("lake", &site.store("one")).await.unwrap();
    let mut bytes = fs::read(site.directory("a").join("mounts")).unwrap();
    bytes[0] ^= 1;
    fs::write(site.directory("b").join("mounts"), bytes).unwrap();
    fs::write(site.directory("b").join("cluster-mounts.json"), "{").unwrap();
    let b = site.start("b", &[]).await;
    assert_eq!(b.record("lake"), None);
    b.registry.catch_up().await;
    assert_eq!(b.served(), ["lake=one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_configured_mount_can_fail_the_start() {
    let site = Site::new();
    site.start("a", &[]).await.add("lake", &site.store("one")).await.unwrap();
    let settings = || {
        let mut settings = site.settings("a");
        settings.own.directories.push(site.directory("one"));
        settings
    };
    let node = site.start_with("a", settings(), &[]).await;
    node.registry.catch_up().await;
    assert!(node.registry.problems()["lake"].contains("Larder's own"));
    let configured = vec![site.configured("pond", "one", "")];
    let opened = InitialMounts::open(settings(), configured, site.context());
    assert_refused(opened.map(drop), "Larder's own");
}
