// SPDX-License-Identifier: Apache-2.0
//! Fuzzing harness for manifests and the listings derived from them.

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

use std::sync::Arc;

use futures::{FutureExt, TryStreamExt};
use larder_core::{Clock, ErrorKind, FileStatus, Key, Result, UnixMillis};
use larder_doubles::MemoryStore;
use larder_ufs::{ListRequest, ListStart, UnderStorage};
use serde_json::Value;

use crate::{
    manifest::{ManifestEntry, ManifestIndex, key_of, pack},
    relocated::VerificationCache,
    view::SnapshotView,
};

const NAME: &str = "s";

/// Parses the input as manifest lines (the index, then entries, with an empty line between blocks)
/// and adds valid checksums. Any other input is used as a raw manifest file. Returns whether the
/// manifest could be read.
pub fn manifest(input: &[u8]) -> bool {
    let mut file = packed(input).unwrap_or_else(|| input.to_vec());
    let view = open(&file);
    let Ok(entries) = read(&view) else { return false };
    let keys: Vec<&str> = entries.iter().map(|(key, _)| key.as_str()).collect();
    let manifest = run_ready(view.manifest()).expect("the manifest was already read");
    let blocks = manifest.index.blocks.iter().enumerate().map(|(at, (first, _))| {
        run_ready(manifest.block(&*view.store, at)).is_ok_and(|it| it[0].key == *first)
    });
    // Larder writes keys in order. For other manifests, only require that listing terminates.
    let is_regular = keys.is_sorted_by(|one, next| one < next)
        && entries.iter().all(|(key, _)| !key.is_root() && key.version_id().is_none())
        && { blocks }.all(|is_indexed| is_indexed);
    for (key, status) in entries.iter().filter(|_| is_regular) {
        let found = run_ready(view.stat(key)).expect("a listed key is found");
        assert_eq!((found.length, &found.version), (status.length, &status.version));
    }
    let middle = keys.get(keys.len() / 2).copied().unwrap_or_default();
    let parent = middle.split_inclusive('/').next().unwrap_or_default();
    for (prefix, delimiter) in [("", None), ("", Some("/")), (parent, Some("/"))] {
        let listed = list(&view, prefix, delimiter, keys.len());
        assert!(!is_regular || listed == expected(&keys, prefix, delimiter), "{listed:?}");
    }
    let at = larder_core::crc32c(input) as usize % file.len();
    file[at] ^= 1;
    assert!(
        read(&open(&file)).ok().is_none_or(|it| it == entries),
        "a corrupted byte went undetected"
    );
    true
}

fn packed(input: &[u8]) -> Option<Vec<u8>> {
    let (index, blocks) = str::from_utf8(input).ok()?.split_once('\n')?;
    let mut index: ManifestIndex = serde_json::from_str(index).ok()?;
    let mut file = Vec::new();
    for block in blocks.split("\n\n") {
        let lines = block.lines().map(|line| serde_json::from_str(line).ok());
        let lines: Vec<Value> = lines.collect::<Option<_>>()?;
        let first = Key::from_stored(lines.first()?["key"].as_str()?).ok()?;
        let (member, bytes) = pack(&lines, file.len() as u64);
        index.blocks.push((first, member));
        file.extend(bytes);
    }
    Some([file, index.encode()].concat())
}

fn open(file: &[u8]) -> SnapshotView {
    let store = MemoryStore::new("fuzz", Clock::manual(UnixMillis(0)));
    store.put(&key_of(NAME).expect("a short key"), file.to_vec());
    SnapshotView {
        store: Arc::new(store),
        name: NAME.to_owned(),
        is_s3: true,
        is_directory: false,
        pinned_id: None,
        manifest: Arc::default(),
        verified: VerificationCache::default(),
    }
}

fn run_ready<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("an in-memory store never blocks")
}

/// Reads all entries, and asserts that any error is not retryable.
fn read(view: &SnapshotView) -> Result<Vec<(Key, FileStatus)>> {
    let entries = run_ready(view.manifest()).and_then(|manifest| {
        let entries = manifest.entries_from(&*view.store, "");
        run_ready(entries.map_ok(|ManifestEntry { key, status, .. }| (key, status)).try_collect())
    });
    entries.inspect_err(|error| {
        use ErrorKind::{Corrupt, NotFound, Unsupported};
        assert!(matches!(error.kind(), Corrupt | NotFound | Unsupported), "{error}");
    })
}

/// Lists with one name per page.
fn list(
    view: &SnapshotView,
    prefix: &str,
    delimiter: Option<&str>,
    names_max: usize,
) -> Vec<String> {
    let prefix = prefix.to_owned();
    let delimiter = delimiter.map(str::to_owned);
    let mut request = ListRequest { prefix, delimiter, start: ListStart::Beginning, max: 1 };
    let mut names = Vec::new();
    while let Ok(page) = run_ready(view.list(&request)) {
        names.extend(page.entries.iter().map(|entry| entry.key.as_str().to_owned()));
        names.extend(page.prefixes);
        assert!(names.len() <= names_max, "the listing does not terminate: {names:?}");
        let Some(token) = page.next else { break };
        request.start = ListStart::Token(token);
    }
    names
}

/// Returns what S3 would list for these sorted keys.
fn expected<'a>(keys: &[&'a str], prefix: &str, delimiter: Option<&str>) -> Vec<&'a str> {
    let name = |key: &&'a str| {
        let rest = key.strip_prefix(prefix)?;
        let end = delimiter.and_then(|it| Some(rest.find(it)? + it.len()));
        Some(&key[..prefix.len() + end.unwrap_or(rest.len())])
    };
    let mut names: Vec<&str> = keys.iter().filter_map(name).collect();
    names.dedup();
    names
}

#[test]
fn the_corpus_passes() {
    corpus::replay("manifest", manifest);
}
