// SPDX-License-Identifier: Apache-2.0
//! Performs a program, and shows each change of the store to the observer. No call may fail,
//! because the store fails only while the program waits.

use std::{collections::BTreeSet, mem::take, rc::Rc, time::Duration};

use larder_core::ErrorKind;
use rustix::fs::OFlags;

use super::{
    observer::Observer,
    program::{Action, DIRECTORY, FILES, MARKERS, Program, ProgramStep, TEMPORARY},
};
use crate::{
    cluster::{Cluster, NodeIndex},
    kernel::Kernel,
    model::Output,
    peers::Disruption,
    run::{Checked, RETRY_TIME, brief},
    schedule::{Order, Schedule},
    step::{Call, Content, Name},
    store::StoredChange,
};

const CREATE: OFlags = OFlags::CREATE.union(OFlags::RDWR);
/// How long a reader may wait for a node that is out of reach.
const LOSS_WAIT_MAX: Duration = Duration::from_secs(10);
const DISRUPTED_TICK_MAX: Duration = Duration::from_millis(200);

struct Run {
    observer: Observer,
    kernels: Vec<Kernel>,
    /// The node of the action in progress.
    node: NodeIndex,
    /// Whether the store has the marker of the directory.
    has_marker: bool,
    /// The files that have been appended to since they were written.
    logs: BTreeSet<Name>,
    cluster: Cluster,
}

/// Runs `program`. If it fails, returns its trace.
pub(crate) fn run(program: &Program) -> Checked {
    let cluster = Cluster::start(program.settings);
    cluster.store.lock().schedule = Schedule::new(Order::Random(program.seed));
    cluster.store.lock().changes = Some(Vec::new());
    let kernels = cluster.nodes.iter().map(|node| Kernel::new(Rc::clone(node))).collect();
    let observer = Observer::new();
    let mut run =
        Run { observer, kernels, node: 0, has_marker: false, logs: BTreeSet::new(), cluster };
    run.all(program).map_err(|reason| run.cluster.report(&reason))
}

impl Run {
    fn all(&mut self, program: &Program) -> Checked {
        self.call(Call::MakeDirectory(DIRECTORY))?;
        self.step(on_first_node(Action::Write(FILES[0], Content::new(8, 0))))?;
        if self.observer.check_stored("").is_ok() {
            return Err("the first close has waited for the store".into());
        }
        program.steps.iter().try_for_each(|step| self.step(*step))?;
        for node in 0..self.kernels.len() {
            self.node = node;
            self.check_mount()?;
        }
        // The uploads need no barrier to end.
        let time = Duration::from_secs(70);
        self.step(on_first_node(Action::Wait { time, fault: None, keeps_mount: true }))?;
        if !self.has_marker {
            return Err("the store lacks the directory".into());
        }
        self.observer.check_stored("")
    }

    fn step(&mut self, ProgramStep { node, action, fault }: ProgramStep) -> Checked {
        self.cluster.note(format!("n{node} {action:?} {fault:?}"));
        self.node = node;
        self.observer.author = Some(node);
        self.cluster.clock.advance(Duration::from_millis(1));
        self.cluster.store.lock().plan = fault;
        self.perform(action)?;
        self.cluster.store.lock().plan = None;
        if self.cluster.nodes.iter().any(|it| it.wants_crash()) {
            self.cluster.wait(Duration::ZERO);
        }
        self.observe()
    }

    fn observe(&mut self) -> Checked {
        let changes = self.cluster.store.lock().changes.as_mut().map(take).unwrap_or_default();
        for StoredChange { key, data } in changes {
            if key.ends_with('/') {
                self.has_marker = data.is_some();
            } else if key.contains('/') && data.is_some() && !self.has_marker {
                return Err(format!("{key} has arrived before its directory"));
            } else {
                self.observer.observe(&key, data)?;
            }
        }
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Checked {
        match action {
            Action::Rename(name, _)
            | Action::Remove(name)
            | Action::Chmod(name, _)
            | Action::Sync(name)
                if !self.observer.files().contains_key(name) =>
            {
                Ok(())
            }
            Action::Write(name, content) => {
                self.open_and_write(name, OFlags::TRUNC, content)?;
                self.call(Call::Close(0))
            }
            Action::Append(name, content) => self.append(name, content),
            Action::Publish { name, content, closes_first: true } => {
                self.open_and_write(TEMPORARY, OFlags::EXCL, content)?;
                self.call(Call::Close(0))?;
                self.rename(TEMPORARY, name)
            }
            Action::Publish { name, content, closes_first: false } => {
                self.open_and_write(TEMPORARY, OFlags::EXCL, content)?;
                self.rename(TEMPORARY, name)?;
                self.call(Call::Close(0))
            }
            Action::Rename(from, to) => self.rename(from, to),
            Action::Remove(name) => self.remove(name),
            Action::Recreate => self.recreate_directory(),
            Action::Read(name) => self.check_file(name),
            Action::List(name) => self.check_listing(name),
            Action::AtStore(name, content) => self.write_at_store(name, content),
            Action::ReadDuring(disruption, name) => self.read_during(disruption, name),
            Action::Chmod(name, mode) => self.call(Call::Chmod(name, mode)),
            Action::Sync(name) => {
                let calls = [Call::Open(0, name, OFlags::RDONLY), Call::Sync(0), Call::Close(0)];
                calls.into_iter().try_for_each(|it| self.call(it))?;
                self.observe().and_then(|()| self.observer.check_stored(name))
            }
            Action::SyncDirectory(name) => {
                self.cluster
                    .run(self.kernels[self.node].sync_directory(name))
                    .map_err(|it| it.to_string())?;
                self.observe().and_then(|()| self.observer.check_stored(name))
            }
            Action::Pause(time) => {
                self.cluster.clock.advance(time);
                Ok(())
            }
            Action::Wait { time, fault, keeps_mount } => self.outlast(keeps_mount, |cluster| {
                cluster.store.lock().plan = fault;
                cluster.wait(time);
            }),
            Action::Crash { keeps_mount } => self.outlast(keeps_mount, |it| it.nodes[0].crash()),
        }
    }

    fn append(&mut self, name: Name, content: Content) -> Checked {
        self.logs.insert(name);
        self.observer.change(|it| it.entry(name.into()).or_default().extend(content.bytes()));
        self.call(Call::Open(0, name, CREATE))?;
        self.call(Call::Write(0, None, content))?;
        self.call(Call::Close(0))
    }

    fn remove(&mut self, name: Name) -> Checked {
        self.observer.change(|it| drop(it.remove(name)));
        self.call(Call::Unlink(name))
    }

    fn recreate_directory(&mut self) -> Checked {
        for name in FILES.into_iter().chain(MARKERS).filter(|it| it.contains('/')) {
            if self.observer.files().contains_key(name) {
                self.remove(name)?;
            }
        }
        self.call(Call::RemoveDirectory(DIRECTORY))?;
        self.call(Call::MakeDirectory(DIRECTORY))
    }

    /// The other client's file must survive whatever is queued. A cluster would append to it.
    fn write_at_store(&mut self, name: Name, content: Content) -> Checked {
        if self.logs.contains(name) || !self.has_marker {
            return Ok(());
        }
        self.cluster.store.lock().plan = None;
        self.cluster.store.set(name, Some(content.bytes()));
        self.observer.author = None;
        self.observer.change(|it| drop(it.insert(name.into(), content.bytes())));
        self.observer.observe(name, Some(content.bytes()))?;
        self.cluster.wait(RETRY_TIME);
        // The next barrier reports a file that was set aside.
        for kernel in &mut self.kernels {
            _ = self.cluster.run(kernel.sync_directory(""));
        }
        self.check_mount()
    }

    /// The reader gets an earlier state once the first node counts as lost, and never an error.
    fn read_during(&mut self, disruption: Disruption, name: Name) -> Checked {
        let Some(reader) = self.kernels.get_mut(1) else { return Ok(()) };
        self.cluster.store.lock().plan = None;
        let tick_max = self.cluster.tick_max.replace(DISRUPTED_TICK_MAX);
        self.cluster.network.disrupt(disruption);
        let read = self.cluster.run_for(LOSS_WAIT_MAX, reader.call(Call::Cat(name)));
        self.cluster.network.heal();
        self.cluster.tick_max.set(tick_max);
        self.cluster.wait(RETRY_TIME);
        match read {
            Some(Ok(Output::Data(data))) if self.observer.has_had(name, Some(&data)) => Ok(()),
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => Ok(()),
            read => Err(format!("reading {name} gives {}", brief(&read))),
        }
    }

    /// Writes a file in two pieces, so that it could be torn.
    fn open_and_write(&mut self, name: Name, flag: OFlags, content: Content) -> Checked {
        let second = Content::new(content.length, !content.seed);
        let data = [content.bytes(), second.bytes()].concat();
        self.observer.change(|it| drop(it.insert(name.into(), data)));
        self.call(Call::Open(0, name, CREATE | flag))?;
        if content.length == 0 {
            return Ok(());
        }
        self.call(Call::Write(0, Some(0), content))?;
        self.call(Call::Write(0, Some(content.length), second))
    }

    fn rename(&mut self, from: Name, to: Name) -> Checked {
        self.observer.change(|files| {
            let data = files.remove(from);
            files.extend(data.map(|it| (to.to_owned(), it)));
        });
        self.call(Call::Rename { from, to, replaces: true, is_by_writer: true })
    }

    /// Checks that the mount has all files after `event`, during which the server may crash.
    fn outlast(&mut self, keeps_mount: bool, event: impl FnOnce(&Cluster)) -> Checked {
        self.cluster.nodes[0].keeps_mount.set(keeps_mount);
        event(&self.cluster);
        self.cluster.store.lock().plan = None;
        self.cluster.nodes[0].keeps_mount.set(true);
        self.kernels[0].remount_if_lost();
        self.check_mount()
    }

    fn check_mount(&mut self) -> Checked {
        FILES.into_iter().chain(MARKERS).chain([TEMPORARY]).try_for_each(|it| self.check_file(it))
    }

    fn check_file(&mut self, name: Name) -> Checked {
        let expected = self.observer.files().get(name).cloned().map(Output::Data);
        match self.cluster.run(self.kernels[self.node].call(Call::Cat(name))) {
            Err(error) if error.kind() == ErrorKind::NotFound && expected.is_none() => Ok(()),
            Ok(found) if Some(&found) == expected.as_ref() => Ok(()),
            found => Err(format!("{name} has {}, not {}", brief(&found), brief(&expected))),
        }
    }

    fn check_listing(&mut self, directory: Name) -> Checked {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let below = self.observer.files().keys().filter_map(|it| it.strip_prefix(&prefix));
        let mut expected = BTreeSet::from_iter(below.filter(|it| !it.contains('/')));
        expected.extend(directory.is_empty().then_some(DIRECTORY));
        match self.cluster.run(self.kernels[self.node].call(Call::List(directory))) {
            Ok(Output::Names(found))
                if BTreeSet::from_iter(found.iter().map(|(name, _)| name.as_str())) == expected =>
            {
                Ok(())
            }
            found => Err(format!("'{directory}' lists {found:?}, not {expected:?}")),
        }
    }

    fn call(&mut self, call: Call) -> Checked {
        let result = self.cluster.run(self.kernels[self.node].call(call));
        result.map(drop).map_err(|error| format!("{call:?} fails: {error}"))
    }
}

fn on_first_node(action: Action) -> ProgramStep {
    ProgramStep { node: 0, action, fault: None }
}
