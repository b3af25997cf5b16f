// SPDX-License-Identifier: Apache-2.0
//! The content of a bucket whose names and bytes are computed on demand, so that it can be of any
//! size. Objects that are written to it are kept in memory.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

/// The number of entries in the directories of a tree, which has two levels.
const FAN_OUT: u64 = 1_000;

/// Numbered files of one length.
#[derive(Debug, Clone)]
pub struct FileSet {
    /// The directory, without a slash.
    pub name: String,
    /// The number of files.
    pub files: u64,
    /// The length of each.
    pub length: usize,
    /// Whether all are in one directory.
    pub is_flat: bool,
}

/// One version of an object.
#[derive(Debug, Clone)]
pub struct Object {
    /// Its ETag, as a number.
    pub version: u64,
    /// Its length.
    pub length: usize,
    /// The bytes of a written object.
    pub written: Option<Bytes>,
}

/// Sets of generated files, and the objects that were written beside them.
#[derive(Debug, Default)]
pub struct Bucket {
    sets: Vec<FileSet>,
    /// The written objects by key.
    pub written: BTreeMap<String, Object>,
}

impl FileSet {
    /// Creates a tree of directories of a thousand files.
    #[must_use]
    pub fn tree(name: &str, files: u64, length: usize) -> Self {
        Self { name: name.to_owned(), files, length, is_flat: false }
    }

    /// Returns the key of a file. Keys are in the order of their numbers.
    #[must_use]
    pub fn key(&self, number: u64) -> String {
        match self.is_flat {
            true => format!("{}/{number:010}.jpg", self.name),
            false => format!("{}{number:010}.jpg", self.directory(number / FAN_OUT)),
        }
    }

    /// Returns the key of a directory of files in a tree.
    #[must_use]
    pub fn directory(&self, number: u64) -> String {
        format!("{}/{:04}/{:03}/", self.name, number / FAN_OUT, number % FAN_OUT)
    }

    /// Returns the content of a file.
    #[must_use]
    pub fn bytes(&self, number: u64) -> Bytes {
        self.object(number).bytes()
    }

    fn object(&self, number: u64) -> Object {
        Object { version: number, length: self.length, written: None }
    }

    /// Returns the number of the first file whose key is not below `key`.
    fn position(&self, key: &str) -> u64 {
        let mut low = 0;
        let mut high = self.files;
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if *self.key(middle) < *key { (middle + 1, high) } else { (low, middle) };
        }
        low
    }
}

impl Object {
    /// Returns its content.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.written.clone().unwrap_or_else(|| {
            let word = |at: u64| (self.version << 32 | at).to_le_bytes();
            (0..).flat_map(word).take(self.length).collect()
        })
    }
}

impl Bucket {
    /// Creates a bucket with these sets.
    #[must_use]
    pub fn new(mut sets: Vec<FileSet>) -> Self {
        sets.sort_by_key(|set| set.key(0));
        Self { sets, written: BTreeMap::new() }
    }

    /// Returns the object with this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Object> {
        let (next_key, object) = self.objects_from(key).next()?;
        (next_key == key).then_some(object)
    }

    /// Returns the objects whose keys are not below `key`, in order.
    pub fn objects_from<'a>(
        &'a self,
        key: &str,
    ) -> impl Iterator<Item = (String, Object)> + use<'a> {
        let starts: Vec<_> = self.sets.iter().map(|set| (set, set.position(key))).collect();
        let generated = starts.into_iter().flat_map(|(set, first)| {
            (first..set.files).map(move |number| (set.key(number), set.object(number)))
        });
        let written = self.written.range::<str, _>((Bound::Included(key), Bound::Unbounded));
        let mut generated = generated.peekable();
        let mut written = written.map(|(key, object)| (key.clone(), object.clone())).peekable();
        std::iter::from_fn(move || match (generated.peek(), written.peek()) {
            (Some((generated_key, _)), Some((written_key, _))) if written_key < generated_key => {
                written.next()
            }
            (Some(_), _) => generated.next(),
            (None, _) => written.next(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_and_written_keys_are_merged_in_order() {
        let set = FileSet::tree("a", 10_000_000_000, 12);
        let mut bucket = Bucket::new(vec![FileSet::tree("b", 1, 0), set.clone()]);
        bucket.written.insert("aa".into(), set.object(0));
        let keys: Vec<_> = bucket.objects_from(&set.key(set.files - 1)).map(|it| it.0).collect();
        assert_eq!(keys, ["a/9999/999/9999999999.jpg", "aa", "b/0000/000/0000000000.jpg"]);
        assert_eq!(bucket.get(&set.key(7)).map(|it| it.bytes()), Some(set.bytes(7)));
        assert!(set.bytes(7) != set.bytes(8) && bucket.get("a/").is_none());
    }
}
