// SPDX-License-Identifier: Apache-2.0
//! One server's connection to an in-memory store, which injects a planned fault.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{FutureExt, TryStreamExt};
use larder_async_trait::async_trait;
use larder_core::{Attributes, Error, FileStatus, Key, RangeSpec, Result, Version};
use larder_ufs::{
    Condition, ListPage, ListRequest, ListStart, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition, memory::MemoryStore,
};
use tokio::sync::SetOnce;

use crate::step::Fault;

/// The store, and the fault that its next requests meet.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) objects: MemoryStore,
    has_digests: bool,
    state: Mutex<FaultState>,
}

#[derive(Debug, Default)]
pub(crate) struct FaultState {
    pub(crate) plan: Option<Fault>,
    /// Whether a request has failed.
    pub(crate) has_failed: bool,
    /// Whether a request waits for its server to crash.
    pub(crate) wants_crash: bool,
    /// The steps, the changes to the store and the faults so far.
    pub(crate) trace: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) store: Arc<Store>,
    /// Set when the server has crashed.
    pub(crate) closed: SetOnce<()>,
}

impl Store {
    pub(crate) fn new(objects: MemoryStore, has_digests: bool) -> Self {
        Self { objects, has_digests, state: Mutex::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FaultState> {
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
        if self.has_digests {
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

impl FaultState {
    /// Returns whether the reply to the kernel's current request is lost.
    pub(crate) fn loses_reply(&mut self) -> bool {
        let Some(Fault::LostReply(skip)) = self.plan else { return false };
        self.plan = skip.checked_sub(1).map(Fault::LostReply);
        skip == 0
    }

    /// Returns the fault that the next request meets.
    fn next(&mut self) -> Option<Fault> {
        match self.plan.as_mut()? {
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
            Fault::LostReply(_) | Fault::FullDisk | Fault::Race(_) => None,
        }
    }
}

impl Connection {
    async fn send<T>(&self, what: String, request: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::task::yield_now().await;
        let lost = || Error::unavailable("the store does not respond");
        if self.closed.initialized() {
            return Err(lost());
        }
        let fault = self.store.lock().next();
        let result = match fault {
            Some(Fault::Rejection(_) | Fault::Outage(_) | Fault::CrashBefore(_)) => Err(lost()),
            _ => request.await,
        };
        let is_read = ["HEAD", "GET", "LIST"].iter().any(|it| what.starts_with(it));
        if !is_read || fault.is_some() {
            let outcome = result.as_ref().err().map(Error::kind);
            self.store
                .lock()
                .trace
                .push(format!("    {what} {outcome:?} {fault:?}").replace("None", ""));
        }
        match fault {
            None => return result,
            Some(Fault::CrashBefore(_) | Fault::CrashAfter(_)) => {
                self.store.lock().wants_crash = true;
                self.closed.wait().await;
            }
            Some(_) => self.store.lock().has_failed = true,
        }
        Err(lost())
    }
}

#[async_trait]
impl UnderStorage for Connection {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        let status = self.send(format!("HEAD {key}"), self.store.objects.stat(key)).await?;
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
        Ok(match self.send(format!("GET {key}"), read).await? {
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
        let what = format!("LIST /{} {}", request.prefix, request.max);
        let mut page = self.send(what, self.store.objects.list(request)).await?;
        page.entries.iter_mut().for_each(|it| it.status = self.store.shown(it.status.clone()));
        Ok(page)
    }

    async fn write(&self, key: &Key, mut file: NewFile<'_>) -> Result<FileStatus> {
        let (what, store) = (format!("PUT {key} {}", file.length), &self.store);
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
        self.send(format!("DELETE {key}"), self.store.objects.delete(key)).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let copy = self.store.objects.copy(from, to, attributes, precondition);
        Ok(self.store.shown(self.send(format!("COPY {from} {to}"), copy).await?))
    }

    fn uri(&self, key: &Key) -> String {
        self.store.objects.uri(key)
    }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).expect("the names are valid keys")
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("the in-memory store never waits")
}
