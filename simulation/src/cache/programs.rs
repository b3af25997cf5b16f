// SPDX-License-Identifier: Apache-2.0
//! Runs sessions on the nodes, and counts what each would have cost with an LRU cache and without
//! any cache.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::SeqCst},
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use larder_client::{Caller, Filesystem, Grant, Node, ReadOptions, directory::root};
use larder_core::{ByteRange, Freshness, Path, Random, RangeSpec, Result};
use larder_protocol::wire::{
    message::{ListRequest, ListStart},
    table::{CachePolicy, PinPolicy},
    write::WriteRequest,
};
use larder_ufs::UnderStorage;

use super::{
    NODE_CAPACITY, NODES,
    lru::Lru,
    report::Outcome,
    store::{BilledStore, LATENCY},
    timer::Timer,
    workloads::{Client, Session, Step},
};
use crate::{
    network::Endpoint,
    workload::{key, mount_name, path},
};

/// The length of the longest file. Each file is a prefix of one buffer.
const LENGTH_MAX: usize = 2 << 20;

/// The cluster and its store, as programs see them.
pub(super) struct Site {
    nodes: Vec<Endpoint>,
    store: Arc<BilledStore>,
    timer: Arc<Timer>,
    data: Bytes,
    books: Mutex<Books>,
}

struct Books {
    lru: Lru,
    outcomes: BTreeMap<&'static str, Outcome>,
}

/// One thread of a program.
struct Thread<'a> {
    site: &'a Site,
    files: &'a Arc<Filesystem>,
    workload: &'static str,
    client: Client,
}

impl Site {
    pub(super) fn new(
        nodes: Vec<Endpoint>,
        store: &Arc<BilledStore>,
        timer: &Arc<Timer>,
        freshness: Freshness,
    ) -> Self {
        let books = Books {
            lru: Lru::new(NODE_CAPACITY * NODES as u64, freshness),
            outcomes: BTreeMap::new(),
        };
        let data = Random::seeded(0).bytes(LENGTH_MAX).into();
        Self {
            nodes,
            store: Arc::clone(store),
            timer: Arc::clone(timer),
            data,
            books: Mutex::new(books),
        }
    }

    pub(super) async fn run(self: Arc<Self>, session: Session) {
        let Session { workload, start, client, preparation, steps } = session;
        self.timer.sleep(start).await;
        // The workloads begin on different nodes.
        let files =
            |thread: usize| &self.nodes[(workload.len() + thread % client.nodes) % NODES].files;
        let thread = |number| Thread { site: &self, files: files(number), workload, client };
        for step in preparation {
            thread(0).take(step).await;
        }
        let steps = Mutex::new(steps.into_iter());
        let next = || steps.lock().expect("no holder panics").next();
        join_all((0..client.threads).map(thread).map(|thread| async move {
            while let Some(step) = next() {
                thread.take(step).await;
                thread.site.timer.sleep(client.pause).await;
            }
        }))
        .await;
    }

    /// Returns the outcome of each workload. Listings of the root are shared by those on the mount.
    pub(super) fn results(&self) -> Vec<(&'static str, Outcome)> {
        let outcomes = self.books().outcomes.clone();
        let lookups: u64 = outcomes.values().map(|it| it.lookups).sum();
        let with_bill = |(workload, mut outcome): (&'static str, Outcome)| {
            outcome.larder = self.store.bill(workload);
            outcome.larder.lists += self.store.bill("").lists * outcome.lookups / lookups.max(1);
            (workload, outcome)
        };
        outcomes.into_iter().map(with_bill).collect()
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().expect("no holder panics")
    }
}

impl Thread<'_> {
    async fn take(&self, step: Step) {
        let Site { store, timer, data, nodes, .. } = self.site;
        timer.calls.fetch_add(1, SeqCst);
        let result = match &step {
            Step::Read(name, range) => self.read(name, *range).await,
            Step::List(directory) => self.list(directory).await,
            Step::Write(name, length) => self.write(name, *length).await,
            Step::Load(name) => {
                self.files.load_current(&Caller::larder(), path(name)).await.map(drop)
            }
            Step::Pin(directory, bytes) => {
                let pins = vec![PinPolicy {
                    directory: path(directory),
                    table_files: None,
                    bytes: *bytes,
                    is_everywhere: false,
                    share: None,
                }];
                let policy = CachePolicy { pins, ..CachePolicy::default() };
                nodes.iter().try_for_each(|it| it.files.admin().set_cache_policy(policy.clone()))
            }
            Step::PutAtStore(name, length) => {
                Ok(_ = store.objects.put(&key(name), data.slice(..*length as usize)))
            }
            Step::RemoveAtStore(name) => Ok(_ = store.objects.delete(&key(name)).await),
        };
        result.unwrap_or_else(|error| panic!("{step:?} fails: {error}"));
        timer.calls.fetch_sub(1, SeqCst);
    }

    async fn read(&self, name: &str, range: Option<ByteRange>) -> Result<()> {
        let file = path(name);
        let began = self.site.timer.now();
        let stored = self.site.store.objects.stat(&file.key).await?;
        let wanted = range.unwrap_or(ByteRange::new(0, stored.length));
        self.files.charge(file.clone(), self.workload);
        let bytes = match self.client.is_on_mount {
            true => self.read_on_mount(&file, wanted).await?,
            false => {
                let span = range.map_or(RangeSpec::All, RangeSpec::Range);
                let options = ReadOptions { span, attributes: true, ..ReadOptions::default() };
                let reading = self.files.read(&Caller::larder(), &file, options).await?;
                reading.into_stream().try_collect::<Vec<_>>().await?.concat()
            }
        };
        assert!(
            bytes == self.site.data[wanted.start as usize..wanted.end as usize],
            "{name} is misread"
        );
        self.site.store.record_read(name);
        let has_waited = self.site.timer.now() >= began + LATENCY;
        let Books { lru, outcomes } = &mut *self.site.books();
        let is_lru_miss = lru.access(&stored.version, stored.length, wanted, began);
        outcomes.entry(self.workload).or_default().record_read(has_waited, is_lru_miss);
        Ok(())
    }

    async fn read_on_mount(&self, file: &Path, range: ByteRange) -> Result<Vec<u8>> {
        let caller = Caller::larder();
        let mut directory = root(mount_name());
        self.site.books().outcomes.entry(self.workload).or_default().lookups += 1;
        for name in file.key.as_str().split('/') {
            if self.files.lookup(&caller, &directory, name).await? == Node::Directory {
                directory = path(&format!("{}{name}/", directory.key));
            }
        }
        let handle = self.files.open(&caller, file).await?;
        let mut bytes = vec![0; range.length() as usize];
        self.files.read_into(&handle, range.start, &mut bytes).await?;
        Ok(bytes)
    }

    /// Lists a tree, which on the mount takes a listing for each directory.
    async fn list(&self, directory: &str) -> Result<()> {
        let mut pending = vec![(format!("{directory}/"), ListStart::Beginning)];
        while let Some((prefix, start)) = pending.pop() {
            let request = ListRequest::for_directory(&path(&prefix), start);
            let request = match self.client.is_on_mount {
                true => request,
                false => ListRequest { delimiter: None, current: true, ..request },
            };
            let page = self.files.list(&Caller::larder(), request).await?.page;
            pending.extend(page.next.clone().map(|token| (prefix, ListStart::Token(token))));
            pending.extend(page.prefixes.iter().map(|it| (it.clone(), ListStart::Beginning)));
            self.site.books().outcomes.entry(self.workload).or_default().record_list();
        }
        Ok(())
    }

    async fn write(&self, name: &str, length: u64) -> Result<()> {
        let body = stream::iter([Ok(self.site.data.slice(..length as usize))]).boxed();
        let request = WriteRequest {
            path: path(name),
            length,
            body,
            attributes: <_>::default(),
            only_if: None,
            is_bulk: false,
        };
        let written = self.files.write(&Grant::internal(), request).await?;
        let Books { lru, outcomes } = &mut *self.site.books();
        lru.access(&written.version, length, ByteRange::new(0, length), self.site.timer.now());
        outcomes.entry(self.workload).or_default().record_list();
        Ok(())
    }
}
