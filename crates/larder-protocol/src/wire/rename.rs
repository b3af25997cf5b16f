// SPDX-License-Identifier: Apache-2.0
//! The steps of a rename, which other mounts apply so that their open files follow it.

use std::{collections::BTreeSet, sync::Arc};

use larder_core::{Path, Version};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The most copies that fit into one request.
const COPIES_MAX: usize = 40_000;

/// A step of a rename, as the renaming node sends it to a peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RenameMessage {
    /// A random number, by which the step is renewed and ended.
    pub id: u64,
    /// The mount's location id on the sender; see [`crate::mounts::MountRecord::location_id`].
    pub location_id: String,
    /// The step to apply.
    pub step: Arc<Rename>,
}

/// A step of a rename, which the open files of other mounts follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The old name. A directory's name ends with a slash.
    pub from: Path,
    /// The new name.
    pub to: Path,
    /// How far the rename has come.
    pub stage: RenameStage,
}

/// How far a [`Rename`] has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RenameStage {
    /// The store is about to be changed.
    Begin,
    /// A bucket is about to rename the directory itself, so its old name ends before the switch.
    BeginAtomic,
    /// The new name has the files. Holds a hash for each file whose copy has another version.
    Switch(BTreeSet<u64>),
    /// The directory was removed, and has no new name.
    Removal,
}

impl Rename {
    /// Creates the switch to `copies`, or else the first step. `copies` pairs the version of each
    /// file with the version of its copy.
    pub fn new(from: Path, to: Path, copies: Option<&[(&Version, &Version)]>) -> Self {
        let stage = copies.map_or(RenameStage::Begin, |all| {
            let changed = all.iter().filter(|(source, copy)| source != copy).take(COPIES_MAX);
            RenameStage::Switch(changed.map(|(source, copy)| hash(source, copy)).collect())
        });
        Self { from, to, stage }
    }

    /// Creates the only step of a directory's removal.
    pub fn removal(directory: Path) -> Self {
        Self { from: directory.clone(), to: directory, stage: RenameStage::Removal }
    }

    /// Returns whether a directory is renamed or removed.
    pub fn is_directory(&self) -> bool {
        self.from.key.as_str().ends_with('/')
    }

    /// Returns whether the rename has made the version `copy` from a different `source`.
    pub fn has_copied(&self, source: &Version, copy: &Version) -> bool {
        matches!(&self.stage, RenameStage::Switch(copies) if copies.contains(&hash(source, copy)))
    }
}

fn hash(source: &Version, copy: &Version) -> u64 {
    xxh3_64([source.as_str(), copy.as_str()].join("\n").as_bytes())
}
