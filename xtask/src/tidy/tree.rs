// SPDX-License-Identifier: Apache-2.0
//! The source tree that tidy checks: every text file of the project, read once, with paths relative
//! to the root.
//!
//! Build output, installed tools and version control data are skipped. Of large and non-UTF-8
//! files, only the path is kept.

use std::{cell::OnceCell, collections::BTreeSet, fs, path::Path};

use anyhow::{Context, Result};

/// File and directory names to skip. In a git worktree, `.git` is a file.
const IGNORED: [&str; 6] = ["target", ".git", ".tools", ".run", "__pycache__", ".pytest_cache"];
/// Fuzzer corpora and artifacts, which may contain any text.
const FUZZ_INPUTS: [&str; 2] = ["fuzz/corpus", "fuzz/artifacts"];
/// Larger files are treated as data and skipped.
const BYTES_MAX: u64 = 2 << 20;

/// One text file.
pub(crate) struct File {
    /// The path relative to the root, with `/` as separator.
    pub(crate) path: String,
    /// The file's contents.
    pub(crate) text: String,
    syntax: OnceCell<syn::Result<syn::File>>,
}

impl File {
    /// Returns the file parsed as Rust. Parsing takes most of tidy's time, so it happens once.
    pub(crate) fn syntax(&self) -> &syn::Result<syn::File> {
        self.syntax.get_or_init(|| syn::parse_file(&self.text))
    }

    /// Returns whether the file has the given extension.
    pub(crate) fn has_extension(&self, extension: &str) -> bool {
        self.path.strip_suffix(extension).is_some_and(|stem| stem.ends_with('.'))
    }
}

/// All text files, sorted by path.
pub(crate) struct Tree {
    /// The files.
    pub(crate) files: Vec<File>,
    /// The paths of all directories and files, including those that are not text.
    pub(crate) paths: BTreeSet<String>,
}

impl Tree {
    /// Reads all text files under `root`.
    pub(crate) fn read(root: &Path) -> Result<Self> {
        let mut files = Vec::new();
        let mut paths = BTreeSet::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            let directory = root.join(&folder);
            for entry in
                fs::read_dir(&directory).with_context(|| directory.display().to_string())?
            {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                let path =
                    if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
                let kind = entry.file_type()?;
                if IGNORED.contains(&name.as_str()) || FUZZ_INPUTS.contains(&path.as_str()) {
                    continue;
                }
                paths.insert(path.clone());
                if kind.is_dir() {
                    folders.push(path);
                } else if kind.is_file()
                    && entry.metadata()?.len() <= BYTES_MAX
                    && let Ok(text) = String::from_utf8(fs::read(entry.path())?)
                {
                    files.push(File { path, text, syntax: OnceCell::new() });
                }
            }
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Self { files, paths })
    }

    /// Returns the file at `path`.
    pub(crate) fn file(&self, path: &str) -> Option<&File> {
        self.files.iter().find(|file| file.path == path)
    }

    /// Returns the Rust files.
    pub(crate) fn rust(&self) -> impl Iterator<Item = &File> {
        self.files.iter().filter(|file| file.has_extension("rs"))
    }
}
