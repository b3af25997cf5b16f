// SPDX-License-Identifier: Apache-2.0
//! Commit information for Hugging Face mounts. It is exposed as a virtual file that listings omit,
//! so it is cached, shared and access-controlled like any other file.

use serde::{Deserialize, Serialize};

/// The key of the virtual commit file. Git forbids this path, so it can't collide with a real file.
pub const COMMIT_KEY: &str = ".git/commit.json";

/// The key of the repository's description: tags, task and model card. It is separate from the
/// commit file because it can change without a commit.
pub const DESCRIPTION_KEY: &str = ".git/description.json";

/// The key of a virtual file whose versions are the recent commits of the mounted revision.
pub const HISTORY_KEY: &str = ".git/history";

/// A commit with all its files.
#[derive(Debug, Serialize, Deserialize)]
pub struct Commit {
    /// The commit hash.
    pub sha: String,
    /// `models/ORG/NAME`, `datasets/ORG/NAME` or `spaces/ORG/NAME`.
    pub repository: String,
    /// The revision as configured for the mount.
    pub revision: String,
    /// Whether the repository is public.
    pub is_public: bool,
    /// The commit date in RFC 3339 format.
    pub date: String,
    /// Files and directories, sorted by path.
    pub tree: Vec<RepositoryEntry>,
}

/// A file or directory in the format of the Hugging Face API.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepositoryEntry {
    /// `file` or `directory`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The path relative to the repository root.
    pub path: String,
    /// The Git object id.
    pub oid: String,
    /// The size in bytes.
    #[serde(default)]
    pub size: u64,
    /// Git LFS details, if the file is stored in LFS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lfs: Option<LfsInfo>,
}

/// Details of a file stored in Git LFS.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LfsInfo {
    /// The SHA-256 of the file's content.
    pub oid: String,
    /// The size of the content in bytes.
    pub size: u64,
    /// The size of the LFS pointer file in bytes.
    #[serde(default)]
    pub pointer_size: u64,
}

impl Commit {
    /// Returns the file at `path`, or `None` if it is missing or a directory.
    pub fn file(&self, path: &str) -> Option<&RepositoryEntry> {
        Some(&self.tree[self.tree.binary_search_by(|it| it.path.as_str().cmp(path)).ok()?])
            .filter(|it| it.is_file())
    }
}

impl RepositoryEntry {
    /// Returns whether this is a file rather than a directory.
    pub fn is_file(&self) -> bool {
        self.kind == "file"
    }

    /// Returns the content hash. Using it as the version keeps unchanged files cached across
    /// commits.
    pub fn version(&self) -> &str {
        self.lfs.as_ref().map_or(&self.oid, |lfs| &lfs.oid)
    }
}

/// Returns whether `revision` is a full commit hash, and therefore immutable.
pub fn is_hash(revision: &str) -> bool {
    revision.len() == 40 && revision.bytes().all(|c| c.is_ascii_hexdigit())
}
