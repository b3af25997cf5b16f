// SPDX-License-Identifier: Apache-2.0
//! The latest files that were read in a tree, and what they say about the reader. No I/O.

use std::{cmp::Ordering, collections::VecDeque};

use larder_core::Key;

/// The files that are kept for any tree, and for one that has a run.
const FILES_MIN: usize = 32;
const FILES_MAX: usize = 256;
/// Each file is compared with the one this many reads earlier, because threads overtake each other.
const ORDER_LAG: usize = 8;
/// With more extensions than this, they tell nothing.
const EXTENSIONS_MAX: usize = 8;
const EXTENSION_LENGTH_MAX: usize = 12;
/// A file is like those that were read if it is at most this many times as long as the longest, or
/// so short that it costs little more than its request.
const LENGTH_FACTOR: u64 = 8;
const SHORT_LENGTH: u64 = 1 << 20;

/// The latest files, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Sample(VecDeque<SampledFile>);

/// A file that the reader has read.
#[derive(Debug)]
struct SampledFile {
    key: Key,
    length: u64,
}

/// What the files that a reader has chosen have in common.
#[derive(Debug, Clone)]
pub(super) struct FileKinds {
    extensions: Vec<Box<str>>,
    length_max: u64,
}

impl Sample {
    pub(super) fn push(&mut self, key: Key, length: u64, has_run: bool) {
        if self.0.len() >= if has_run { FILES_MAX } else { FILES_MIN } {
            self.0.pop_front();
        }
        self.0.push_back(SampledFile { key, length });
    }

    /// Returns up to `count` files, the latest first.
    fn latest(&self, count: usize) -> impl Iterator<Item = &Key> {
        self.0.iter().rev().take(count).map(|file| &file.key)
    }

    /// Returns whether the reader moves through the keys in ascending order.
    pub(super) fn is_ordered(&self) -> bool {
        self.moves(Ordering::Greater)
    }

    /// Returns whether the reader moves through the keys in neither direction.
    pub(super) fn is_shuffled(&self) -> bool {
        !self.moves(Ordering::Greater) && !self.moves(Ordering::Less)
    }

    /// Returns whether nearly all keys compare to earlier ones like this.
    fn moves(&self, direction: Ordering) -> bool {
        let pairs = || self.latest(FILES_MIN).zip(self.latest(FILES_MIN).skip(ORDER_LAG));
        let alike = pairs().filter(|(later, earlier)| later.cmp(earlier) == direction).count();
        alike > 0 && alike * 8 >= pairs().count() * 7
    }

    /// Estimates the size of the tree from the number of its `files` that sort up to `key`.
    pub(super) fn extrapolate(&self, files: u64, key: &str) -> u64 {
        let before = self.0.iter().filter(|file| file.key.as_str() <= key).count() as u64;
        files * (self.0.len() as u64 + 1) / (before + 1)
    }

    pub(super) fn kinds(&self) -> FileKinds {
        let mut extensions: Vec<_> = self.0.iter().map(|file| extension_of(&file.key)).collect();
        extensions.sort_unstable();
        extensions.dedup();
        let longest = self.0.iter().map(|file| file.length).max().unwrap_or(0);
        FileKinds {
            extensions: extensions.into_iter().map(Box::from).collect(),
            length_max: longest.saturating_mul(LENGTH_FACTOR).max(SHORT_LENGTH),
        }
    }
}

impl FileKinds {
    /// Returns whether a file is like those that were read. An index is not like its data.
    pub(super) fn includes(&self, key: &Key, length: u64) -> bool {
        let has_extension = || self.extensions.iter().any(|it| **it == *extension_of(key));
        length <= self.length_max && (self.extensions.len() > EXTENSIONS_MAX || has_extension())
    }
}

/// Returns the extension of a file. A number or a hash after the last dot is none.
fn extension_of(key: &Key) -> &str {
    let name = key.as_str().rsplit('/').next().unwrap_or_default();
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_word = extension.len() <= EXTENSION_LENGTH_MAX
        && extension.bytes().filter(u8::is_ascii_digit).count() <= 1;
    if is_word { extension } else { "" }
}
