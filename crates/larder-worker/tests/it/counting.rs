// SPDX-License-Identifier: Apache-2.0
//! A backing store that counts requests and bytes, and can inject delays and failures.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use larder_async_trait::async_trait;
use larder_core::{Attributes, Clock, Error, FileStatus, Key, RangeSpec, Result};
use larder_doubles::MemoryStore;
use larder_ufs::under_storage::{
    ByteStream, Condition, ListPage, ListRequest, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition,
};

#[derive(Debug)]
pub(crate) struct CountingStore {
    pub(crate) memory: MemoryStore,
    pub(crate) stats: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) lists: AtomicU64,
    /// Number of body bytes read from this store.
    pub(crate) bytes: Arc<AtomicU64>,
    pub(crate) down: AtomicBool,
    /// Keys that start with this prefix are listed, but can't be read.
    pub(crate) denied_prefix: Mutex<Option<String>>,
    /// Accept requests but never respond.
    pub(crate) hangs: AtomicBool,
    /// Each entry makes one body fail after that many bytes.
    pub(crate) breaks: Mutex<Vec<u64>>,
    /// Maximum length of a body chunk.
    pub(crate) chunk_max: Mutex<usize>,
    /// The next body stalls forever after this many bytes.
    pub(crate) stalls_after: Mutex<Option<usize>>,
    /// The range and condition of each read request.
    pub(crate) read_log: Mutex<Vec<String>>,
    /// Delay before each body chunk.
    pub(crate) chunk_wait: Mutex<Duration>,
    /// If set, the length reported for every file instead of its real length.
    pub(crate) fake_length: Mutex<Option<u64>>,
    /// The simulated network link, if bandwidth is limited.
    pub(crate) link: Mutex<Option<Arc<SimulatedLink>>>,
}

/// A simulated link with limited bandwidth. It uses a manual clock that advances only while all
/// tasks wait for data, so measurements are deterministic.
#[derive(Debug)]
pub(crate) struct SimulatedLink {
    pub(crate) clock: Clock,
    /// Time between two chunks of one body.
    pub(crate) each: Duration,
    /// Minimum time between two chunks across all bodies.
    pub(crate) all: Duration,
    /// Additional delay before the first chunk of a body.
    pub(crate) first: Duration,
    /// When the link is next idle.
    free_at: Mutex<Duration>,
    /// Waiting bodies, ordered by the arrival time of their next chunk.
    waiting: Mutex<BTreeSet<(Duration, u64)>>,
    bodies: AtomicU64,
    /// Peak number of concurrently waiting bodies.
    pub(crate) peak_waiting: AtomicU64,
}

impl SimulatedLink {
    pub(crate) fn new(clock: Clock, first: Duration, each: Duration, all: Duration) -> Arc<Self> {
        Arc::new(Self {
            clock,
            each,
            all,
            first,
            free_at: Mutex::default(),
            waiting: Mutex::default(),
            bodies: AtomicU64::new(0),
            peak_waiting: AtomicU64::new(0),
        })
    }

    /// Waits for the next chunk of a body.
    async fn chunk(&self, body: u64, is_first: bool) {
        let first = if is_first { self.first } else { Duration::ZERO };
        let now = self.clock.elapsed();
        let ready = {
            let mut free_at = self.free_at.lock().unwrap();
            *free_at = (*free_at).max(now) + self.all;
            (*free_at).max(now + self.each) + first
        };
        let waiter = Waiter { link: self, entry: (ready, body) };
        {
            let mut waiting = self.waiting.lock().unwrap();
            waiting.insert(waiter.entry);
            self.peak_waiting.fetch_max(waiting.len() as u64, Ordering::SeqCst);
        }
        while self.clock.elapsed() < ready {
            // Let all other tasks run before advancing the clock.
            for _ in 0..32 {
                tokio::task::yield_now().await;
            }
            let next = self.waiting.lock().unwrap().first().copied();
            if next == Some(waiter.entry) {
                self.clock.advance(ready.saturating_sub(self.clock.elapsed()));
            }
        }
    }
}

struct Waiter<'a> {
    link: &'a SimulatedLink,
    entry: (Duration, u64),
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.link.waiting.lock().unwrap().remove(&self.entry);
    }
}

impl CountingStore {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            memory: MemoryStore::new("kitchen", Clock::system()),
            stats: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            lists: AtomicU64::new(0),
            bytes: Arc::default(),
            down: AtomicBool::new(false),
            denied_prefix: Mutex::default(),
            hangs: AtomicBool::new(false),
            breaks: Mutex::default(),
            chunk_max: Mutex::new(usize::MAX),
            stalls_after: Mutex::default(),
            read_log: Mutex::default(),
            chunk_wait: Mutex::default(),
            fake_length: Mutex::default(),
            link: Mutex::default(),
        })
    }

    pub(crate) fn requests(&self) -> u64 {
        [&self.stats, &self.reads, &self.lists].iter().map(|n| n.load(Ordering::SeqCst)).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::SeqCst)
    }

    fn apply_fake_length(&self, mut status: FileStatus) -> FileStatus {
        status.length = self.fake_length.lock().unwrap().unwrap_or(status.length);
        status
    }

    fn count(&self, counter: &AtomicU64) -> Result<()> {
        counter.fetch_add(1, Ordering::SeqCst);
        if self.down.load(Ordering::SeqCst) {
            return Err(Error::unavailable("the store is down"));
        }
        Ok(())
    }

    fn check_access(&self, key: &Key) -> Result<()> {
        match &*self.denied_prefix.lock().unwrap() {
            Some(prefix) if key.as_str().starts_with(prefix) => Err(Error::denied("access denied")),
            _ => Ok(()),
        }
    }

    async fn hang_if_set(&self) {
        if self.hangs.load(Ordering::SeqCst) {
            std::future::pending().await
        }
    }

    fn counted(&self, body: ByteStream) -> ByteStream {
        let bytes = Arc::clone(&self.bytes);
        let wait = *self.chunk_wait.lock().unwrap();
        let mut left = self.breaks.lock().unwrap().pop().unwrap_or(u64::MAX);
        let clock = Clock::system();
        let link = self.link.lock().unwrap().clone();
        let number = link.as_ref().map_or(0, |link| link.bodies.fetch_add(1, Ordering::SeqCst));
        let body = rechunk(body, *self.chunk_max.lock().unwrap());
        let body = match self.stalls_after.lock().unwrap().take() {
            Some(bytes) => stalling(body, bytes),
            None => body,
        };
        let mut is_first = true;
        body.then(move |chunk| {
            let is_first = std::mem::take(&mut is_first);
            let clock = clock.clone();
            let link = link.clone();
            async move {
                if let Some(link) = link {
                    link.chunk(number, is_first).await;
                }
                if !wait.is_zero() {
                    clock.sleep(wait).await;
                }
                chunk
            }
        })
        .map(move |chunk| {
            let chunk = chunk?;
            if (chunk.len() as u64) > left {
                return Err(Error::unavailable("connection reset"));
            }
            left -= chunk.len() as u64;
            bytes.fetch_add(chunk.len() as u64, Ordering::SeqCst);
            Ok(chunk)
        })
        .boxed()
    }
}

/// Splits a body into chunks of at most `max` bytes.
fn rechunk(body: ByteStream, max: usize) -> ByteStream {
    body.flat_map(move |chunk| {
        let parts: Vec<_> = match chunk {
            Ok(chunk) => (0..chunk.len())
                .step_by(max)
                .map(|start| Ok(chunk.slice(start..chunk.len().min(start.saturating_add(max)))))
                .collect(),
            Err(error) => vec![Err(error)],
        };
        futures::stream::iter(parts)
    })
    .boxed()
}

/// Yields the first `left` bytes of a body and then stalls forever.
fn stalling(body: ByteStream, mut left: usize) -> ByteStream {
    let cut = body.map(move |chunk| {
        let mut chunk = chunk?;
        chunk.truncate(left);
        left -= chunk.len();
        Ok(chunk)
    });
    let some = cut
        .take_while(|chunk| std::future::ready(!chunk.as_ref().is_ok_and(bytes::Bytes::is_empty)));
    some.chain(futures::stream::pending()).boxed()
}

#[async_trait]
impl UnderStorage for CountingStore {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        self.count(&self.stats)?;
        self.hang_if_set().await;
        self.check_access(key)?;
        self.memory.stat(key).await.map(|status| self.apply_fake_length(status))
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        self.count(&self.reads)?;
        self.hang_if_set().await;
        self.check_access(key)?;
        self.read_log.lock().unwrap().push(format!("{span:?} {condition:?}"));
        Ok(match self.memory.read(key, span, condition).await? {
            ReadOutcome::Content(mut content) => {
                content.body = self.counted(content.body);
                content.status = self.apply_fake_length(content.status);
                ReadOutcome::Content(content)
            }
            ReadOutcome::OutOfRange(status) => {
                ReadOutcome::OutOfRange(self.apply_fake_length(status))
            }
            unchanged @ ReadOutcome::Unchanged { .. } => unchanged,
        })
    }

    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        self.count(&self.stats)?;
        let part = self.memory.part(key, number).await?;
        Ok(part.map(|(status, info)| (self.apply_fake_length(status), info)))
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        self.count(&self.lists)?;
        let mut page = self.memory.list(request).await?;
        for entry in &mut page.entries {
            entry.status = self.apply_fake_length(entry.status.clone());
        }
        Ok(page)
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        self.memory.write(key, file).await
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        self.memory.delete(key).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        over: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        self.memory.copy(from, to, attributes, over).await
    }

    fn uri(&self, key: &Key) -> String {
        self.memory.uri(key)
    }
}
