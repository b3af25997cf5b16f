// SPDX-License-Identifier: Apache-2.0
//! Simulated power cuts. Each block and file written since the last sync is persisted, lost or
//! torn, independently of the index. No wrong byte may be served, and no space may leak.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use larder_core::Random;
use larder_pages::{PageStore, RecordIndex};
use rustix::fs::{SeekFrom, seek};
use tempfile::tempdir;

use crate::bench::{
    LossyIndex, allocated, content, eventually, files, new_page, open, put_all, random, read_all,
    sized, slabs,
};

const CAPACITY: u64 = 4 << 20;
const NAMES: u64 = 60;
const BLOCK: usize = 4096;
const SECTOR: u64 = 512;

/// Returns a content's length: small files in a few size classes (three in four), or one or two
/// segments.
fn length(name: u64) -> u64 {
    match name % 8 {
        0 => 10 << 16,
        4 => (17 << 20) + 1,
        _ => [400, 1300, 4096, 6000, 1 << 16][name as usize % 5],
    }
}

/// A snapshot of a file: its length and its non-zero blocks.
#[derive(Debug, Default, Clone)]
struct FileSnapshot {
    length: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

type DiskSnapshot = BTreeMap<PathBuf, FileSnapshot>;

fn snapshot(directory: &Path) -> DiskSnapshot {
    let mut disk = DiskSnapshot::new();
    for (path, _) in all_files(directory) {
        // The file may be unlinked concurrently.
        let Ok(file) = fs::File::open(&path) else { continue };
        let length = file.metadata().unwrap().len();
        let mut blocks = BTreeMap::new();
        for at in data_blocks(&file) {
            let mut block = vec![0; BLOCK.min((length - at * BLOCK as u64) as usize)];
            file.read_exact_at(&mut block, at * BLOCK as u64).unwrap();
            if block.iter().any(|byte| *byte != 0) {
                blocks.insert(at, block);
            }
        }
        disk.insert(path, FileSnapshot { length, blocks });
    }
    disk
}

fn all_files(directory: &Path) -> Vec<(PathBuf, u64)> {
    files(directory).into_iter().chain(slabs(directory)).collect()
}

/// Returns the numbers of the blocks that are not holes.
fn data_blocks(file: &fs::File) -> Vec<u64> {
    let mut blocks = Vec::new();
    let mut at = 0;
    while let Ok(start) = seek(file, SeekFrom::Data(at)) {
        at = seek(file, SeekFrom::Hole(start)).unwrap();
        blocks.extend(start / BLOCK as u64..at.div_ceil(BLOCK as u64));
    }
    blocks
}

/// Picks a block's content after the power cut: the synced `old`, the unsynced `new`, or a torn
/// mix.
fn survivor(old: Option<&Vec<u8>>, new: Option<&Vec<u8>>, random: &Random) -> Option<Vec<u8>> {
    if old == new {
        return old.cloned();
    }
    match random.below(3) {
        0 => old.cloned(),
        1 => new.cloned(),
        _ => {
            let new = new?;
            let mut torn = old.cloned().unwrap_or_default();
            torn.resize(torn.len().max(new.len()), 0);
            let written = (random.below(8) * SECTOR).min(new.len() as u64) as usize;
            torn[..written].copy_from_slice(&new[..written]);
            Some(torn)
        }
    }
}

/// Rewrites the directory as a random mix of its synced and current state.
fn cut_power(directory: &Path, synced: &DiskSnapshot, random: &Random) {
    let now = snapshot(directory);
    for (path, _) in all_files(directory) {
        fs::remove_file(path).unwrap();
    }
    let paths: BTreeSet<&PathBuf> = synced.keys().chain(now.keys()).collect();
    for path in paths {
        let old = synced.get(path);
        let new = now.get(path);
        if (old.is_none() || new.is_none()) && random.below(2) == 0 {
            // Either the file's creation was lost, or its deletion was persisted.
            continue;
        }
        let nothing = FileSnapshot::default();
        let old = old.unwrap_or(&nothing);
        let new = new.unwrap_or(&nothing);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = fs::File::create(path).unwrap();
        let length = if random.below(4) == 0 { old.length } else { new.length.max(old.length) };
        file.set_len(length).unwrap();
        let all: BTreeSet<&u64> = old.blocks.keys().chain(new.blocks.keys()).collect();
        for at in all {
            let block = survivor(old.blocks.get(at), new.blocks.get(at), random);
            let start = at * BLOCK as u64;
            if let Some(block) = block.filter(|_| start < length) {
                let end = length.min(start + block.len() as u64);
                file.write_all_at(&block[..(end - start) as usize], start).unwrap();
            }
        }
    }
}

/// Runs random fills and removals, flushing the index at random points.
fn work(store: &PageStore, index: &LossyIndex, random: &Random) {
    for _ in 0..random.below(25) {
        let name = random.below(NAMES);
        let pages = length(name).div_ceil(1 << 16) as u32;
        let first = random.below(u64::from(pages)) as u32;
        let window = first..pages.min(first + 6);
        let mut new: Vec<_> = window.map(|page| new_page(name, page, length(name))).collect();
        if pages == 1 {
            let others = (name..NAMES).filter(|name| length(*name) <= 1 << 16).take(9);
            new.extend(others.map(|name| new_page(name, 0, length(name))));
        }
        put_all(store, new);
        match random.below(12) {
            0 => drop(store.remove(content(random.below(NAMES))).unwrap()),
            1 | 2 => index.flush().unwrap(),
            _ => {}
        }
    }
}

#[test]
fn power_cut_loses_only_cached_pages() {
    cut_power_repeatedly(12);
}

#[test]
#[ignore = "takes several minutes; run by `just soak`"]
fn soak_power_cuts() {
    cut_power_repeatedly(500);
}

/// Cuts the power at least `cuts` times, and until both kinds of content have survived a cut and
/// been torn by one: some seeds need more cuts for that.
fn cut_power_repeatedly(cuts: u32) {
    let directory = tempdir().unwrap();
    let index = Arc::new(LossyIndex::default());
    let random = random();
    let mut survived = [0; 2];
    let mut torn = [0; 2];
    for cut in 0.. {
        if cut >= cuts && survived.iter().chain(&torn).all(|pages| *pages > 0) {
            break;
        }
        assert!(cut < cuts + 200, "the cuts prove nothing: {survived:?} survived, {torn:?} torn");
        let store = open(directory.path(), CAPACITY, index.clone());
        work(&store, &index, &random);
        let synced = snapshot(directory.path());
        work(&store, &index, &random);
        drop(store);
        index.crash();
        cut_power(directory.path(), &synced, &random);

        let store = open(directory.path(), CAPACITY, index.clone());
        for name in 0..NAMES {
            let result = read_all(&store, name, length(name));
            let kind = usize::from(length(name) <= 1 << 16);
            survived[kind] += result.good.len();
            torn[kind] += result.bad.len();
            store.verify(sized(name, length(name)), &result.bad).unwrap();
            assert!(
                read_all(&store, name, length(name)).bad.is_empty(),
                "torn pages are dropped, cut {cut}"
            );
        }
        eventually("all allocated space is accounted for", || {
            allocated(directory.path()) <= store.usage()[0].resident.0
        });
        assert!(store.usage()[0].resident.0 <= CAPACITY, "cut {cut}");
    }
}
