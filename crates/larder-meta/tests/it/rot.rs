// SPDX-License-Identifier: Apache-2.0
//! Bit flips anywhere in the LMDB file: reads return correct data or nothing, and if LMDB crashes
//! the process, the next start succeeds.

use std::{
    env,
    fs::{self, OpenOptions},
    os::unix::{fs::FileExt, process::ExitStatusExt},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::Arc,
};

use larder_core::Random;
use larder_meta::MetaStore;

use crate::{mount, open, options, path, present};

const DIRECTORY: &str = "LARDER_META_ROT_DIRECTORY";
const STATUSES: u64 = 3_000;
/// Bit flips per run, in a file of about 100 pages.
const FLIPS: u64 = 8;
const SIGSEGV: i32 = 11;
const SIGBUS: i32 = 7;
const SIGABRT: i32 = 6;

/// The child process that uses the corrupt file, not a test. Does nothing unless `DIRECTORY` is
/// set.
#[test]
fn child() {
    let Some(directory) = env::var_os(DIRECTORY).map(PathBuf::from) else { return };
    let Ok(store) = MetaStore::open(options(&directory), Arc::default()) else { return };
    for number in 0..STATUSES {
        if let Ok(Some(entry)) = store.status(&path(&format!("{number:06}"))) {
            assert_eq!(entry, present("v", number));
        }
    }
    for (key, entry) in store.statuses(&mount("lake"), "", None, 10_000).unwrap_or_default() {
        let number = key.as_str().parse().expect("a key that was put");
        assert_eq!(entry, present("v", number));
    }
    for number in 0..STATUSES {
        // Overload errors and reported corruption are both acceptable here.
        drop(store.put_status(&path(&format!("{number:06}")), present("v", number)));
    }
    drop(store.close());
}

#[test]
fn bit_flips_are_never_served_and_crash_at_most_once() {
    let intact = tempfile::tempdir().expect("a directory");
    let store = open(intact.path());
    for number in 0..STATUSES {
        store.put_status(&path(&format!("{number:06}")), present("v", number)).expect("kept");
    }
    store.close().expect("closed");
    drop(store);
    let bytes = fs::read(intact.path().join("data.mdb")).expect("readable");
    let mut crashes = 0;
    for seed in 0..24 {
        let random = Random::seeded(seed);
        let damaged = tempfile::tempdir().expect("a directory");
        let data = damaged.path().join("data.mdb");
        fs::write(&data, &bytes).expect("written");
        let file = OpenOptions::new().write(true).open(&data).expect("writable");
        for _ in 0..FLIPS {
            let at = random.below(bytes.len() as u64);
            let bit = random.below(8);
            file.write_all_at(&[bytes[at as usize] ^ 1 << bit], at).expect("written");
        }
        let first = use_in_a_child(damaged.path());
        if let Some(SIGSEGV | SIGBUS | SIGABRT) = first.signal() {
            crashes += 1;
            assert!(damaged.path().join("condemned").exists(), "seed {seed}: {first}");
            let second = use_in_a_child(damaged.path());
            assert!(second.success(), "seed {seed}: {second}");
            assert!(
                damaged.path().join("damaged.mdb").exists(),
                "the corrupt file was moved aside"
            );
        } else {
            assert!(first.success(), "seed {seed}: {first}");
        }
    }
    assert!(crashes > 0, "no seed caused a crash, so recovery was not tested");
}

fn use_in_a_child(directory: &Path) -> ExitStatus {
    Command::new(env::current_exe().expect("this test binary"))
        .args(["--exact", "rot::child", "--test-threads=1"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::null())
        .status()
        .expect("the child starts")
}
