// SPDX-License-Identifier: Apache-2.0
//! A [`VersionedMap`] that is kept in a file and can be registered for replication.
//!
//! A change takes effect in memory before it is saved, so that a full disk can't keep a revoked key
//! valid. A node confirms a change only after saving it.
//!
//! Locking: `saving` is taken before `content`, which is never held across I/O.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::future::BoxFuture;
use larder_async_trait::async_trait;
use larder_core::{Clock, Error, Random, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use tokio::sync::watch;

use crate::{
    Edit, Entry, Fingerprints, Record, Replica, VersionedMap, decode_entries,
    state_file::{self, Stored},
};

/// The version of the file's format. A file without one has the same layout.
const FORMAT: u32 = 1;

type Applier = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// This node's durable copy of a map.
pub struct ReplicatedMap {
    name: &'static str,
    file: PathBuf,
    clock: Clock,
    random: Random,
    content: Mutex<Content>,
    /// Counts the changes to `content`.
    revision: AtomicU64,
    /// The revision that is on disk. The lock is held while the file is written.
    saving: Arc<tokio::sync::Mutex<u64>>,
    changes: watch::Sender<()>,
    applier: OnceLock<Applier>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Content {
    #[serde(default)]
    format: u32,
    #[serde(default)]
    entries: Arc<VersionedMap>,
    /// Fields that are saved with the entries but not replicated.
    #[serde(flatten)]
    local: Map<String, Value>,
}

impl ReplicatedMap {
    /// Opens the map in `file`. A missing or corrupt file is an empty map, which peers fill again.
    ///
    /// Fails if the file can't be read, or has a newer format.
    pub fn open(name: &'static str, file: PathBuf, clock: Clock) -> Result<Arc<Self>> {
        let content = Mutex::new(Content { format: FORMAT, ..read(&file)? });
        Ok(Arc::new(Self {
            name,
            file,
            clock,
            random: Random::new(),
            content,
            revision: AtomicU64::new(0),
            saving: Arc::default(),
            changes: watch::Sender::new(()),
            applier: OnceLock::new(),
        }))
    }

    /// Reads the entries in a file without modifying it. Returns `None` if it exists but is
    /// unusable.
    pub fn inspect(file: &Path) -> Option<VersionedMap> {
        match fs::read(file) {
            Ok(bytes) => state_file::decode::<Content>(&bytes)
                .filter(|content| content.format <= FORMAT)
                .map(|content| Arc::unwrap_or_clone(content.entries)),
            Err(error) => (error.kind() == io::ErrorKind::NotFound).then(VersionedMap::default),
        }
    }

    /// Returns the current entries.
    pub fn snapshot(&self) -> Arc<VersionedMap> {
        Arc::clone(&self.content.lock().entries)
    }

    /// Returns a receiver that is notified when entries change, locally or through a peer.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Sets the function that puts the current entries into effect. This node confirms a change
    /// only if it succeeds. Call it once.
    pub fn set_applier(
        &self,
        apply: impl Fn() -> BoxFuture<'static, Result<()>> + Send + Sync + 'static,
    ) {
        self.applier.get_or_init(|| Box::new(apply));
    }

    /// Changes a key in memory. [`Replicator::confirm`](crate::Replicator::confirm) then saves and
    /// distributes the change.
    pub fn edit(&self, key: &str, edit: Edit) -> Result<Arc<Entry>> {
        let mut content = self.content.lock();
        let entry = content.entries.prepare(key, edit, self.clock.now(), self.random.next())?;
        let entry = Arc::new(entry);
        Arc::make_mut(&mut content.entries).merge(key, Arc::clone(&entry));
        self.entries_changed();
        Ok(entry)
    }

    /// Merges entries as one change, and returns those that were newer.
    pub fn merge(&self, mut entries: Vec<(String, Arc<Entry>)>) -> Vec<(String, Arc<Entry>)> {
        let mut content = self.content.lock();
        entries.retain(|(key, entry)| {
            content.entries.is_newer(key, entry)
                && Arc::make_mut(&mut content.entries).merge(key, Arc::clone(entry))
        });
        if !entries.is_empty() {
            self.entries_changed();
        }
        entries
    }

    /// Drops entries without leaving tombstones. The caller must also keep them from being merged
    /// again.
    pub fn discard(&self, is_expired: impl Fn(&str, &Entry) -> bool) {
        let mut content = self.content.lock();
        let expired = content.entries.iter().filter(|(key, entry)| is_expired(key, entry));
        let expired: Vec<String> = expired.map(|(key, _)| key.clone()).collect();
        for key in expired {
            Arc::make_mut(&mut content.entries).discard(&key);
            self.entries_changed();
        }
    }

    /// Returns a field that is saved with the map but not replicated, or its default.
    pub fn local<T: DeserializeOwned + Default>(&self, field: &str) -> T {
        let content = self.content.lock();
        content.local.get(field).and_then(|it| T::deserialize(it).ok()).unwrap_or_default()
    }

    /// Sets a field for [`ReplicatedMap::local`].
    pub fn set_local(&self, field: &str, value: Value) {
        let mut content = self.content.lock();
        content.local.insert(field.to_owned(), value);
        self.revision.fetch_add(1, Ordering::SeqCst);
    }

    /// Call this with `content` locked.
    fn entries_changed(&self) {
        self.revision.fetch_add(1, Ordering::SeqCst);
        self.changes.send_replace(());
    }
}

#[async_trait]
impl Replica for ReplicatedMap {
    fn name(&self) -> &'static str {
        self.name
    }

    fn fingerprints(&self) -> Fingerprints {
        self.snapshot().fingerprints()
    }

    fn digest(&self) -> u64 {
        self.snapshot().digest()
    }

    fn export(&self, key: &str) -> Vec<Record> {
        self.snapshot().export(key)
    }

    fn import(&self, records: Vec<Record>) -> Result<()> {
        let (entries, result) = decode_entries(records);
        self.merge(entries);
        result
    }

    async fn save(&self) -> Result<()> {
        let mut saved = Arc::clone(&self.saving).lock_owned().await;
        let (revision, content) = {
            let content = self.content.lock();
            let revision = self.revision.load(Ordering::SeqCst);
            if revision == *saved {
                return Ok(());
            }
            (revision, content.clone())
        };
        let file = self.file.clone();
        let written = tokio::task::spawn_blocking(move || {
            state_file::write(&file, &content).map(|()| *saved = revision)
        });
        written.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            let file = self.file.display();
            Error::unavailable(format!(
                "the change is in effect, but {file} can't be written; fix this before restarting"
            ))
            .with_source(error)
        })
    }

    async fn commit(&self, _receipt: Option<&str>) -> Result<Value> {
        let saved = self.save().await;
        if let Some(apply) = self.applier.get() {
            apply().await?;
        }
        saved.map(|()| Value::Null)
    }
}

impl fmt::Debug for ReplicatedMap {
    /// Omits the entries, which may hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedMap").field("file", &self.file).finish_non_exhaustive()
    }
}

fn read(file: &Path) -> Result<Content> {
    let path = file.display();
    let stored = state_file::read::<Content>(file)
        .map_err(|error| Error::invalid(format!("can't read {path}")).with_source(error))?;
    match stored {
        Stored::Intact(content) if content.format > FORMAT => Err(Error::unsupported(format!(
            "{path} has format {}, which a newer release wrote; upgrade Larder",
            content.format
        ))),
        Stored::Intact(content) => Ok(content),
        Stored::Missing => Ok(Content::default()),
        Stored::Damaged(moved_to) => {
            tracing::error!(
                %path,
                ?moved_to,
                "the file is corrupt; add its entries again unless other nodes have them"
            );
            Ok(Content::default())
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn open(file: &Path) -> Result<Arc<ReplicatedMap>> {
        ReplicatedMap::open("test", file.to_owned(), Clock::system())
    }

    #[tokio::test]
    async fn corrupt_file_yields_no_entries() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("map");
        let map = open(&file).unwrap();
        map.edit("k", Edit::Put(json!(1))).unwrap();
        map.save().await.unwrap();
        assert_eq!(open(&file).unwrap().snapshot(), map.snapshot());
        let intact = fs::read(&file).unwrap();
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 1;
            fs::write(&file, bytes).unwrap();
            assert_eq!(ReplicatedMap::inspect(&file), None);
            assert_eq!(open(&file).unwrap().snapshot().iter().count(), 0);
        }
    }

    #[tokio::test]
    async fn unknown_fields_are_kept_and_a_newer_format_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("map");
        state_file::write(&file, &json!({"entries": {}, "later": [7]})).unwrap();
        let map = open(&file).unwrap();
        map.edit("k", Edit::Remove).unwrap();
        map.save().await.unwrap();
        assert_eq!(open(&file).unwrap().local::<Vec<u8>>("later"), [7]);
        state_file::write(&file, &json!({"format": FORMAT + 1})).unwrap();
        assert!(open(&file).is_err() && file.exists());
    }

    #[tokio::test]
    async fn commit_fails_until_the_change_is_saved_and_applied() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("missing/map");
        let map = open(&file).unwrap();
        map.edit("k", Edit::Put(json!(1))).unwrap();
        assert!(map.commit(None).await.is_err());
        fs::create_dir(directory.path().join("missing")).unwrap();
        map.commit(None).await.unwrap();
        assert_eq!(ReplicatedMap::inspect(&file).unwrap(), *map.snapshot());
        map.set_applier(|| Box::pin(async { Err(Error::invalid("refused")) }));
        assert_eq!(map.commit(None).await.unwrap_err().message(), "refused");
    }
}
