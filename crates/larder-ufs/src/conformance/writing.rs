// SPDX-License-Identifier: Apache-2.0
//! Conformance checks for writes, copies, deletes and parts.

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, ByteRange, Error, ErrorKind};

use crate::{NewFile, WritePrecondition};

use super::suite::{Suite, equal, pattern, without_checksums};

pub(super) async fn check(suite: &Suite) -> Result<(), String> {
    broken_uploads(suite).await?;
    copies(suite).await?;
    markers(suite).await?;
    create_only(suite).await?;
    parts(suite).await?;
    attributes(suite).await
}

/// Checks that an empty directory marker (a key ending with a slash) can be written, copied and
/// deleted.
async fn markers(suite: &Suite) -> Result<(), String> {
    suite.put("marked/empty/", &Bytes::new()).await?;
    suite.put("marked/empty/", &Bytes::new()).await?;
    equal("length of a marker", suite.stat("marked/empty/").await.map(|it| it.length), Ok(0))?;
    let from = suite.key("marked/empty/");
    let to = suite.key("marked/too/");
    let copied = suite.store.copy(&from, &to, None, WritePrecondition::None).await;
    copied.map_err(|error| format!("copy of a marker: {error}"))?;
    for name in ["marked/empty/", "marked/too/"] {
        let removed = suite.store.delete(&suite.key(name)).await;
        removed.map_err(|error| format!("removal of {name:?}: {error}"))?;
        equal("stat of a removed marker", suite.stat(name).await, Err(ErrorKind::NotFound))?;
    }
    Ok(())
}

/// Checks that a create-only write leaves an existing file untouched.
async fn create_only(suite: &Suite) -> Result<(), String> {
    if !suite.capabilities.create_only {
        return Ok(());
    }
    let old = pattern(100, 11);
    let new = pattern(50, 12);
    let attributes = Attributes::default();
    suite.put("new/there", &old).await?;
    for (name, kind) in [("new/there", Some(ErrorKind::AlreadyExists)), ("new/free", None)] {
        let written = suite.write(name, &new, &attributes, WritePrecondition::IfAbsent).await;
        let found = written.map_err(|error| error.kind()).err();
        equal(format!("create-only write of {name:?}"), found, kind)?;
    }
    if suite.read_all("new/there").await? != old || suite.read_all("new/free").await? != new {
        return Err("unexpected content after a create-only write".to_owned());
    }
    for kind in [None, Some(ErrorKind::AlreadyExists)] {
        let made = suite
            .write("new/marker/", &Bytes::new(), &attributes, WritePrecondition::IfAbsent)
            .await;
        equal("create-only write of a marker", made.map_err(|error| error.kind()).err(), kind)?;
    }
    Ok(())
}

/// Checks that a body that fails or has the wrong length leaves the old content intact.
async fn broken_uploads(suite: &Suite) -> Result<(), String> {
    let old = pattern(100, 1);
    suite.put("broken", &old).await?;
    let chunk = || Ok(Bytes::from_static(b"0123456789"));
    let failing = || Err(Error::corrupt("a failing source"));
    let bodies: [(&str, u64, Vec<larder_core::Result<Bytes>>); 5] = [
        ("short", 50, vec![chunk()]),
        ("long", 15, vec![chunk(), chunk()]),
        ("longer by a chunk", 10, vec![chunk(), chunk()]),
        ("longer than nothing", 0, vec![chunk()]),
        ("failing", 20, vec![chunk(), failing()]),
    ];
    for (what, length, chunks) in bodies {
        for name in ["broken", "broken-new"] {
            let chunks =
                chunks.iter().map(|chunk| chunk.as_ref().cloned().map_err(Error::duplicate));
            let body = stream::iter(chunks.collect::<Vec<_>>()).boxed();
            let key = suite.key(name);
            let written =
                suite.store.write(&key, NewFile::new(length, body, &Attributes::default())).await;
            let kind = written.map_err(|error| error.kind()).err();
            let expected = if what == "failing" { ErrorKind::Corrupt } else { ErrorKind::Invalid };
            equal(format!("write of a body that is {what}"), kind, Some(expected))?;
        }
        if suite.read_all("broken").await? != old {
            return Err(format!("a body that is {what} changed the content"));
        }
        let actual = suite.stat("broken-new").await;
        equal(format!("stat after a {what} body"), actual, Err(ErrorKind::NotFound))?;
    }
    Ok(())
}

async fn attributes(suite: &Suite) -> Result<(), String> {
    if !suite.capabilities.attributes {
        return Ok(());
    }
    let given = Attributes {
        content_type: Some("text/x-larder; charset=utf-8".to_owned()),
        content_encoding: Some("gzip".to_owned()),
        content_language: Some("de, en".to_owned()),
        content_disposition: Some("attachment; filename=\"a b.txt\"".to_owned()),
        cache_control: Some("max-age=3600, private".to_owned()),
        expires: Some("Thu, 01 Dec 2033 16:00:00 GMT".to_owned()),
        user: vec![
            ("colour".to_owned(), "dark  blue".to_owned()),
            ("n".to_owned(), "1".to_owned()),
        ],
        ..Attributes::default()
    };
    let bytes = pattern(20, 6);
    let written = suite.put_with("attributes", &bytes, &given).await?;
    let copied = suite
        .store
        .copy(&suite.key("attributes"), &suite.key("attributes-2"), None, WritePrecondition::None)
        .await;
    let copied = copied.map_err(|error| format!("copy: {error}"))?;
    for (what, status) in [("write", written), ("copy", copied)] {
        let mut actual = status.attributes.ok_or(format!("{what} returned no attributes"))?;
        actual.user.sort();
        // Ignore the attributes that a store may add by itself, and compare only those that the
        // test set.
        let actual = Attributes {
            storage_class: None,
            version_id: None,
            passed_on: Vec::new(),
            missing: given.missing,
            ..*actual
        };
        equal(format!("attributes returned by {what}"), &actual, &given)?;
    }
    Ok(())
}

async fn copies(suite: &Suite) -> Result<(), String> {
    let bytes = pattern(200_000, 7);
    let source = suite.put("copy/source ü+%", &bytes).await?;
    suite.put("copy/target", &pattern(5, 8)).await?;
    for to in ["copy/target", "copy/new/deep+er"] {
        let from = suite.key("copy/source ü+%");
        let copied = suite.store.copy(&from, &suite.key(to), None, WritePrecondition::None).await;
        let copied = copied.map_err(|error| format!("copy to {to:?}: {error}"))?;
        equal("length of a copy", copied.length, source.length)?;
        equal("stat of a copy", suite.stat(to).await, Ok(without_checksums(copied)))?;
        if suite.read_all(to).await? != bytes {
            return Err(format!("the copy {to:?} has different content"));
        }
    }
    Ok(())
}

async fn parts(suite: &Suite) -> Result<(), String> {
    let written = suite.put("parts", &pattern(30, 10)).await?;
    let part = suite.store.part(&suite.key("parts"), 1).await;
    if let Some((status, part)) = part.map_err(|error| format!("part 1: {error}"))? {
        equal("version returned with a part", status.version, written.version)?;
        equal("range of the only part", part.range, ByteRange::new(0, 30))?;
        let second = suite.store.part(&suite.key("parts"), 2).await;
        let kind = second.map_err(|error| error.kind()).err();
        equal("part 2 of 1", kind, Some(ErrorKind::Invalid))?;
    }
    let missing = suite.store.part(&suite.key("parts-missing"), 1).await;
    let kind = missing.map_err(|error| error.kind()).err();
    equal("part of a missing file", kind, Some(ErrorKind::NotFound))
}
