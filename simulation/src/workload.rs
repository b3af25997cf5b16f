// SPDX-License-Identifier: Apache-2.0
//! The clients: bursts of requests for a few files, a table writer, and writers outside Larder.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::{Caller, Filesystem, Grant, Node, ReadOptions, directory::root};
use larder_core::{
    ByteRange, Error, ErrorKind, FileStatus, Key, MountName, Path, RangeSpec, Result,
};
use larder_protocol::wire::{
    message::{CacheOutcome, ListRequest, ListStart, StatRequest},
    service::FreshnessService,
    write::{CopyRequest, Precondition, WriteRequest},
};

use crate::{
    history::{Answer, NodeIndex, Notification, Operation, Request, Value},
    store::{ModelStore, content, version},
    world::{NODES_MAX, World},
};

/// Chooses the requests of one history.
pub(crate) struct Workload {
    world: Arc<World>,
    store: Arc<ModelStore>,
    values: u64,
    /// The next step of the table writer: even ones write a data file, odd ones commit it.
    table_step: usize,
    /// Whether the table is written through Larder, and the request of its last step.
    table_writer: Option<Option<usize>>,
}

pub(crate) fn mount_name() -> MountName {
    MountName::new("lake").expect("the name is valid")
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).expect("the key is valid")
}

pub(crate) fn path(name: &str) -> Path {
    Path::new(mount_name(), key(name))
}

impl Workload {
    pub(crate) fn new(world: &Arc<World>, store: &Arc<ModelStore>) -> Self {
        let table_writer = (!world.settings.has_outside_writers).then_some(None);
        let world = Arc::clone(world);
        let store = Arc::clone(store);
        Self { world, store, values: 0, table_step: 0, table_writer }
    }

    /// Now and then starts a burst of requests, most of them for one file and on one node.
    pub(crate) fn step(&mut self, runs: [u32; NODES_MAX]) {
        let world = Arc::clone(&self.world);
        let has_resumed = |node: &NodeIndex| {
            let state = world.lock();
            state.nodes[*node].frozen_until_ms == state.now.ms
        };
        let resumed = (0..NODES_MAX).find(has_resumed);
        if resumed.is_none() && !world.chance(80) {
            return;
        }
        let any_node = || world.random.below(world.settings.nodes as u64) as usize;
        let home = resumed.unwrap_or_else(any_node);
        let is_table = world.chance(250);
        if is_table {
            self.write_table(any_node(), runs);
        }
        let layout = world.settings.layout;
        let keys = &if is_table { layout.table() } else { layout.mutable() };
        let focus = if is_table { layout.commit() } else { world.pick(keys) };
        for _ in 0..2 + world.random.below(12) {
            let node = if world.chance(650) { home } else { any_node() };
            let key = if world.chance(if is_table { 300 } else { 800 }) {
                focus
            } else {
                world.pick(keys)
            };
            let delay = world.delay(8 * world.settings.store_delay_ms);
            if is_table || world.chance(700) {
                self.send(delay, node, runs[node], key, self.draw_read());
            } else if world.settings.has_outside_writers && world.chance(600) {
                let value = world.chance(700).then(|| self.draw_value());
                self.write_outside(delay, key, value);
            } else {
                let node = any_node();
                let change = self.draw_change(key);
                self.send(delay, node, runs[node], key, change);
            }
        }
    }

    /// Has each node look at each file that is changed at will, so that a stale one is noticed.
    pub(crate) fn audit(&self, runs: [u32; NODES_MAX]) {
        for key in self.world.settings.layout.mutable() {
            for (node, run) in runs.into_iter().enumerate().take(self.world.settings.nodes) {
                self.send(0, node, run, key, Operation::Stat);
            }
        }
    }

    fn draw_read(&self) -> Operation {
        let world = &self.world;
        let list =
            Operation::List(world.chance(500), world.chance(300), world.pick(&[1, 1_000, 1_000]));
        let range = RangeSpec::Range(ByteRange::new(0, 1));
        let get = Operation::Get(world.pick(&[RangeSpec::All, RangeSpec::All, range]));
        let rare = world.pick(&[Operation::StatAtStore, Operation::Open]);
        world.pick(&[Operation::Stat, Operation::Lookup, get, list, rare])
    }

    fn draw_change(&mut self, key: &str) -> Operation {
        let value = self.draw_value();
        let world = &self.world;
        let states = world.lock().history.states[key].clone();
        let recent = world.pick(&states[states.len().saturating_sub(2)..]).value;
        let source = world.pick(&world.settings.layout.mutable());
        match (world.random.below(8), recent) {
            (0 | 1, _) => Operation::Remove,
            (2, _) => Operation::Create(value),
            (3, Some(old)) => Operation::Replace(old, value),
            (4, _) if source != key => Operation::CopyFrom(source),
            _ => Operation::Write(value),
        }
    }

    /// Returns a length. A few are not new, and a few are above that of a small file.
    fn draw_value(&mut self) -> u64 {
        self.values += u64::from(self.values == 0 || self.world.chance(900));
        if self.values.is_multiple_of(16) { 70_000 + self.values } else { self.values }
    }

    fn write_table(&mut self, node: NodeIndex, runs: [u32; NODES_MAX]) {
        let table = self.world.settings.layout.table();
        let Some(data) = table.get(1 + self.table_step / 2) else { return };
        let (key, value) = match self.table_step % 2 {
            0 => (*data, 1),
            _ => (table[0], 1_000 + self.table_step as u64),
        };
        let mut state = self.world.lock();
        let is_done =
            |number: usize| matches!(state.history.requests[number].end, Some((_, Ok(_))));
        if self.table_writer.flatten().is_some_and(|last| !is_done(last)) {
            return;
        }
        state.history.commits.insert(value, data);
        drop(state);
        self.table_step += 1;
        match self.table_writer {
            None => self.write_outside(0, key, Some(value)),
            Some(_) => {
                let request = start(&self.world, node, runs[node], key, Operation::Write(value));
                self.table_step -= usize::from(request.is_none());
                self.table_writer = Some(request);
            }
        }
    }

    /// Changes a file at the store, which may notify a node some time later.
    fn write_outside(&self, delay: u64, name: &'static str, value: Value) {
        let world = Arc::clone(&self.world);
        let store = Arc::clone(&self.store);
        self.world.after(delay, None, move || {
            store.set(name, value, None);
            if !world.settings.has_notifications || world.chance(300) {
                return;
            }
            let node = world.random.below(world.settings.nodes as u64) as usize;
            Arc::clone(&world)
                .after(world.delay(2_000), Some(node), move || notify(world, node, name));
        });
    }

    fn send(&self, delay: u64, node: NodeIndex, run: u32, key: &'static str, operation: Operation) {
        let world = Arc::clone(&self.world);
        self.world.after(delay, Some(node), move || _ = start(&world, node, run, key, operation));
    }
}

fn notify(world: Arc<World>, node: NodeIndex, name: &'static str) {
    let Some(endpoint) = world.lock().nodes[node].endpoint.clone() else { return };
    endpoint.runtime.spawn(async move {
        let begin = world.lock().moment();
        endpoint.worker.expire(&mount_name(), vec![key(name)]).await;
        let mut state = world.lock();
        state.note(name, format!("n{node} was notified of {name} at {}", begin.ms));
        let end = state.moment();
        state.history.notifications.push(Notification { key: name, node, begin, end });
    });
}

/// Starts a request and returns its number, unless its node is down.
fn start(
    world: &Arc<World>,
    node: NodeIndex,
    run: u32,
    key: &'static str,
    operation: Operation,
) -> Option<usize> {
    let mut state = world.lock();
    let endpoint = state.nodes[node].endpoint.clone()?;
    let number = state.history.requests.len();
    let begin = state.moment();
    let request = Request { node, run, operation, key, begin, end: None, is_lost: false };
    state.history.requests.push(request);
    let world = Arc::clone(world);
    endpoint.runtime.spawn(async move {
        let keys = world.settings.layout.keys();
        let answer = Box::pin(perform(&endpoint.files, &keys, key, operation)).await;
        let mut state = world.lock();
        if let Err(error) = &answer {
            state.note(key, format!("  #{number}: {error}"));
        }
        state.history.requests[number].end = Some((state.moment(), answer.map_err(|it| it.kind())));
    });
    Some(number)
}

/// Makes a request for the file `name`. The answer of a listing is about `keys`.
pub(crate) async fn perform(
    files: &Arc<Filesystem>,
    keys: &[&'static str],
    name: &'static str,
    operation: Operation,
) -> Result<Answer> {
    let caller = Caller::larder();
    let grant = Grant::internal();
    let file = path(name);
    let write = |length, only_if| {
        let body = stream::iter([Ok(content(length))]).boxed();
        let attributes = <_>::default();
        let path = file.clone();
        files
            .write(&grant, WriteRequest { path, length, body, attributes, only_if, is_bulk: false })
    };
    let conditional = |old, new, result: Result<FileStatus>| match result {
        Err(it) if !it.is_transient() => Ok(Answer::Refused(name, old)),
        result => result.map(|_| Answer::Replaced(name, old, Some(new))),
    };
    let seen = match operation {
        Operation::Write(it) => {
            return write(it, None).await.map(|_| Answer::Changed(name, Some(it)));
        }
        Operation::Create(it) => {
            return conditional(None, it, write(it, Some(Precondition::Absent)).await);
        }
        Operation::Replace(old, new) => {
            let only_if = Some(Precondition::Matches(version(old)));
            return conditional(Some(old), new, write(new, only_if).await);
        }
        Operation::Remove => {
            return files.remove(&grant, file).await.map(|()| Answer::Changed(name, None));
        }
        Operation::CopyFrom(source) => {
            return match files.copy(&grant, CopyRequest::new(path(source), path(name))).await {
                Err(it) if it.kind() == ErrorKind::NotFound => Ok(Answer::Refused(name, Some(0))),
                copied => copied.map(|it| Answer::Changed(name, Some(it.copy.length))),
            };
        }
        Operation::List(current, is_recursive, max) => {
            return list(files, keys, name, current, is_recursive, max).await;
        }
        Operation::Stat | Operation::StatAtStore => {
            let now = matches!(operation, Operation::StatAtStore);
            let reply = files.stat(&caller, StatRequest { now, ..StatRequest::new(file) }).await;
            // Callers that need the store's answer take a fallback for an outage.
            reply.and_then(|it| match it.outcome {
                CacheOutcome::StaleIfError if now => Err(Error::unavailable("a fallback")),
                _ => Ok(Some(it.status)),
            })
        }
        Operation::Get(span) => get(files, &file, span).await,
        Operation::Open => open(files, &file).await,
        Operation::Lookup => lookup(files, name).await,
    };
    let value = match seen {
        Ok(Some(status)) if status.version == version(status.length) => Some(status.length),
        Ok(_) => return Ok(Answer::Corrupt(name)),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    Ok(match operation {
        Operation::StatAtStore => Answer::Current(vec![(name, value)]),
        _ => Answer::Cached(vec![(name, value)]),
    })
}

/// Returns the file's metadata, or `None` if the bytes don't belong to it.
async fn get(files: &Filesystem, file: &Path, span: RangeSpec) -> Result<Option<FileStatus>> {
    let options = ReadOptions { span, attributes: true, ..ReadOptions::default() };
    let reading = files.read(&Caller::larder(), file, options).await?;
    let status = reading.head.status.clone();
    let range = reading.head.range;
    files.check_listed(file, &status, span).await?;
    let chunks: Vec<_> = reading.into_stream().try_collect().await?;
    let expected = range.map(|it| content(status.length).slice(it.start as usize..it.end as usize));
    Ok(expected.is_some_and(|it| it == chunks.concat()).then_some(status))
}

/// Like [`get`], through a file handle.
async fn open(files: &Filesystem, file: &Path) -> Result<Option<FileStatus>> {
    let handle = files.open(&Caller::larder(), file).await?;
    let status = handle.status().clone();
    let mut bytes = vec![0; status.length as usize];
    files.read_into(&handle, 0, &mut bytes).await?;
    Ok((bytes == content(status.length)).then_some(status))
}

/// Walks the path, as the kernel does.
async fn lookup(files: &Filesystem, name: &str) -> Result<Option<FileStatus>> {
    let mut directory = root(mount_name());
    for component in name.split('/') {
        match files.lookup(&Caller::larder(), &directory, component).await? {
            Node::File(status) => return Ok(Some(status)),
            Node::Directory => directory = path(&format!("{}{component}/", directory.key)),
        }
    }
    Ok(None)
}

/// Lists the directory of `name`, and returns the value of each key that the page covers.
async fn list(
    files: &Filesystem,
    keys: &[&'static str],
    name: &'static str,
    current: bool,
    is_recursive: bool,
    max: u32,
) -> Result<Answer> {
    let prefix = &name[..name.rfind('/').map_or(0, |slash| slash + 1)];
    let request = ListRequest::for_directory(&path(prefix), ListStart::Beginning);
    let delimiter = request.delimiter.clone().filter(|_| !is_recursive);
    let request = ListRequest { current, max, delimiter, ..request };
    let page = files.list(&Caller::larder(), request).await?.page;
    let is_covered = |key: &&str| {
        key.starts_with(prefix)
            && (page.next.is_none() || Some(*key) <= page.last())
            && !page.prefixes.iter().any(|it| key.starts_with(it))
    };
    let value =
        |key| page.entries.iter().find(|it| it.key.as_str() == key).map(|it| it.status.length);
    let values = keys.iter().copied().filter(is_covered).map(|key| (key, value(key))).collect();
    let is_cached = !current || files.mount(&mount_name())?.is_freshness_chosen;
    Ok(if is_cached { Answer::Cached(values) } else { Answer::Current(values) })
}
