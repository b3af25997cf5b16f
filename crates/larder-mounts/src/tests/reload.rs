// SPDX-License-Identifier: Apache-2.0
//! Changes of the configuration file.

use std::fs;

use super::fixture::Site;

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_applies_each_mount_that_it_can() {
    let site = Site::new();
    let names = ["busy", "changed", "lost", "removed", "same"];
    let node = site.start("a", &names.map(|it| site.configured(it, "one", ""))).await;
    *node.work.job.lock().unwrap() = Some("busy");
    let new = vec![
        site.configured("added", "two", ""),
        site.configured("changed", "two", "freshness = '1h'"),
        site.configured("lost", "missing", ""),
        site.configured("same", "one", ""),
    ];
    fs::remove_dir(site.directory("missing")).unwrap();
    let changes = node.registry.reload(new).await;
    assert_eq!(
        changes.applied,
        ["mount added: added", "mount changed: changed (freshness, uri)", "mount removed: removed"]
    );
    let [busy, lost] = &changes.refused[..] else { panic!("{changes:?}") };
    assert!(busy.starts_with("mount busy: job j1") && lost.starts_with("mount lost: "));
    assert_eq!(node.served(), ["added=two", "busy=one", "changed=two", "lost=one", "same=one"]);
    assert_eq!(node.record("removed"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_hides_a_command_for_as_long_as_it_has_the_name() {
    let site = Site::new();
    let node = site.start("a", &[]).await;
    node.add("lake", &site.store("one")).await.unwrap();
    node.registry.reload(vec![site.configured("lake", "two", "")]).await;
    assert_eq!(node.served(), ["lake=two"]);
    node.registry.reload(Vec::new()).await;
    assert_eq!(node.served(), ["lake=one"]);
}
