// SPDX-License-Identifier: Apache-2.0
//! The servers' connections to an in-memory store. They hold requests as the schedule says, inject
//! a planned fault, and tell the ledger of each change.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use larder_async_trait::async_trait;
use larder_coordination::StoredObject;
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, RangeSpec, Result, Version, fence,
};
use larder_doubles::MemoryStore;
use larder_ufs::{
    Condition, ListPage, ListRequest, ListStart, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition,
};
use tokio::sync::SetOnce;

use crate::{
    cluster::{Activity, NodeIndex},
    ledger::{Change, Ledger},
    schedule::Schedule,
    step::{Fault, Settings},
};

/// The store, and the fault that its next requests meet.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) objects: MemoryStore,
    pub(crate) settings: Settings,
    activity: Arc<Activity>,
    state: Mutex<StoreState>,
}

#[derive(Debug, Default)]
pub(crate) struct StoreState {
    pub(crate) plan: Option<Fault>,
    /// Whether the plan passes over the requests that change nothing.
    pub(crate) spares_reads: bool,
    /// Whether a request has failed.
    pub(crate) has_failed: bool,
    pub(crate) schedule: Schedule,
    pub(crate) ledger: Ledger,
    /// The objects of locks and claims, which are kept apart from the files.
    pub(crate) lock_objects: BTreeMap<StoredObject, Bytes>,
    /// How often a lock has made a node expire its cache.
    pub(crate) cache_expiries: u64,
    /// If set, collects the changes of the objects.
    pub(crate) changes: Option<Vec<StoredChange>>,
    /// The steps, the changes to the store and the faults so far.
    pub(crate) trace: Vec<String>,
}

/// What a request has left at a key.
#[derive(Debug)]
pub(crate) struct StoredChange {
    pub(crate) key: String,
    pub(crate) data: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) store: Arc<Store>,
    pub(crate) node: NodeIndex,
    /// Whether a request waits for the server to crash.
    pub(crate) wants_crash: AtomicBool,
    /// Set when the server has crashed.
    pub(crate) closed: SetOnce<()>,
}

/// What a request does.
#[derive(Debug, Clone, Copy)]
enum Request<'a> {
    Head(&'a Key),
    Get(&'a Key, &'a Condition),
    List(&'a ListRequest),
    Put(&'a Key),
    Copy(&'a Key, &'a Key),
    Delete(&'a Key),
}

impl Store {
    pub(crate) fn new(objects: MemoryStore, settings: Settings, activity: Arc<Activity>) -> Self {
        Self { objects, settings, activity, state: Mutex::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        let request = ListRequest {
            prefix: String::new(),
            delimiter: None,
            start: ListStart::Beginning,
            max: 1_000,
        };
        let page = ready(self.objects.list(&request)).expect("the request is valid");
        page.entries.iter().map(|entry| entry.key.to_string()).collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<(Vec<u8>, FileStatus)> {
        match ready(self.objects.read(&key(name), RangeSpec::All, &Condition::None)).ok()? {
            ReadOutcome::Content(it) => {
                Some((ready(it.body.try_collect::<Vec<_>>()).ok()?.concat(), it.status))
            }
            ReadOutcome::OutOfRange(status) => Some((Vec::new(), status)),
            ReadOutcome::Unchanged { .. } => None,
        }
    }

    pub(crate) fn set(&self, name: &str, data: Option<Vec<u8>>) {
        match data {
            Some(data) => _ = self.objects.put(&key(name), data),
            None => _ = ready(self.objects.delete(&key(name))),
        }
    }

    /// The versions of the in-memory store start with a checksum of the content.
    fn shown(&self, mut status: FileStatus) -> FileStatus {
        if self.settings.has_digests {
            status.version =
                Version::new(format!("{:.8}{:024x}", status.version.to_string(), status.length));
        }
        status
    }

    /// Returns the version that the in-memory store has for one that was shown.
    fn real(&self, key: &Key, shown: &Version) -> Version {
        let current = ready(self.objects.stat(key)).ok();
        current
            .filter(|it| self.shown(it.clone()).version == *shown)
            .map_or_else(|| shown.clone(), |it| it.version)
    }
}

impl StoreState {
    /// Returns whether the reply to the kernel's current request is lost.
    pub(crate) fn loses_reply(&mut self) -> bool {
        let Some(Fault::LostReply(skip)) = self.plan else { return false };
        self.plan = skip.checked_sub(1).map(Fault::LostReply);
        skip == 0
    }

    /// Returns the fault that the next request meets.
    fn next(&mut self, what: Request<'_>) -> Option<Fault> {
        match self.plan.as_mut()? {
            _ if self.spares_reads && what.change().is_none() => None,
            Fault::Outage(0) => self.plan,
            Fault::Rejection(0)
            | Fault::LostResponse(0)
            | Fault::CrashBefore(0)
            | Fault::CrashAfter(0) => self.plan.take(),
            Fault::Rejection(skip)
            | Fault::Outage(skip)
            | Fault::LostResponse(skip)
            | Fault::CrashBefore(skip)
            | Fault::CrashAfter(skip) => {
                *skip -= 1;
                None
            }
            _ => None,
        }
    }

    /// Returns the fault that the next write to the staging directory meets.
    pub(crate) fn next_at_write(&mut self) -> Option<Fault> {
        match self.plan.as_mut()? {
            Fault::DiskFillsAt(0) => self.plan,
            Fault::CrashAtWrite(0) | Fault::FailedWrite(0) => self.plan.take(),
            Fault::CrashAtWrite(skip) | Fault::FailedWrite(skip) | Fault::DiskFillsAt(skip) => {
                *skip -= 1;
                None
            }
            _ => None,
        }
    }
}

impl Connection {
    async fn send<T>(
        &self,
        what: Request<'_>,
        serve: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::task::yield_now().await;
        self.pass_gate(what).await?;
        if what.change().is_some() {
            fence::check()?;
        }
        let fault = self.store.lock().next(what);
        let result = match fault {
            Some(Fault::Rejection(_) | Fault::Outage(_) | Fault::CrashBefore(_)) => Err(lost()),
            _ => serve.await,
        };
        self.record(what, result.as_ref().err().map(Error::kind), fault);
        match fault {
            None => return self.pass_gate(what).await.and(result),
            Some(Fault::CrashBefore(_) | Fault::CrashAfter(_)) => {
                self.wants_crash.store(true, SeqCst);
                self.closed.wait().await;
            }
            Some(_) => self.store.lock().has_failed = true,
        }
        self.pass_gate(what).await.and(Err(lost()))
    }

    async fn pass_gate(&self, what: Request<'_>) -> Result<()> {
        // A blocking thread may wait for the data of a known version, and so never be idle.
        if !self.closed.initialized() && !matches!(what, Request::Get(_, Condition::Match(_))) {
            let gate = self.store.lock().schedule.arrive(what.change().is_some());
            if let Some(opened) = gate {
                self.store.activity.report_news();
                tokio::select! { biased; _ = opened => {}, _ = self.closed.wait() => {} }
            }
        }
        if self.closed.initialized() { Err(lost()) } else { Ok(()) }
    }

    /// Adds a request to the trace and the ledger.
    fn record(&self, what: Request<'_>, error: Option<ErrorKind>, fault: Option<Fault>) {
        let node = self.node;
        let store = &self.store;
        let mut state = self.store.lock();
        if what.change().is_some() || fault.is_some() || state.schedule.is_holding {
            let line = format!("    n{node} {what} {error:?} {fault:?}");
            state.trace.push(line.replace("None", ""));
        }
        if let (Some((change, key)), None) = (what.change(), error) {
            let data = store.get(key.as_str()).map(|(data, _)| data);
            if let Some(changes) = &mut state.changes {
                changes.push(StoredChange { key: key.to_string(), data: data.clone() });
            }
            let data = data.unwrap_or_default();
            let is_unguarded = change == Change::Delete && !store.settings.enforces_conditions;
            state.ledger.on_change(node, change, key.as_str(), &data, is_unguarded);
        }
        match what {
            _ if error == Some(ErrorKind::Unavailable) => {}
            Request::Head(key) => state.ledger.on_check(node, key.as_str()),
            Request::Put(key) | Request::Delete(key) => state.ledger.on_request(node, key.as_str()),
            Request::Copy(from, to) => {
                for key in [from, to] {
                    state.ledger.on_request(node, key.as_str());
                }
            }
            Request::Get(..) | Request::List(_) => {}
        }
    }
}

impl<'a> Request<'a> {
    fn change(self) -> Option<(Change, &'a Key)> {
        match self {
            Self::Put(key) => Some((Change::Put, key)),
            Self::Copy(_, key) => Some((Change::Copy, key)),
            Self::Delete(key) => Some((Change::Delete, key)),
            Self::Head(_) | Self::Get(..) | Self::List(_) => None,
        }
    }
}

impl std::fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Head(key) => write!(f, "HEAD {key}"),
            Self::Get(key, _) => write!(f, "GET {key}"),
            Self::List(request) => write!(f, "LIST /{} {}", request.prefix, request.max),
            Self::Put(key) => write!(f, "PUT {key}"),
            Self::Copy(from, to) => write!(f, "COPY {from} {to}"),
            Self::Delete(key) => write!(f, "DELETE {key}"),
        }
    }
}

#[async_trait]
impl UnderStorage for Connection {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        let status = self.send(Request::Head(key), self.store.objects.stat(key)).await?;
        Ok(self.store.shown(status))
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let store = &self.store;
        let read = async {
            let condition = match condition {
                Condition::Match(it) => Condition::Match(store.real(key, it)),
                Condition::NoneMatch(it) => Condition::NoneMatch(store.real(key, it)),
                other => other.clone(),
            };
            store.objects.read(key, span, &condition).await
        };
        Ok(match self.send(Request::Get(key, condition), read).await? {
            ReadOutcome::Content(it) => {
                ReadOutcome::Content(larder_ufs::Content { status: store.shown(it.status), ..it })
            }
            ReadOutcome::OutOfRange(status) => ReadOutcome::OutOfRange(store.shown(status)),
            unchanged => unchanged,
        })
    }

    async fn part(&self, _key: &Key, _number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        Ok(None)
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let what = Request::List(request);
        let mut page = self.send(what, self.store.objects.list(request)).await?;
        page.entries.iter_mut().for_each(|it| it.status = self.store.shown(it.status.clone()));
        Ok(page)
    }

    async fn write(&self, key: &Key, mut file: NewFile<'_>) -> Result<FileStatus> {
        let what = Request::Put(key);
        let store = &self.store;
        let chunks: Vec<_> = file.body.try_collect().await?;
        file.body = Box::pin(futures::stream::iter(chunks.into_iter().map(Ok)));
        let write = async move {
            let WritePrecondition::IfVersion(shown) = file.precondition else {
                return store.objects.write(key, file).await;
            };
            let precondition = WritePrecondition::IfVersion(&store.real(key, shown));
            store.objects.write(key, NewFile { precondition, ..file }).await
        };
        Ok(store.shown(self.send(what, write).await?))
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        self.send(Request::Delete(key), self.store.objects.delete(key)).await
    }

    async fn delete_version(&self, key: &Key, version: &Version) -> Result<()> {
        let store = &self.store;
        let delete = async {
            match store.settings.enforces_conditions {
                true => store.objects.delete_version(key, &store.real(key, version)).await,
                false => store.objects.delete(key).await,
            }
        };
        self.send(Request::Delete(key), delete).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let store = &self.store;
        // Larder's probe finds out that a store ignores the condition, and the copy is streamed.
        if precondition != WritePrecondition::None && !store.settings.enforces_conditions {
            return Err(Error::unsupported("the store has no conditional copies"));
        }
        let copy = async {
            let WritePrecondition::IfVersion(shown) = precondition else {
                return store.objects.copy(from, to, attributes, precondition).await;
            };
            let precondition = WritePrecondition::IfVersion(&store.real(to, shown));
            store.objects.copy(from, to, attributes, precondition).await
        };
        Ok(store.shown(self.send(Request::Copy(from, to), copy).await?))
    }

    fn uri(&self, key: &Key) -> String {
        self.store.objects.uri(key)
    }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).expect("the names are valid keys")
}

fn lost() -> Error {
    Error::unavailable("the store does not respond")
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("the in-memory store never waits")
}
