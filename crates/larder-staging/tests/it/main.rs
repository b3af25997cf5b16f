// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the public API, on real directories. Tests that need a store are in
//! `tests/system`.

use std::{fs, path::Path};

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use larder_client::waiting::{LISTED_MAX, WaitingReport, WaitingState};
use larder_multipart::Uploads;
use larder_staging::StagingBacklog;

/// Writes `files` below `root`, to simulate the state left by releases up to 0.1.
fn write_files(root: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        let file = root.join(name);
        fs::create_dir_all(file.parent().expect("the file has a parent")).expect("made");
        fs::write(file, text).expect("written");
    }
}

async fn report(root: &Path) -> WaitingReport {
    let backlog = StagingBacklog::new(root.join("staging"), root.join("uploads"));
    backlog.report().await.expect("the scan finishes in time")
}

#[tokio::test]
async fn files_left_by_previous_process_are_reported() {
    let root = tempfile::tempdir().expect("made");
    assert_eq!(report(root.path()).await, WaitingReport::default(), "the directory is empty");
    let record = r#"{"path":{"mount":"lake","key":"a b"},"replaces":null,"attributes":{
        "content_type":null,"content_encoding":null,"content_language":null,
        "content_disposition":null,"cache_control":null,"expires":null,"storage_class":null,
        "version_id":null,"website_redirect":null,"user":[["mode","0100644"]],"passed_on":[],
        "untold":"nothing"},"system":"a749c34e-0b19-46b2-b924-5d5c9527a756"}"#;
    let origin = r#"{"path":{"mount":"lake","key":"half"},"why":"it may be incomplete"}"#;
    write_files(
        root.path(),
        &[
            ("staging/0000000000000007", "seven b"),
            ("staging/0000000000000007.json", record),
            // Data without a record, and a record without data.
            ("staging/0000000000000008", "rubbish"),
            ("staging/0000000000000009.json", record),
            ("staging/kept/000000000000000a/half", "ha"),
            ("staging/000000000000000a.kept", origin),
            ("staging/kept/000000000000000b/early", "early"),
            ("uploads/00ff/path", "/data/d/big"),
            ("uploads/00ff/1-0123456789abcdef", "first"),
            ("uploads/00ff/2-0123456789abcdef", "last"),
            ("uploads/00ff/00000000000000aa.new", "not whole"),
        ],
    );
    let WaitingReport { files, kept, uploads } = report(root.path()).await;
    let [file] = &files.oldest[..] else { panic!("expected one file: {files:?}") };
    assert_eq!((files.count, file.bytes, file.state), (1, 7, WaitingState::Left));
    assert_eq!(file.path.as_deref(), Some("/lake/a b"));
    assert_eq!((kept.count, kept.bytes), (2, 7));
    let half =
        kept.oldest.iter().find(|file| file.path.is_some()).expect("the note records the path");
    assert_eq!(half.why.as_deref(), Some("it may be incomplete"));
    assert!(half.place.as_ref().expect("known").ends_with("staging/kept/000000000000000a/half"));
    let [upload] = &uploads.oldest[..] else { panic!("expected one upload: {uploads:?}") };
    assert_eq!((&*upload.id, upload.parts, upload.bytes), ("00ff", 2, 9));
    let path = upload.path.parse().expect("a path");
    let found = Uploads::open(root.path().join("uploads")).find("00ff", &path).await;
    let found = found.expect("the upload can be resumed");
    let body = found.joined(&found.parts().await.expect("read"));
    let body: BytesMut = body.try_collect().await.expect("read");
    assert_eq!(&body[..], b"firstlast");
}

#[tokio::test]
async fn resent_part_replaces_and_incomplete_part_is_dropped() {
    let root = tempfile::tempdir().expect("made");
    let uploads = Uploads::open(root.path().join("uploads"));
    let path = "/data/big".parse().expect("legal");
    let id = uploads.begin(&path, "here", &Default::default()).await.expect("begun");
    let other = "/data/other".parse().expect("legal");
    assert!(uploads.find(&id, &other).await.is_none(), "the upload is for another path");
    assert!(uploads.find("../uploads", &path).await.is_none());
    let upload = uploads.find(&id, &path).await.expect("begun");
    for (tag, bytes) in [("aa", "former"), ("bb", "new")] {
        let mut part = upload.part(1).await.expect("begun");
        part.write(&Bytes::from_static(bytes.as_bytes())).await.expect("written");
        part.commit(tag).await.expect("kept");
    }
    let mut cut = upload.part(2).await.expect("begun");
    cut.write(&Bytes::from_static(b"half")).await.expect("written");
    drop(cut);
    let parts = upload.parts().await.expect("read");
    let tags: Vec<_> = parts.iter().map(|part| (part.number, &*part.tag, part.length)).collect();
    assert_eq!(tags, [(1, "bb", 3)]);
    let left = fs::read_dir(root.path().join("uploads").join(&id)).expect("there").count();
    assert_eq!(left, 4, "the part, its symlink, and the files with the path and the location");
    upload.remove().await;
    assert!(uploads.all().await.is_empty());
}

#[tokio::test]
async fn report_lists_oldest_and_counts_all() {
    let root = tempfile::tempdir().expect("made");
    let begun = std::time::UNIX_EPOCH;
    for number in 0..LISTED_MAX as u64 + 20 {
        // Shuffle the ages.
        let age = number * 7 % (LISTED_MAX as u64 + 20);
        let name = format!("uploads/{number:04x}/path");
        write_files(root.path(), &[(&name, &format!("/data/{age:03}"))]);
        let file = fs::File::options().append(true).open(root.path().join(name)).expect("there");
        file.set_modified(begun + std::time::Duration::from_secs(age)).expect("set");
    }
    let uploads = report(root.path()).await.uploads;
    assert_eq!(uploads.count, LISTED_MAX as u64 + 20);
    let named: Vec<String> = uploads.oldest.iter().map(|one| one.path.clone()).collect();
    assert_eq!(named, (0..LISTED_MAX).map(|age| format!("/data/{age:03}")).collect::<Vec<_>>());
}
