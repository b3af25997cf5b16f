// SPDX-License-Identifier: Apache-2.0
//! A linearizable store with the quirks of real ones.
//!
//! A request takes effect at one moment between its start and its response, also if the sender has
//! crashed. The version is a digest, so it returns with its content. Timestamps are whole seconds
//! of a clock that may be wrong. Requests and responses can be lost.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Clock, Error, FileStatus, Key, Random, RangeSpec, Result, UnixMillis, Version,
};
use larder_doubles::MemoryStore;
use larder_ufs::{
    Condition, ListPage, ListRequest, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition,
};
use tokio::sync::oneshot;

use crate::{
    history::{FileState, NodeIndex, StoreRequest, Value},
    workload::key,
    world::{START, World},
};

/// Returns the bytes of the value with this length.
pub(crate) fn content(length: u64) -> Bytes {
    Random::seeded(length).bytes(length as usize).into()
}

pub(crate) fn version(length: u64) -> Version {
    Version::new(format!("{length:032x}"))
}

/// The store itself.
#[derive(Debug)]
pub(crate) struct ModelStore {
    world: Arc<World>,
    clock: Clock,
    objects: MemoryStore,
}

/// One node's connection to the store.
#[derive(Debug)]
pub(crate) struct StoreClient {
    pub(crate) store: Arc<ModelStore>,
    pub(crate) node: NodeIndex,
}

impl ModelStore {
    pub(crate) fn new(world: &Arc<World>) -> Arc<Self> {
        let absent = FileState { value: None, since: world.lock().now, writer: None };
        let keys = world.settings.layout.keys().into_iter();
        world.lock().history.states = keys.map(|key| (key, vec![absent])).collect();
        let clock = Clock::manual(UnixMillis(START.0 + world.settings.store_skew_ms));
        let objects = MemoryStore::new("lake", clock.clone());
        Arc::new(Self { world: Arc::clone(world), clock, objects })
    }

    pub(crate) fn advance(&self, ms: u64) {
        self.clock.advance(Duration::from_millis(ms));
    }

    /// Replaces or removes a file.
    pub(crate) fn set(&self, name: &str, value: Value, writer: Option<NodeIndex>) {
        match value {
            Some(length) => _ = self.objects.put(&key(name), content(length)),
            None => _ = ready(self.objects.delete(&key(name))),
        }
        let mut state = self.world.lock();
        let since = state.moment();
        let states = state.history.states.get_mut(name).expect("the workload uses only its keys");
        states.push(FileState { value, since, writer });
    }

    fn stat(&self, key: &Key) -> Result<FileStatus> {
        ready(self.objects.stat(key)).map(with_digest)
    }

    fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let status = self.stat(key)?;
        match condition {
            Condition::Match(it) if *it != status.version => Err(Error::stale("another version")),
            Condition::NoneMatch(it) if *it == status.version => {
                Ok(ReadOutcome::Unchanged { modified: Some(status.modified) })
            }
            _ => Ok(match ready(self.objects.read(key, span, &Condition::None))? {
                ReadOutcome::Content(it) => {
                    ReadOutcome::Content(larder_ufs::Content { status, ..it })
                }
                _ => ReadOutcome::OutOfRange(status),
            }),
        }
    }

    fn put(&self, key: &Key, length: u64, if_absent: bool, by: NodeIndex) -> Result<FileStatus> {
        if if_absent && self.stat(key).is_ok() {
            return Err(Error::already_exists("the file exists"));
        }
        self.set(key.as_str(), Some(length), Some(by));
        self.stat(key)
    }
}

impl StoreClient {
    /// Applies `request` after a delay, and returns its result after another.
    async fn send<T: Send + 'static>(
        &self,
        method: &'static str,
        key: &str,
        request: impl FnOnce(&ModelStore) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = Arc::clone(&self.store);
        let node = self.node;
        let key = key.to_owned();
        let world = &self.store.world;
        let (respond, response) = oneshot::channel();
        let sent_ms = world.lock().now.ms;
        let name = key.trim_start_matches('/').to_owned();
        let applied = name.clone();
        world.after(world.delay(world.settings.store_delay_ms), None, move || {
            let world = &store.world;
            let lose = || world.chance(world.settings.store_errors);
            let result = (!lose()).then(|| request(&store)).filter(|_| !lose());
            let delay = world.delay(world.settings.store_delay_ms);
            let text = format!("  n{node} {method} {key}, sent at {sent_ms}, returns in {delay}");
            let mut state = world.lock();
            state.note(&key, text);
            let at = state.now;
            state.history.applied.push(StoreRequest { node, name: applied, at });
            drop(state);
            world.after(delay, Some(node), move || _ = respond.send(result));
        });
        response.await.ok().flatten().unwrap_or_else(|| {
            let mut state = world.lock();
            let at = state.moment();
            state.history.failed.push(StoreRequest { node, name, at });
            Err(Error::unavailable("the store timed out"))
        })
    }
}

#[async_trait]
impl UnderStorage for StoreClient {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        let owned = key.clone();
        self.send("HEAD", key.as_str(), move |store| store.stat(&owned)).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let owned = key.clone();
        let condition = condition.clone();
        self.send("GET", key.as_str(), move |store| store.read(&owned, span, &condition)).await
    }

    async fn part(&self, _key: &Key, _number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        Ok(None)
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let owned = request.clone();
        let list = move |store: &ModelStore| ready(store.objects.list(&owned));
        let mut page = self.send("LIST", &format!("/{}", request.prefix), list).await?;
        page.entries.iter_mut().for_each(|it| it.status.version = version(it.status.length));
        Ok(page)
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        let if_absent = file.precondition == WritePrecondition::IfAbsent;
        let owned = key.clone();
        let length = file.length;
        let node = self.node;
        let body: Vec<Bytes> = file.body.try_collect().await?;
        assert!(body.concat() == content(length), "the store gets the bytes that were written");
        self.send("PUT", key.as_str(), move |it| it.put(&owned, length, if_absent, node)).await
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        let owned = key.clone();
        let node = self.node;
        let delete = move |store: &ModelStore| {
            store.set(owned.as_str(), None, Some(node));
            Ok(())
        };
        self.send("DELETE", key.as_str(), delete).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        _attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let from = from.clone();
        let owned = to.clone();
        let node = self.node;
        let if_absent = precondition == WritePrecondition::IfAbsent;
        let copy = move |it: &ModelStore| it.put(&owned, it.stat(&from)?.length, if_absent, node);
        self.send("COPY", to.as_str(), copy).await
    }

    fn uri(&self, key: &Key) -> String {
        self.store.objects.uri(key)
    }
}

fn with_digest(status: FileStatus) -> FileStatus {
    FileStatus { version: version(status.length), ..status }
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("the memory store never waits")
}
