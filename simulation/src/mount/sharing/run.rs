// SPDX-License-Identifier: Apache-2.0
//! Runs a scenario on three mounts and on the model, and compares them.

use std::{rc::Rc, time::Duration};

use larder_coordination::Blocking;
use larder_core::{ErrorKind, Result, crc32c};
use larder_vfs::InodeKind;
use rustix::fs::OFlags;

use super::{
    model::{FileNumber, Model},
    scenario::{Access, Event, FILES, Program, Scenario},
};
use crate::{
    cluster::{Cluster, NODES_MAX, NodeIndex},
    kernel::Kernel,
    model::Output,
    run::{Checked, brief},
    step::{Call, Content, Fd, Name},
};

const LOCK_FILE: Name = "mutex";
/// The descriptors of a running program's file, of the file that is held, and of the lock file.
pub(super) const BRIEF: Fd = 0;
const HELD: Fd = 1;
const LOCK: Fd = 2;
/// Short enough that no node takes a step of the clock for a freeze, and distrusts its cache.
const TICK_MAX: Duration = Duration::from_millis(200);

pub(super) struct Run {
    pub(super) model: Model,
    pub(super) kernels: Vec<Kernel>,
    held: [Option<HeldFile>; NODES_MAX],
    /// Whether notifications may have been missed, so that programs need the lock file.
    pub(super) needs_lock: bool,
    pub(super) cluster: Cluster,
}

/// A file that stays open while other programs run.
#[derive(Debug, Clone, Copy)]
struct HeldFile {
    file: FileNumber,
    /// The revision at which it was opened.
    revision: usize,
    access: Access,
    /// Whether the descriptor may have kept an earlier version, as after an overwrite.
    may_lag: bool,
    /// Whether the kernel reads it from a cache file that the server may be unable to change.
    may_be_stranded: bool,
}

/// Runs `scenario`. If it fails, returns its trace.
pub(crate) fn run(scenario: &Scenario) -> Checked {
    let cluster = Cluster::start(scenario.settings);
    cluster.tick_max.set(TICK_MAX);
    cluster.store.set(LOCK_FILE, Some(Vec::new()));
    let kernels = cluster.nodes.iter().map(|node| Kernel::new(Rc::clone(node))).collect();
    let held = [None; NODES_MAX];
    let mut run = Run { model: Model::default(), kernels, held, needs_lock: false, cluster };
    let checked = scenario.events.iter().try_for_each(|event| run.event(*event));
    let checked = checked.and_then(|()| run.finish()).and_then(|()| run.check_cost(scenario));
    checked.map_err(|reason| run.cluster.report(&reason))
}

impl Run {
    fn event(&mut self, event: Event) -> Checked {
        self.cluster.note(format!("{event:?}"));
        self.cluster.wait(Duration::from_millis(2));
        match event {
            Event::Run(node, _) | Event::Evict(node) | Event::Adopt(node)
                if self.cluster.nodes[node].is_frozen() => {}
            Event::Run(node, program) => self.take_turn(node, |run| run.program(node, program))?,
            Event::Disrupt(disruption) => {
                self.needs_lock = true;
                self.cluster.network.disrupt(disruption);
            }
            Event::UseLock => self.needs_lock = true,
            Event::Heal => self.cluster.network.heal(),
            Event::Wait(time) => self.cluster.wait(time),
            Event::Evict(node) => self.kernels[node].evict(),
            Event::Adopt(node) => self.crash(node),
            Event::Watch(watch) => self.watch(watch)?,
            Event::Contest(contest) => self.contest(contest)?,
        }
        FILES.into_iter().try_for_each(|name| {
            let stored = self.cluster.store.get(name).map(|(data, _)| data);
            compare(&format!("the store's {name}"), stored.as_deref(), self.model.data_at(name))
        })
    }

    pub(super) fn crash(&mut self, node: NodeIndex) {
        // The cache forgets the files of its last moments, but the kernel still reads them.
        self.allow_stranding(node);
        self.cluster.nodes[node].crash();
    }

    fn finish(&mut self) -> Checked {
        self.event(Event::Heal)?;
        (0..NODES_MAX).try_for_each(|node| {
            self.cluster.note(format!("the end on n{node}"));
            self.take_turn(node, |run| {
                FILES.into_iter().try_for_each(|name| run.cat(node, name))?;
                run.read_held(node)
            })
        })
    }

    /// Locks must leave the caches alone while no notification is missed.
    fn check_cost(&self, scenario: &Scenario) -> Checked {
        let is_fault = |event: &Event| match event {
            Event::Disrupt(_) | Event::Adopt(_) | Event::Contest(_) => true,
            Event::Watch(watch) => watch.crash.is_some(),
            _ => false,
        };
        match self.cluster.store.lock().cache_expiries {
            count @ 1.. if !scenario.events.iter().any(is_fault) => {
                Err(format!("locks have expired a cache {count} times, without a fault"))
            }
            _ => Ok(()),
        }
    }

    /// Runs `work`, under the lock file if the scenario needs the lock. A node that gets no lock
    /// does nothing.
    fn take_turn(&mut self, node: NodeIndex, work: impl FnOnce(&mut Self) -> Checked) -> Checked {
        if !self.needs_lock {
            return work(self);
        }
        self.expect(node, Call::Open(LOCK, LOCK_FILE, OFlags::RDONLY))?;
        match self.cluster.run(self.kernels[node].lock(LOCK, Blocking::Wait)) {
            Ok(_) => work(self).and_then(|()| self.check_exclusion(node))?,
            Err(error) if self.cluster.network.is_disrupted() => {
                self.cluster.note(format!("    no lock: {error}"));
            }
            Err(error) => return Err(format!("the lock fails on a healthy network: {error}")),
        }
        self.expect(node, Call::Close(LOCK))
    }

    /// Checks that another node does not get the lock, if it can be told so at once.
    fn check_exclusion(&mut self, holder: NodeIndex) -> Checked {
        if self.cluster.network.is_disrupted() {
            return Ok(());
        }
        let other = (holder + 1) % NODES_MAX;
        self.expect(other, Call::Open(LOCK, LOCK_FILE, OFlags::RDONLY))?;
        match self.cluster.run(self.kernels[other].lock(LOCK, Blocking::Fail)) {
            Ok(false) => self.expect(other, Call::Close(LOCK)),
            result => Err(format!("the lock of n{holder} gives n{other} {result:?}")),
        }
    }

    fn program(&mut self, node: NodeIndex, program: Program) -> Checked {
        match program {
            Program::Write(name, content) => self.overwrite(node, name, content),
            Program::Put(name, content) => self.put(node, name, content),
            Program::Append(name, content) => self.edit(node, name, None, content),
            Program::Edit(name, content) => self.edit(node, name, Some(0), content),
            Program::Cat(name) => self.cat(node, name),
            Program::List => self.list(node),
            Program::ReadHeld => self.read_held(node),
            Program::AppendHeld(content) => self.append_held(node, content),
            Program::Chmod(name, _)
            | Program::Remove(name)
            | Program::Rename(name, _)
            | Program::Hold(name, _)
                if self.model.data_at(name).is_none() =>
            {
                self.cat(node, name)
            }
            Program::Chmod(name, mode) => self.expect(node, Call::Chmod(name, mode)),
            Program::Remove(name) => {
                self.model.names.remove(name);
                self.expect(node, Call::Unlink(name))
            }
            Program::Rename(from, to) => self.rename(node, from, to),
            Program::Hold(name, access) => self.hold(node, name, access),
        }
    }

    fn overwrite(&mut self, node: NodeIndex, name: Name, content: Content) -> Checked {
        let file = self.model.open_or_create(name);
        self.model.overwrite(file, content.bytes());
        self.allow_lag(file);
        self.write_file(node, name, content)
    }

    pub(super) fn write_file(&mut self, node: NodeIndex, name: Name, content: Content) -> Checked {
        calls_to_write(name, content).into_iter().try_for_each(|call| self.expect(node, call))
    }

    fn put(&mut self, node: NodeIndex, name: Name, content: Content) -> Checked {
        if self.model.data_at(name).is_some() {
            return Ok(());
        }
        let file = self.model.open_or_create(name);
        self.model.foreign.push(file);
        self.model.overwrite(file, content.bytes());
        let put = self.cluster.nodes[node].change_on_client(name, Some(content));
        self.cluster.run(put).map_err(|error| format!("the put fails: {error}"))
    }

    fn edit(
        &mut self,
        node: NodeIndex,
        name: Name,
        at: Option<usize>,
        content: Content,
    ) -> Checked {
        let file = self.model.open_or_create(name);
        self.model.write(file, at, &content.bytes());
        let mut flags = OFlags::CREATE | OFlags::WRONLY;
        flags.set(OFlags::APPEND, at.is_none());
        self.expect(node, Call::Open(BRIEF, name, flags))?;
        self.expect(node, Call::Write(BRIEF, at, content))?;
        self.expect(node, Call::Close(BRIEF))
    }

    fn rename(&mut self, node: NodeIndex, from: Name, to: Name) -> Checked {
        let file = self.model.names.remove(from).expect("the file exists");
        self.model.names.insert(to, file);
        // A node that misses a rename takes it for a removal.
        if self.needs_lock {
            self.allow_lag(file);
        }
        // A direct reader whose old name is cached can't get the draft of the new one.
        for holder in 0..NODES_MAX {
            let holds_file = self.held[holder].is_some_and(|it| it.file == file);
            if holds_file && self.cluster.store.settings.kernel.caches_names {
                self.allow_stranding(holder);
            }
        }
        self.expect(node, Call::Rename { from, to, replaces: true, is_by_writer: true })
    }

    pub(super) fn cat(&mut self, node: NodeIndex, name: Name) -> Checked {
        let read = match self.call(node, Call::Cat(name)) {
            Ok(Output::Data(data)) => Some(data),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            other => return Err(format!("reading {name} gives {}", brief(&other))),
        };
        compare(&format!("{name} on n{node}"), read.as_deref(), self.model.data_at(name))
    }

    pub(super) fn list(&mut self, node: NodeIndex) -> Checked {
        let names = self.model.names.keys().chain([&LOCK_FILE]);
        let expected = Output::Names(names.map(|it| (it.to_string(), InodeKind::File)).collect());
        match self.call(node, Call::List("")) {
            Ok(listed) if listed == expected => Ok(()),
            listed => Err(format!("n{node} lists {listed:?}, not {expected:?}")),
        }
    }

    pub(super) fn close_held(&mut self, node: NodeIndex) -> Checked {
        self.held[node] = None;
        match self.kernels[node].descriptors[HELD] {
            Some(_) => self.expect(node, Call::Close(HELD)),
            None => Ok(()),
        }
    }

    pub(super) fn hold(&mut self, node: NodeIndex, name: Name, access: Access) -> Checked {
        self.close_held(node)?;
        let flags = match access {
            Access::Read => OFlags::RDONLY,
            Access::Append => OFlags::RDWR | OFlags::APPEND,
        };
        let file = self.model.names[name];
        let revision = self.model.revision_of(file);
        self.held[node] =
            Some(HeldFile { file, revision, access, may_lag: false, may_be_stranded: false });
        self.expect(node, Call::Open(HELD, name, flags))
    }

    /// A descriptor follows the edits of its file, and never shows another file.
    pub(super) fn read_held(&mut self, node: NodeIndex) -> Checked {
        let Some(HeldFile { file, may_lag, may_be_stranded, .. }) = self.held_by(node) else {
            return Ok(());
        };
        let may_lag = may_lag || !self.model.is_named(file);
        match self.call(node, Call::Read(HELD)) {
            Ok(Output::Data(data)) if may_lag && self.model.has_had(file, &data) => Ok(()),
            Ok(Output::Data(data))
                if may_be_stranded
                    && data != self.model.data_of(file)
                    && self.model.has_had(file, &data)
                    && self.is_told_stale(node) =>
            {
                Ok(())
            }
            Ok(Output::Data(data)) => {
                let place = format!("the open file on n{node}");
                compare(&place, Some(&data), Some(self.model.data_of(file)))
            }
            Err(error) if may_lag && is_gone(error.kind()) => Ok(()),
            other => Err(format!("the open file on n{node} gives {}", brief(&other))),
        }
    }

    /// An append reaches the descriptor's file or fails, and never reaches another file.
    fn append_held(&mut self, node: NodeIndex, content: Content) -> Checked {
        let held = self.held_by(node).filter(|held| held.access == Access::Append);
        let Some(HeldFile { file, may_lag, .. }) = held else { return Ok(()) };
        let may_lag = may_lag || !self.model.is_named(file);
        // The writer of an empty file continues whichever file has taken its name.
        if may_lag && self.model.has_had(file, &[]) {
            return Ok(());
        }
        self.held[node] = None;
        let written = self.call(node, Call::Write(HELD, None, content));
        match written.and(self.call(node, Call::Close(HELD))) {
            Ok(_) => self.model.write(file, None, &content.bytes()),
            Err(error) if may_lag && is_gone(error.kind()) => {}
            Err(error) => return Err(format!("the append on n{node} fails: {error}")),
        }
        Ok(())
    }

    /// Returns the file that a node holds, if the model can tell what its descriptor leads to.
    fn held_by(&self, node: NodeIndex) -> Option<HeldFile> {
        self.held[node].filter(|held| !self.model.has_twin(held.file, held.revision))
    }

    /// Returns whether `fstat` of the held file fails with `ESTALE`.
    fn is_told_stale(&mut self, node: NodeIndex) -> bool {
        let (inode, _) = self.kernels[node].descriptors[HELD].expect("the file is held");
        let stat = self.cluster.run(self.kernels[node].stat(inode));
        stat.is_err_and(|error| error.kind() == ErrorKind::Stale)
    }

    fn allow_stranding(&mut self, node: NodeIndex) {
        let descriptor = self.kernels[node].descriptors[HELD];
        let is_direct = descriptor.is_some_and(|(_, opened)| opened.backing.is_some());
        if let Some(held) = self.held[node].as_mut().filter(|it| it.access == Access::Read) {
            held.may_be_stranded |= is_direct;
        }
    }

    pub(super) fn allow_lag(&mut self, file: FileNumber) {
        for held in self.held.iter_mut().flatten() {
            held.may_lag |= held.file == file;
        }
    }

    pub(super) fn expect(&mut self, node: NodeIndex, call: Call) -> Checked {
        self.call(node, call).map(drop).map_err(|it| format!("{call:?} fails on n{node}: {it}"))
    }

    fn call(&mut self, node: NodeIndex, call: Call) -> Result<Output> {
        self.cluster.run(self.kernels[node].call(call))
    }
}

/// Returns the calls that create or overwrite a file.
pub(super) fn calls_to_write(name: Name, content: Content) -> Vec<Call> {
    let open = Call::Open(BRIEF, name, OFlags::CREATE | OFlags::WRONLY | OFlags::TRUNC);
    match content {
        Content { length: 0, .. } => vec![open, Call::Close(BRIEF)],
        _ => vec![open, Call::Write(BRIEF, Some(0), content), Call::Close(BRIEF)],
    }
}

fn is_gone(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Stale | ErrorKind::NotFound)
}

pub(super) fn compare(place: &str, actual: Option<&[u8]>, expected: Option<&[u8]>) -> Checked {
    let describe = |data: Option<&[u8]>| match data {
        Some(data) => format!("{} bytes with the checksum {:08x}", data.len(), crc32c(data)),
        None => "missing".to_owned(),
    };
    match actual == expected {
        true => Ok(()),
        false => Err(format!("{place} is {}, not {}", describe(actual), describe(expected))),
    }
}
