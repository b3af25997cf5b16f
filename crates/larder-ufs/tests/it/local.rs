// SPDX-License-Identifier: Apache-2.0
//! Behavior specific to local directories: symbolic links, concurrent changes and leftover files.

use std::{fs, os::unix::fs::symlink, path::Path, sync::Arc};

use futures::StreamExt;
use larder_core::{Attributes, ErrorKind, Key, RangeSpec};
use larder_ufs::{
    Condition, ListPage, ListRequest, ListStart, NewFile, ReadOutcome, UnderStorage,
    mount::{self, StoreConfig},
    skipped::{SkipReason, SkippedNames},
};

use crate::stores::{lake, open_foreground, store_context};

fn open(directory: &Path) -> Arc<dyn UnderStorage> {
    let config = StoreConfig::new(format!("file://{}", directory.display()));
    open_foreground(&config)
}

fn key(name: &str) -> Key {
    Key::new(name).expect("a legal key")
}

async fn kind(store: &Arc<dyn UnderStorage>, name: &str) -> Option<ErrorKind> {
    store.stat(&key(name)).await.err().map(|error| error.kind())
}

async fn names(store: &Arc<dyn UnderStorage>, delimiter: Option<&str>) -> Vec<String> {
    let delimiter = delimiter.map(str::to_owned);
    let request = ListRequest { delimiter, max: 1000, ..ListRequest::default() };
    let page = store.list(&request).await.expect("a page");
    let keys = page.entries.iter().map(|entry| entry.key.as_str().to_owned());
    keys.chain(page.prefixes).collect()
}

#[tokio::test]
async fn links_inside_are_followed_and_links_outside_do_not_exist() {
    let outside = tempfile::tempdir().expect("a scratch directory");
    fs::write(outside.path().join("secret"), "secret").expect("a file");
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    fs::create_dir_all(root.join("d/e")).expect("directories");
    fs::write(root.join("d/file"), "inside").expect("a file");
    symlink("d/file", root.join("link")).expect("a link");
    symlink("d", root.join("linked")).expect("a link");
    symlink("..", root.join("d/loop")).expect("a link");
    symlink("../e", root.join("d/e/self")).expect("a link");
    symlink("nowhere", root.join("dangling")).expect("a link");
    symlink(outside.path().join("secret"), root.join("absolute")).expect("a link");
    let up = format!("../{}/secret", outside.path().file_name().expect("a name").display());
    symlink(up, root.join("relative")).expect("a link");
    symlink(outside.path(), root.join("out")).expect("a link");
    let store = open(root);
    for name in ["link", "linked/file", "d/loop/d/file"] {
        assert_eq!(store.stat(&key(name)).await.expect(name).length, 6);
    }
    for name in ["dangling", "absolute", "relative", "out/secret", "out"] {
        assert_eq!(kind(&store, name).await, Some(ErrorKind::NotFound), "{name}");
        let body = futures::stream::empty().boxed();
        let target = key(&format!("{name}/x"));
        store
            .write(&target, NewFile::new(0, body, &Attributes::default()))
            .await
            .expect_err("the link escapes the root");
    }
    assert_eq!(fs::read_dir(outside.path()).expect("a directory").count(), 1);
    let listed = names(&store, None).await;
    // `e` contains only a link to itself.
    assert_eq!(listed, ["d/e/", "d/file", "link", "linked/e/", "linked/file"]);
    assert_eq!(names(&store, Some("/")).await, ["link", "d/", "linked/"]);
}

#[tokio::test]
async fn a_file_that_changes_while_it_is_read_is_noticed() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let path = directory.path().join("f");
    let store = open(directory.path());
    type Change = fn(&Path);
    let changes: [(&str, Change); 3] = [
        ("overwritten", |path| fs::write(path, vec![2; 5 << 20]).expect("written")),
        ("cut", |path| fs::write(path, "short").expect("written")),
        ("appended to", |path| {
            use std::io::Write;
            let mut file = fs::OpenOptions::new().append(true).open(path).expect("open");
            file.write_all(b"more").expect("written");
        }),
    ];
    for (what, change) in changes {
        fs::write(&path, vec![1; 5 << 20]).expect("written");
        let read = store.read(&key("f"), RangeSpec::All, &Condition::None).await.expect("bytes");
        let ReadOutcome::Content(mut content) = read else { panic!("bytes") };
        let first = content.body.next().await.expect("a chunk").expect("bytes");
        assert!(first.iter().all(|byte| *byte == 1));
        change(&path);
        let mut end = None;
        while let Some(chunk) = content.body.next().await {
            match chunk {
                // One chunk was read ahead before the change.
                Ok(chunk) => assert!(
                    chunk.iter().all(|byte| *byte == 1),
                    "{what}: old and new content were mixed"
                ),
                Err(error) => end = Some(error.kind()),
            }
        }
        assert_eq!(end, Some(ErrorKind::Stale), "{what}");
    }
    // If another file is renamed over it, the reader still gets the complete old content.
    fs::write(&path, vec![1; 5 << 20]).expect("written");
    let read = store.read(&key("f"), RangeSpec::All, &Condition::None).await.expect("bytes");
    let ReadOutcome::Content(content) = read else { panic!("bytes") };
    fs::write(directory.path().join("new"), vec![2; 5 << 20]).expect("written");
    fs::rename(directory.path().join("new"), &path).expect("renamed");
    let chunks: Vec<_> = content.body.map(|chunk| chunk.expect("the old content")).collect().await;
    assert!(chunks.concat().iter().all(|byte| *byte == 1));
}

#[tokio::test]
async fn missing_root_gives_a_clear_error() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let store = open(&directory.path().join("gone"));
    let request = ListRequest { max: 1, ..ListRequest::default() };
    for (error, kind) in [
        (store.list(&request).await.expect_err("no root"), ErrorKind::NotFound),
        // The file may exist once the directory is back.
        (store.stat(&key("a")).await.expect_err("no root"), ErrorKind::Unavailable),
    ] {
        assert_eq!(error.kind(), kind);
        assert!(error.message().contains("gone does not exist; create it"), "{error}");
    }
}

#[tokio::test]
async fn special_and_temporary_files_are_hidden() {
    use std::os::unix::ffi::OsStrExt;
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    fs::write(root.join(".larder-tmp-0123"), "unfinished").expect("a file");
    fs::write(root.join(std::ffi::OsStr::from_bytes(b"not-utf8-\xff")), "x").expect("a file");
    fs::write(root.join("plain"), "x").expect("a file");
    let _socket = std::os::unix::net::UnixListener::bind(root.join("socket")).expect("a socket");
    let store = open(root);
    assert_eq!(names(&store, None).await, ["plain"]);
    for name in [".larder-tmp-0123", "socket"] {
        assert_eq!(kind(&store, name).await, Some(ErrorKind::NotFound), "{name}");
    }
}

#[tokio::test]
async fn file_and_directory_conflicts_have_specific_errors() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    fs::create_dir(directory.path().join("d")).expect("a directory");
    fs::write(directory.path().join("f"), "x").expect("a file");
    let store = open(directory.path());
    for (name, kind) in [("f/x", ErrorKind::NotADirectory), ("d", ErrorKind::IsADirectory)] {
        let body = futures::stream::empty().boxed();
        let written = store.write(&key(name), NewFile::new(0, body, &Attributes::default())).await;
        assert_eq!(written.err().map(|error| error.kind()), Some(kind), "{name}");
    }
    assert_eq!(names(&store, Some("/")).await, ["f", "d/"], "nothing is left over");
    store.delete(&key("d")).await.expect("there is no such file");
    assert!(directory.path().join("d").is_dir());
}

#[tokio::test]
async fn token_works_without_its_cached_walk() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    for number in 0..30 {
        fs::write(directory.path().join(format!("{number:02}")), "x").expect("a file");
    }
    let first = page(&open(directory.path()), ListStart::Beginning).await;
    let token = first.next.expect("more");
    // Another process, or the same one after a restart, has no cached walk.
    let second = page(&open(directory.path()), ListStart::Token(token)).await;
    assert_eq!(second.entries[0].key.as_str(), "10");
    let request = ListRequest { start: ListStart::Token("junk".to_owned()), ..Default::default() };
    let error = open(directory.path()).list(&request).await.expect_err("not a token");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

async fn page(store: &Arc<dyn UnderStorage>, start: ListStart) -> ListPage {
    let request = ListRequest { start, max: 10, ..ListRequest::default() };
    store.list(&request).await.expect("a page")
}

async fn below(store: &Arc<dyn UnderStorage>, prefix: &str) -> Vec<String> {
    let request = ListRequest { prefix: prefix.to_owned(), max: 1000, ..ListRequest::default() };
    let page = store.list(&request).await.expect("a page");
    page.entries.iter().map(|entry| entry.key.as_str().to_owned()).collect()
}

#[tokio::test]
async fn empty_directory_is_a_marker_in_every_operation() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    fs::create_dir_all(root.join("outer/inner")).expect("directories");
    fs::create_dir_all(root.join("sockets")).expect("a directory");
    let _socket = std::os::unix::net::UnixListener::bind(root.join("sockets/s")).expect("bound");
    fs::create_dir(root.join("full")).expect("a directory");
    fs::write(root.join("full/x"), "x").expect("a file");
    symlink("outer/inner", root.join("link")).expect("a link");
    let store = open(root);
    let all = ["full/x", "link/", "outer/inner/", "sockets/"];
    assert_eq!(names(&store, None).await, all);
    assert_eq!(names(&store, Some("/")).await, ["full/", "link/", "outer/", "sockets/"]);
    for prefix in names(&store, Some("/")).await {
        assert!(!below(&store, &prefix).await.is_empty(), "no keys under {prefix}");
    }
    for name in all {
        let status = store.stat(&key(name)).await.expect(name);
        assert_eq!(status.length, u64::from(name == "full/x"));
        let read = store.read(&key(name), RangeSpec::All, &Condition::Match(status.version)).await;
        let Ok(ReadOutcome::Content(content)) = read else { panic!("{name} can't be read") };
        assert_eq!(
            content.body.map(|chunk| chunk.expect("bytes").len()).count().await as u64,
            status.length
        );
    }
    // These are non-empty directories, files, or missing.
    for name in ["full/", "outer/", "full/x/", "none/", "outer//", "outer/inner//"] {
        assert_eq!(kind(&store, name).await, Some(ErrorKind::NotFound), "{name}");
    }
    // Single-key pages visit every key exactly once.
    let mut start = ListStart::Beginning;
    let mut found = Vec::new();
    loop {
        let page = store.list(&ListRequest { start, max: 1, ..ListRequest::default() }).await;
        let page = page.expect("a page");
        found.extend(page.entries.iter().map(|entry| entry.key.as_str().to_owned()));
        let Some(next) = page.next else { break };
        start = ListStart::After(found.last().expect("a key").clone());
        assert!(!next.is_empty());
    }
    assert_eq!(found, all);
}

#[tokio::test]
async fn links_into_the_root_are_followed_by_any_path() {
    let scratch = tempfile::tempdir().expect("a scratch directory");
    let real = scratch.path().join("disk/real");
    let alias = scratch.path().join("alias");
    fs::create_dir_all(real.join("d")).expect("directories");
    fs::write(real.join("d/x"), "inside").expect("a file");
    fs::write(scratch.path().join("secret"), "outside").expect("a file");
    symlink(scratch.path().join("disk"), &alias).expect("a link");
    let links = [
        ("by-real-path", real.join("d/x")),
        ("by-alias", alias.join("real/d/x")),
        ("out-and-back", "../real/d/x".into()),
        ("over-a-link", "directory/x".into()),
        ("directory", real.join("d/../d")),
    ];
    for (name, target) in &links {
        symlink(target, real.join(name)).expect("a link");
    }
    for (name, target) in [("out", "../../secret"), ("endless", "endless"), ("gone", "/no/such")] {
        symlink(target, real.join(name)).expect("a link");
    }
    for root in [&real, &alias.join("real")] {
        let (store, skipped) = open_counting(root);
        let listed = names(&store, None).await;
        let visible =
            ["by-alias", "by-real-path", "d/x", "directory/x", "out-and-back", "over-a-link"];
        assert_eq!(listed, visible, "{}", root.display());
        for name in visible {
            assert_eq!(store.stat(&key(name)).await.expect(name).length, 6, "{name}");
        }
        for name in ["out", "endless", "gone"] {
            assert_eq!(kind(&store, name).await, Some(ErrorKind::NotFound), "{name}");
        }
        assert_eq!(counted(&skipped), [(SkipReason::EscapingLink, 3)]);
    }
}

#[tokio::test]
async fn skipped_names_are_counted() {
    use std::os::unix::ffi::OsStrExt;
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    fs::create_dir(root.join("d")).expect("a directory");
    fs::write(root.join(std::ffi::OsStr::from_bytes(b"d/\xff")), "x").expect("a file");
    symlink("..", root.join("d/up")).expect("a link");
    symlink(".", root.join("d/self")).expect("a link");
    let _socket = std::os::unix::net::UnixListener::bind(root.join("d/socket")).expect("bound");
    let deep = vec!["n".repeat(200); 5].join("/");
    fs::create_dir_all(root.join(&deep)).expect("directories");
    fs::write(root.join(&deep).join("short"), "x").expect("a file");
    fs::write(root.join(&deep).join("l".repeat(30)), "x").expect("a file");
    let (store, skipped) = open_counting(root);
    assert_eq!(names(&store, None).await, ["d/".to_owned(), format!("{deep}/short")]);
    let counts = [
        (SkipReason::NotUtf8, 1),
        (SkipReason::TooLong, 1),
        (SkipReason::CyclicLink, 2),
        (SkipReason::SpecialFile, 1),
    ];
    assert_eq!(counted(&skipped), counts);
}

#[tokio::test]
async fn own_directories_are_hidden() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    for place in ["home/state/deep", "home/docs", "home/docs/state"] {
        fs::create_dir_all(root.join(place)).expect("directories");
        fs::write(root.join(place).join("x"), "x").expect("a file");
    }
    symlink("state", root.join("home/link")).expect("a link");
    symlink("state/deep/x", root.join("home/file")).expect("a link");
    symlink(root.join("home"), root.join("alias")).expect("a link");
    let config = StoreConfig::new(format!("file://{}", root.join("home").display()));
    let mounted = mount::open(&config, &lake(), store_context()).expect("a store");
    mounted.hide_directory(&root.join("alias/state"));
    let store = mounted.foreground();
    assert_eq!(names(&store, None).await, ["docs/state/x", "docs/x"]);
    assert_eq!(names(&store, Some("/")).await, ["docs/"]);
    for name in ["state/deep/x", "link/deep/x", "file", "state/", "state/deep/"] {
        assert_eq!(kind(&store, name).await, Some(ErrorKind::NotFound), "{name}");
    }
    assert_eq!(below(&store, "state/").await, [""; 0]);
    assert_eq!(
        counted(mounted.skipped()),
        [(SkipReason::EscapingLink, 2), (SkipReason::OwnDirectory, 1)]
    );
}

fn open_counting(directory: &Path) -> (Arc<dyn UnderStorage>, SkippedNames) {
    let config = StoreConfig::new(format!("file://{}", directory.display()));
    let mounted = mount::open(&config, &lake(), store_context()).expect("a store");
    (mounted.foreground(), mounted.skipped().clone())
}

fn counted(skipped: &SkippedNames) -> Vec<(SkipReason, u64)> {
    skipped.report().iter().map(|reason| (reason.reason, reason.names)).collect()
}
