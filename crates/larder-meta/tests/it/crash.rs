// SPDX-License-Identifier: Apache-2.0
//! Tests SIGKILL during writes: flushed entries survive, and of the unflushed ones only the most
//! recent may be lost.

use std::{
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Command, Stdio},
    sync::Arc,
};

use larder_core::ErrorKind;
use larder_meta::MetaStore;

use crate::{open, options, path, present};

const DIRECTORY: &str = "LARDER_META_CRASH_DIRECTORY";

/// The child process that gets killed, not a test. Does nothing unless `DIRECTORY` is set.
#[test]
fn child() {
    let Some(directory) = std::env::var_os(DIRECTORY).map(PathBuf::from) else { return };
    let store = open(&directory);
    for number in 0..=u64::MAX {
        store.put_status(&path(&format!("{number:08}")), present("v", number)).expect("kept");
        if number % 500 == 499 {
            store.flush().expect("written");
            // The test harness would capture `println!`.
            writeln!(std::io::stdout(), "\nflushed {}", number + 1)
                .expect("the parent is reading stdout");
        }
    }
}

#[test]
fn a_killed_writer_loses_only_the_tail() {
    for round in 0..4 {
        let directory = tempfile::tempdir().expect("a directory");
        let mut child = Command::new(std::env::current_exe().expect("this test binary"))
            .args(["--exact", "crash::child", "--nocapture", "--test-threads=1"])
            .env(DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the child starts");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let marks = stdout.lines().map_while(Result::ok);
        let mut marks = marks.filter_map(|line| line.strip_prefix("flushed ")?.parse().ok());
        let flushed: u64 = marks.nth(round * 3).expect("the child writes");

        let refused = MetaStore::open(options(directory.path()), Arc::default())
            .expect_err("the directory is locked");
        assert_eq!(refused.kind(), ErrorKind::AlreadyExists, "{refused}");

        child.kill().expect("SIGKILL");
        child.wait().expect("the child exits");

        let store = open(directory.path());
        assert!(!store.opened_clean());
        let there = |number: u64| {
            let found = store.status(&path(&format!("{number:08}"))).expect("readable");
            assert!(found.as_ref().is_none_or(|known| *known == present("v", number)));
            found.is_some()
        };
        assert!((0..flushed).all(there), "all flushed entries survive");
        let end = (flushed..)
            .find(|number| !there(*number))
            .expect("the child wrote finitely many entries");
        assert_eq!(store.count(), end, "no gaps, because batches are written in order");
    }
}
