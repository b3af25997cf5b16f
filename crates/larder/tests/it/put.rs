// SPDX-License-Identifier: Apache-2.0
//! Tests that `larder put --recursive` uploads every file it can and reports the rest.

use std::{
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt, fs::symlink, net::UnixListener},
    path::Path,
};

use crate::process::TestServer;

fn files(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let entry = entry.expect("an entry");
        let name = entry.file_name().into_string().expect("UTF-8");
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).iter().map(|below| format!("{name}/{below}")));
        } else {
            found.push(name);
        }
    }
    found.sort();
    found
}

#[test]
fn links_are_followed_and_skipped_files_are_reported() {
    let home = tempfile::tempdir().expect("a directory");
    for directory in ["data", "site/deep", "shared"] {
        fs::create_dir_all(home.path().join(directory)).expect("made");
    }
    let server = TestServer::start_with(home, &["--writable", "data"]);
    let site = server.home.path().join("site");
    for file in ["a", "deep/b", "z", "../shared/style"] {
        fs::write(site.join(file), "x").expect("written");
    }
    symlink("../shared", site.join("linked")).expect("made");
    symlink("a", site.join("again")).expect("made");
    let all_files = ["a", "again", "deep/b", "linked/style", "z"];
    let put = |target: &str| server.run(&["put", "--recursive", "site", target]);

    let all = put("/data/all");
    assert_eq!(
        (all.code, files(&server.data().join("all"))),
        (0, all_files.map(str::to_owned).into())
    );

    symlink("../gone", site.join("dead")).expect("made");
    symlink("..", site.join("deep/back")).expect("made");
    fs::write(site.join(OsStr::from_bytes(b"m\xff")), "x").expect("written");
    let _socket = UnixListener::bind(site.join("socket")).expect("made");
    let rest = put("/data/rest");
    assert_eq!(
        (rest.code, files(&server.data().join("rest"))),
        (1, all_files.map(str::to_owned).into())
    );
    for (what, name) in [
        ("dangling links", "dead"),
        ("links to their own parent directories", "deep/back"),
        ("not UTF-8", "m\u{fffd}"),
        ("neither files nor directories", "socket"),
    ] {
        let expected = format!("names that are {what} are left out: {}", site.join(name).display());
        assert!(rest.stderr.contains(&expected), "{expected}: {}", rest.stderr);
    }
    assert!(rest.stderr.contains("4 files failed"), "{}", rest.stderr);
}

#[test]
fn recursive_commands_report_skipped_entries() {
    let home = tempfile::tempdir().expect("a directory");
    fs::create_dir_all(home.path().join("data/mixed")).expect("made");
    let server = TestServer::start_with(home, &["--writable", "data"]);
    let data = server.data();
    fs::write(data.join("mixed/a"), "x").expect("written");
    symlink("gone", data.join("mixed/dead")).expect("made");
    symlink("gone", data.join("elsewhere")).expect("made");
    let all = server.run(&["ls", "--recursive", "/data/mixed"]);
    assert_eq!((all.code, all.stdout.as_str()), (0, "a\n"));
    assert!(all.stderr.contains("left out: /data/mixed/dead"), "{}", all.stderr);
    let copied = server.run(&["cp", "--recursive", "/data/mixed", "/data/copy"]);
    assert_eq!((copied.code, data.join("copy/a").exists()), (1, true), "{}", copied.stderr);
    assert!(copied.stderr.contains("left out: /data/mixed/dead"), "{}", copied.stderr);
    assert!(!copied.stderr.contains("elsewhere"), "{}", copied.stderr);
    let moved = server.run(&["mv", "--recursive", "/data/mixed", "/data/moved"]);
    assert_eq!((moved.code, data.join("moved/dead").is_symlink()), (0, true), "{}", moved.stderr);
    let removed = server.run(&["rm", "--recursive", "/data/moved"]);
    // A symbolic link is removed itself, regardless of its target.
    assert_eq!((removed.code, data.join("moved").exists()), (0, false), "{}", removed.stderr);
}
