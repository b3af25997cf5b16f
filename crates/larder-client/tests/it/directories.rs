// SPDX-License-Identifier: Apache-2.0
//! Tests of lookups and listings in the directory tree.

use std::sync::Arc;

use larder_client::{Caller, Node, directory};
use larder_core::ErrorKind;

use crate::mock_worker::{MockWorker, filesystem, mount, path};

#[tokio::test]
async fn names_follow_the_documented_semantics() {
    let worker = Arc::new(MockWorker::default());
    let long = "n".repeat(256);
    for key in ["a", "d/", "d/x", "d//y", "x", "x/y", "./z", "../z", "d/x-1", &long] {
        worker.put(key, b"1");
    }
    let filesystem = filesystem(&worker);
    let root = directory::root(mount());
    let names = |page: larder_client::DirectoryPage| {
        let is_directory = |node: &Node| if *node == Node::Directory { "/" } else { "" };
        let entries = page.entries.into_iter();
        entries.map(|entry| format!("{}{}", entry.name, is_directory(&entry.node))).collect()
    };
    let listed: Vec<String> =
        names(filesystem.entries(&Caller::larder(), &root, None).await.unwrap());
    assert_eq!(listed, ["a", "d/", "x/"], "the directory x/ wins over the object x");
    let listed: Vec<String> =
        names(filesystem.entries(&Caller::larder(), &path("d/"), None).await.unwrap());
    assert_eq!(listed, ["x", "x-1"], "the marker d/ and the nameless d// are not shown");
    assert_eq!(filesystem.lookup(&Caller::larder(), &root, "x").await.unwrap(), Node::Directory);
    assert!(matches!(
        filesystem.lookup(&Caller::larder(), &path("d/"), "x").await.unwrap(),
        Node::File(_)
    ));
    for absent in ["", ".", "..", "nothing", &long] {
        let error = filesystem.lookup(&Caller::larder(), &root, absent).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound, "{absent:?}");
    }
}

#[tokio::test]
async fn lookups_work_beyond_the_first_page() {
    let worker = Arc::new(MockWorker::default());
    for at in 0..1500 {
        worker.put(&format!("big/{at:04}"), b"1");
    }
    worker.put("big/0000-not/below", b"1");
    worker.put("big/zz/below", b"1");
    let filesystem = filesystem(&worker);
    let big = path("big/");
    for (name, is_directory) in [("0001", false), ("0000-not", true), ("1400", false), ("zz", true)]
    {
        let node = filesystem.lookup(&Caller::larder(), &big, name).await.unwrap();
        assert_eq!(node == Node::Directory, is_directory, "{name}");
    }
    assert!(filesystem.lookup(&Caller::larder(), &big, "1500").await.is_err());
    let first = filesystem.entries(&Caller::larder(), &big, None).await.unwrap();
    let second = filesystem.entries(&Caller::larder(), &big, first.next).await.unwrap();
    assert_eq!(first.entries.len() + second.entries.len(), 1502);
}

#[tokio::test]
async fn directory_shadows_file_across_pages() {
    // `x-…` sorts between `x` and `x/`. Put no keys, part of a page, one page and several pages
    // between them.
    for between in [0, 998, 999, 1000, 1001, 2500, 3999] {
        let worker = Arc::new(MockWorker::default());
        worker.put("big/w", b"1");
        for name in ["x", "x-", "x-0"] {
            worker.put(&format!("big/{name}"), b"1");
            worker.put(&format!("big/{name}/below"), b"1");
        }
        for at in 0..between {
            worker.put(&format!("big/x-0-{at:04}"), b"1");
        }
        let filesystem = filesystem(&worker);
        let mut names = Vec::new();
        let mut token = None;
        let mut pages = 0;
        loop {
            let page = filesystem.entries(&Caller::larder(), &path("big/"), token).await.unwrap();
            names.extend(page.entries.into_iter().map(|entry| {
                let slash = if entry.node == Node::Directory { "/" } else { "" };
                format!("{}{slash}", entry.name)
            }));
            pages += 1;
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        let mut wanted = vec!["w".to_owned(), "x/".into(), "x-/".into(), "x-0/".into()];
        wanted.extend((0..between).map(|at| format!("x-0-{at:04}")));
        names.sort();
        wanted.sort();
        assert_eq!(names, wanted, "{between} between");
        let listings = *worker.lists.lock().unwrap();
        assert!(listings <= 2 * pages + 3, "{listings} listings for {pages} pages");
    }
}

#[tokio::test]
async fn version_missing_from_listing_is_fetched() {
    let worker = Arc::new(MockWorker::default());
    ["d/a", "d/b"].iter().for_each(|key| worker.put(key, b"1"));
    worker.unversioned.lock().unwrap().push("d/b");
    let filesystem = filesystem(&worker);
    let page = filesystem.entries(&Caller::larder(), &path("d/"), None).await.unwrap();
    let found = filesystem.lookup(&Caller::larder(), &path("d/"), "b").await.unwrap();
    assert_eq!(page.entries.iter().map(|entry| &*entry.name).collect::<Vec<_>>(), ["a", "b"]);
    for node in [&page.entries[1].node, &found] {
        assert!(matches!(node, Node::File(status) if status.version.is_known()), "{node:?}");
    }
}
