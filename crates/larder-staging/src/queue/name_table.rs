// SPDX-License-Identifier: Apache-2.0
//! The table of the queued changes that have no draft. A name has at most one.
//!
//! Locking: one lock guards the table. It is taken before that of a queue, and is held while a
//! record is written.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use larder_client::{
    UploadScope,
    filesystem::Barrier,
    waiting::{WaitingFile, WaitingState},
};
use larder_core::{Attributes, Key, MountName, Path, UnixMillis, Validator};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use super::{
    entries::{EntryId, QueuePlace, Standing},
    metadata_update::MetadataUpdate,
    upload_queue::{Ticket, UploadQueue},
};

#[derive(Debug, Default)]
pub(crate) struct QueuedNames(pub(super) RwLock<BTreeMap<Path, QueuedName>>);

#[derive(Debug)]
pub(super) struct QueuedName {
    pub(super) record: NameRecord,
    /// The file that has the record.
    pub(super) file: PathBuf,
    pub(super) ticket: Ticket,
    /// Whether a request may have made the change, which can then no longer be altered.
    pub(super) may_be_applied: bool,
}

/// A change that has no data.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameChange {
    /// Writes the marker of a new directory, with these attributes.
    CreateDirectory(Box<Attributes>),
    /// Removes a file. It can be acknowledged early only with the version that its call has seen.
    RemoveFile(Option<Validator>),
    /// Removes the marker of an empty directory.
    RemoveDirectory,
    /// Changes the metadata of a stored file or marker. It is always acknowledged early.
    UpdateMetadata(Box<MetadataUpdate>),
}

/// The on-disk description of a queued change. Its fields are those of a draft's record.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NameRecord {
    /// That of a directory ends with a slash.
    pub(super) path: Path,
    pub(super) change: NameChange,
    /// When the program made the change.
    pub(super) time: UnixMillis,
    pub(super) location: Option<String>,
    pub(super) system: String,
    pub(super) user: Option<u32>,
    pub(super) queued: QueuePlace,
}

impl NameChange {
    pub(super) fn is_removal(&self) -> bool {
        matches!(self, Self::RemoveFile(_) | Self::RemoveDirectory)
    }

    pub(super) fn is_creation(&self) -> bool {
        matches!(self, Self::CreateDirectory(_))
    }
}

impl QueuedName {
    pub(super) fn new(queue: &Arc<UploadQueue>, record: NameRecord, file: PathBuf) -> Self {
        let ticket = queue.insert(Standing::Acknowledged, record.queued);
        Self { record, file, ticket, may_be_applied: false }
    }
}

impl QueuedNames {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// Returns the entries of the status report.
    pub(crate) fn waiting(&self) -> Vec<WaitingFile> {
        let report = |QueuedName { record, ticket, .. }: &QueuedName| {
            let failure = ticket.failure();
            let state =
                if failure.is_some() { WaitingState::Refused } else { WaitingState::Queued };
            let file = WaitingFile::new(0, Some(record.time.to_system_time()), state);
            WaitingFile { path: Some(record.path.to_string()), why: failure, ..file }
        };
        self.0.read().values().map(report).collect()
    }

    pub(crate) fn paths(&self) -> Vec<Path> {
        self.0.read().values().map(|it| it.record.path.clone()).collect()
    }

    /// Returns the queue entries of the changes that `barrier` covers, with their queues.
    pub(super) fn covered_by(&self, barrier: &Barrier) -> Vec<(Arc<UploadQueue>, EntryId)> {
        let names = self.0.read();
        let is_covered =
            |it: &&QueuedName| barrier.covers(&it.record.path, it.record.location.as_deref());
        let covered = names.values().filter(is_covered);
        covered.map(|it| (Arc::clone(&it.ticket.queue), it.ticket.id)).collect()
    }

    /// Returns the queue entries of the changes in `scope`.
    pub(super) fn select(&self, scope: UploadScope<'_>) -> Vec<EntryId> {
        let names = self.0.read();
        if names.is_empty() {
            return Vec::new();
        }
        let mount = scope.mount();
        let get = |key: &str| names.get(&Path::new(mount.clone(), Key::new(key).ok()?));
        let selected: Vec<&QueuedName> = match scope {
            UploadScope::Name(path) => {
                let name = path.key.name().trim_end_matches('/');
                get(name).into_iter().chain(get(&format!("{name}/"))).collect()
            }
            UploadScope::Parents(path) => {
                let key = path.key.name().trim_end_matches('/');
                let above = key.match_indices('/').filter_map(|(slash, _)| get(&key[..=slash]));
                above.filter(|it| it.record.change.is_creation()).collect()
            }
            UploadScope::Level(_, prefix) => {
                below(&names, mount, prefix).filter(|it| is_in_level(it, prefix)).collect()
            }
            UploadScope::Prefix(_, prefix) => below(&names, mount, prefix).collect(),
            UploadScope::Mount(_) => below(&names, mount, "").collect(),
        };
        selected.iter().map(|it| it.ticket.id).collect()
    }

    pub(super) fn entries_of(
        &self,
        directory: &Path,
        selects: impl Fn(&NameChange) -> bool,
    ) -> Vec<Path> {
        let names = self.0.read();
        let prefix = directory.key.as_str();
        let entries = below(&names, &directory.mount, prefix).filter(|it| {
            is_in_level(it, prefix) && it.record.path != *directory && selects(&it.record.change)
        });
        entries.map(|it| it.record.path.clone()).collect()
    }

    /// Returns the change to send, and whether an earlier attempt may have made it.
    pub(super) fn begin_attempt(&self, path: &Path, id: EntryId) -> Option<(NameRecord, bool)> {
        let mut names = self.0.write();
        let name = names.get_mut(path).filter(|it| it.ticket.id == id)?;
        Some((name.record.clone(), std::mem::replace(&mut name.may_be_applied, true)))
    }
}

fn below<'a>(
    names: &'a BTreeMap<Path, QueuedName>,
    mount: &'a MountName,
    prefix: &'a str,
) -> impl Iterator<Item = &'a QueuedName> {
    let start = Key::new(prefix).map(|key| Path::new(mount.clone(), key));
    let following = start.into_iter().flat_map(|start| names.range(start..));
    following.map_while(move |(path, name)| {
        (path.mount == *mount && path.key.as_str().starts_with(prefix)).then_some(name)
    })
}

/// Returns whether a name that begins with `prefix` has no further directory in it.
fn is_in_level(name: &QueuedName, prefix: &str) -> bool {
    !name.record.path.key.as_str()[prefix.len()..].trim_end_matches('/').contains('/')
}
