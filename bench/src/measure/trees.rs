// SPDX-License-Identifier: Apache-2.0
//! Compares common operations on a tree of small files on Larder's mount and on an rclone mount of
//! the same store, with 20 ms of latency.
//!
//! rclone runs without its write cache, so that on both sides a file is in the store when `close`
//! returns.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use larder_core::Clock;

use super::{data::FileSet, plan::Plan, remote_store::REMOTE};
use crate::{
    process::{
        gateway::Gateway,
        larder::{Larder, LaunchOptions, Settings, Store},
        rclone,
        store_proxy::StoreProxy,
    },
    report::row::{Bound, Row},
};

const FILES: FileSet = FileSet { size: 4 << 10, count: 1_000 };
/// Each operation's name, its shell command, and the bucket directory that holds the tree
/// afterwards.
const JOBS: [(&str, &str, &str); 4] = [
    ("rsync -a", r#"rsync -a "$TREE/" a"#, "a"),
    ("tar x", r#"mkdir t && tar -cC "$TREE" . | tar -xC t"#, "t"),
    ("mv of the directory", "mv a b", "b"),
    ("rm -r", "rm -r t", "b"),
];

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let scratch = plan.scratch_folder()?;
    let folder = scratch.path();
    let tree = scratch.path().join("tree");
    FILES.write(&tree)?;
    let gateway = Gateway::start(&folder.join("store"))?;
    let buckets = ["ours", "theirs"].map(|name| gateway.bucket(name));
    buckets.iter().try_for_each(fs::create_dir)?;
    let proxy = StoreProxy::start(gateway.address, folder)?;
    proxy.set_pace(&REMOTE)?;
    let store = Store { address: proxy.listen, keys: Gateway::keys() };
    let _rclone = rclone::mount(&store, "theirs", folder, &[])?;
    let settings = Settings {
        program: &plan.larder,
        folder: folder.join("larder"),
        mount: ("ours", "s3://ours".into()),
        store: Some(store),
        fuse: Some(folder.join("mount")),
        memory_group: None,
    };
    let _larder = Larder::start_with(&settings, &LaunchOptions::writable("ours"))?;
    let mut rows = Vec::new();
    for (name, script, copy) in JOBS {
        let run = |mount: &str, bucket: &Path| {
            let clock = Clock::system();
            let before = proxy.traffic()?.requests;
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).env("TREE", &tree).current_dir(folder.join(mount));
            ensure!(shell.status()?.success(), "{name} failed in {mount}");
            let seconds = clock.elapsed().as_secs_f64();
            let same =
                Command::new("diff").arg("-rq").args([&tree, &bucket.join(copy)]).status()?;
            ensure!(
                same.success(),
                "the store's tree differs from the original after {name} in {mount}"
            );
            Ok([seconds, (proxy.traffic()?.requests - before) as f64 / FILES.count as f64])
        };
        let ours = run("mount/ours", &buckets[0])?;
        let theirs = run("rclone", &buckets[1])?;
        for (at, (figure, goal)) in
            [("seconds", Some(Bound::AtMost(1.5))), ("requests / file", None)]
                .into_iter()
                .enumerate()
        {
            let case = name.to_owned();
            let larder = vec![ours[at]];
            let reference = vec![theirs[at]];
            rows.push(Row {
                bench: "trees",
                case,
                figure,
                larder,
                reference,
                bound: None,
                goal,
                ..Row::default()
            });
        }
    }
    Ok(rows)
}
