// SPDX-License-Identifier: Apache-2.0
//! Performs a sequence on the file system and on the model, and compares them.
//!
//! A call may fail only while a fault is injected. The sequence then goes on as a program would: it
//! gives up a file that it could not write, ignores a failed close, and repeats any other call.

mod edit;
mod state;

use std::{rc::Rc, time::Duration};

use larder_core::{ErrorKind, Freshness};
use larder_vfs::Stat;

use crate::{
    cluster::Cluster,
    kernel::{Kernel, shown},
    model::{File, MODE, Model, Node, Output, is_below},
    step::{Call, Content, DESCRIPTORS, Fault, Name, Sequence, Step},
};

/// Longer than Larder waits between two attempts to upload.
pub(crate) const RETRY_TIME: Duration = Duration::from_secs(70);

/// A difference from the model.
pub(crate) type Checked = Result<(), String>;

struct Run {
    model: Model,
    /// The kernel of the first node.
    kernel: Kernel,
    cluster: Cluster,
}

/// Runs `sequence`. If it fails, returns its trace.
pub(crate) fn run(sequence: &Sequence) -> Checked {
    let cluster = Cluster::start(sequence.settings);
    let mut model = Model { is_shared: cluster.nodes[0].is_shared(), ..Model::default() };
    // A directory without a marker.
    model.names.insert("d".into(), Node::Directory);
    for (name, content) in [("a", Content::new(30, 1)), ("d/a", Content::new(70_000, 2))] {
        cluster.store.set(name, Some(content.bytes()));
        model.replace(name, Some(content.bytes()), Some(MODE));
    }
    let mut run = Run { model, kernel: Kernel::new(Rc::clone(&cluster.nodes[0])), cluster };
    let checked = sequence.steps.iter().try_for_each(|step| run.step(*step));
    checked.and_then(|()| run.finish()).map_err(|reason| run.cluster.report(&reason))
}

impl Run {
    fn step(&mut self, step: Step) -> Checked {
        if matches!(step, Step::Call(call, _) if !self.model.allows(call)) {
            return Ok(());
        }
        self.cluster.note(format!("{step:?}"));
        self.cluster.clock.advance(Duration::from_millis(1));
        match step {
            Step::Call(call @ Call::Write(fd, ..), _)
                if let Some(name) = self.model.former_name_of(fd) =>
            {
                self.write_superseded(call, self.model.file_of(fd), name)?;
            }
            Step::Call(call, fault) => self.call_with(call, fault)?,
            Step::OtherNode(name, content) => self.change_outside(name, content, false)?,
            Step::AtStore(name, content) => self.change_outside(name, content, true)?,
            Step::Edit(name, offset, content) => self.edit(name, offset, content)?,
            Step::Wait(time) => self.cluster.wait(time),
            Step::Evict => self.kernel.evict(),
            Step::Adopt => self.cluster.nodes[0].crash(),
            Step::Check => self.check_mount()?,
        }
        if self.cluster.store.settings.has_write_back {
            if step != Step::Check {
                return Ok(());
            }
            self.cluster.run(self.kernel.sync_directory("")).map_err(|it| it.to_string())?;
        }
        self.check_store()
    }

    fn call_with(&mut self, call: Call, fault: Option<Fault>) -> Checked {
        let mut fault = fault.filter(|fault| self.is_defined(call, *fault));
        // This store has no retry layer, so one failed request stands for all of its attempts.
        let is_failure = |it: &mut Fault| {
            matches!(it, Fault::Outage(_) | Fault::Rejection(_) | Fault::LostResponse(_))
        };
        let has_lost_name =
            |file: usize| self.model.files[file].is_superseded && self.model.has_writer(file);
        if call.has_path()
            && (0..self.model.files.len()).any(has_lost_name)
            && fault.take_if(is_failure).is_some()
        {
            self.look_up_in_outage()?;
        }
        match (call, fault) {
            (Call::Open(_, name, _), Some(Fault::Race(content))) => {
                self.kernel.earlier_lookup = self.find(name).ok();
                self.change_outside(name, content, false)?;
            }
            (_, Some(Fault::FullDisk)) => self.cluster.disk.fill(),
            _ => {}
        }
        let before = self.model.clone();
        let expected = self.model.apply(call);
        self.cluster.store.lock().plan = fault;
        let actual = self.perform(call);
        self.cluster.disk.free();
        let mut state = self.cluster.store.lock();
        let has_failed = std::mem::take(&mut state.has_failed) || fault == Some(Fault::FullDisk);
        state.plan = None;
        drop(state);
        self.kernel.earlier_lookup = None;
        if self.cluster.nodes.iter().any(|node| node.wants_crash()) {
            self.cluster.wait(Duration::ZERO);
        }
        // In a cluster, a writer's rename first saves the file, and that wins over a rival.
        if let Call::Rename { from, to, is_by_writer: true, .. } = call
            && self.model.is_shared
            && from != to
            && actual.is_ok()
            && before.file_at(from).is_some_and(|it| before.files[it].rival.is_some())
            && self.cluster.store.get(from).is_none()
        {
            self.model.replace(from, None, None);
        }
        if has_failed {
            // The copies for readers may be missing.
            self.model
                .descriptors
                .into_iter()
                .flatten()
                .for_each(|it| self.model.files[it.file].may_be_stale = true);
        }
        match actual {
            Err(error) if has_failed && error.kind() == ErrorKind::Unavailable => {
                self.cluster.note(format!("    failed: {error}"));
                self.recover(call, before, &expected)
            }
            actual => self.compare(call, &expected, actual),
        }
    }

    /// Looks up the names that other writers have taken from open files. Without the store, each
    /// may still lead to the open file.
    fn look_up_in_outage(&mut self) -> Checked {
        for fd in 0..DESCRIPTORS {
            let Some(name) = self.model.former_name_of(fd) else { continue };
            self.cluster.store.lock().plan = Some(Fault::Outage(0));
            let found = self.find(name);
            let mut state = self.cluster.store.lock();
            state.plan = None;
            let has_failed = std::mem::take(&mut state.has_failed);
            drop(state);
            let is_open =
                |inode| self.kernel.descriptors.iter().flatten().any(|(open, _)| *open == inode);
            match found {
                Ok(stat) if has_failed && is_open(stat.inode) => {}
                Err(error) if has_failed && error.kind() == ErrorKind::Unavailable => {}
                found => {
                    let expected = self.model.apply(Call::Stat(name));
                    self.compare(Call::Stat(name), &expected, found.map(|it| shown(&it)))?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether the manual defines the outcome of `call` under `fault` exactly.
    fn is_defined(&self, call: Call, fault: Fault) -> bool {
        let model = &self.model;
        match (call, fault) {
            (_, Fault::CrashBefore(_) | Fault::CrashAfter(_) | Fault::LostReply(_)) => true,
            (Call::Open(_, name, flags), Fault::Race(_)) => {
                model.file_at(name).is_some_and(|file| {
                    model.descriptors.iter().flatten().all(|it| it.file != file)
                }) && !flags.contains(rustix::fs::OFlags::EXCL)
            }
            (_, Fault::Race(_)) => false,
            _ => model.files.iter().all(|it| it.follows.is_none()),
        }
    }

    fn call(&mut self, call: Call) -> Checked {
        let expected = self.model.apply(call);
        let actual = self.perform(call);
        self.compare(call, &expected, actual)
    }

    fn compare(
        &self,
        call: Call,
        expected: &Result<Output, ErrorKind>,
        actual: larder_core::Result<Output>,
    ) -> Checked {
        let read = match call {
            Call::Read(fd) => Some(&self.model.files[self.model.file_of(fd)]),
            _ => None,
        };
        let may_be_stale = read.is_some_and(|it| it.may_be_stale);
        let is_of_any_file = |data: &Vec<u8>| self.model.files.iter().any(|it| it.data == *data);
        match (expected, &actual) {
            (Ok(expected), Ok(actual)) if is_same(expected, actual) => Ok(()),
            (_, Ok(Output::Data(data)))
                if read.is_some_and(|it| it.may_return) && is_of_any_file(data) =>
            {
                Ok(())
            }
            (Err(kind), Err(error)) if *kind == error.kind() => Ok(()),
            (_, Err(error)) if may_be_stale && error.kind() == ErrorKind::Stale => Ok(()),
            _ => Err(format!("{call:?} gives {}, not {}", brief(&actual), brief(expected))),
        }
    }

    /// Goes on after `call` has failed. The model is as if it had succeeded, and was `before`.
    fn recover(
        &mut self,
        call: Call,
        before: Model,
        expected: &Result<Output, ErrorKind>,
    ) -> Checked {
        let done_already = match call {
            Call::Write(fd, ..) | Call::Resize(fd, _) => {
                self.model = before;
                return self.give_up(self.model.file_of(fd));
            }
            Call::Truncate(name, length)
                if let Some(file) = before.file_at(name).filter(|it| before.has_writer(*it)) =>
            {
                let is_resized = |stat: Stat| stat.length == length as u64;
                if self.model.is_shared && self.find(name).is_ok_and(is_resized) {
                    return self.fail_save(&before, file);
                }
                self.model = before;
                return self.give_up(file);
            }
            Call::Close(fd) | Call::Sync(fd) => return self.fail_save(&before, before.file_of(fd)),
            Call::Rename { from, to, is_by_writer, .. } if expected.is_ok() && from != to => {
                self.settle_rename(&before, from, to)?;
                // The close, or else the call below, replaces what another writer has left there.
                if before.file_at(from).is_some_and(|it| before.files[it].rival.is_some()) {
                    self.model.replace(from, None, None);
                }
                let moved = self.model.file_at(to).map(|file| &mut self.model.files[file]);
                let has_arrived = moved.is_some_and(|file| {
                    file.mode = None;
                    self.cluster.store.get(to).is_some_and(|(data, _)| data == file.data)
                });
                let rest = if has_arrived {
                    Call::Unlink(from)
                } else {
                    Call::Rename { from, to, replaces: true, is_by_writer }
                };
                return self.repeat(rest, expected, Some(ErrorKind::NotFound));
            }
            Call::Unlink(name) => {
                // If the store has removed it nevertheless, that looks like another writer's work.
                if let Some(file) = before.file_at(name).map(|it| &mut self.model.files[it]) {
                    file.is_superseded = true;
                    let is_gone = self.cluster.store.get(name).is_none();
                    file.former_name = (is_gone && !file.is_unsaved).then_some(name);
                }
                self.repeat(call, expected, Some(ErrorKind::NotFound))?;
                // In a cluster, the close of an edit then fails.
                let is_edit = |it: &usize| before.is_shared && before.files[*it].is_unsaved;
                return before.file_at(name).filter(is_edit).map_or(Ok(()), |it| self.give_up(it));
            }
            Call::RemoveDirectory(_) => Some(ErrorKind::NotFound),
            Call::MakeDirectory(_) | Call::Symlink(_) | Call::Link(..) => {
                Some(ErrorKind::AlreadyExists)
            }
            _ => None,
        };
        self.repeat(call, expected, done_already)
    }

    /// Records that the next upload of `file` is late, and so loses to another writer.
    fn fail_save(&mut self, before: &Model, file: usize) -> Checked {
        let has_rival = before.files[file].rival.is_some();
        self.model.files[file].is_unsaved = true;
        self.model.files[file].is_conditional = !has_rival;
        if has_rival { self.give_up(file) } else { Ok(()) }
    }

    fn settle_rename(&mut self, before: &Model, from: Name, to: Name) -> Checked {
        // Both names may exist, so it is open which of them a descriptor has. The next
        // start cleans up after the rename of a directory.
        let is_affected =
            |name: &str| [from, to].iter().any(|it| name == *it || is_below(name, it));
        // The close of the file that was to be replaced may find the copy, and fail.
        if let Some(replaced) = before.file_at(to) {
            self.give_up(replaced)?;
        }
        for (_, node) in before.names.iter().filter(|(name, _)| is_affected(name)) {
            self.close_all(|file| *node == Node::File(file))?;
        }
        self.cluster.nodes[0].crash();
        self.cluster.wait(RETRY_TIME);
        Ok(())
    }

    fn repeat(
        &mut self,
        call: Call,
        expected: &Result<Output, ErrorKind>,
        done_already: Option<ErrorKind>,
    ) -> Checked {
        match self.perform(call) {
            Err(error) if expected.is_ok() && Some(error.kind()) == done_already => Ok(()),
            actual => self.compare(call, expected, actual),
        }
    }

    /// Closes a file that has refused a write. Its name must then show what the store had, unless
    /// a failed close has left a whole file to upload.
    fn give_up(&mut self, file: usize) -> Checked {
        let name = self
            .model
            .names
            .iter()
            .find(|(_, node)| **node == Node::File(file))
            .map(|(name, _)| name.clone());
        let stored = name.as_ref().and_then(|name| self.cluster.store.get(name));
        for fd in 0..DESCRIPTORS {
            if self.model.descriptors[fd].take_if(|it| it.file == file).is_some() {
                _ = self.perform(Call::Close(fd));
            }
        }
        let Some(name) = name else { return Ok(()) };
        self.cluster.wait(RETRY_TIME);
        let whole = &self.model.files[file];
        if whole.is_conditional
            && self.cluster.store.get(&name).is_some_and(|(data, _)| data == whole.data)
        {
            self.model.replace(&name, Some(whole.data.clone()), None);
        } else if stored.as_ref().is_some_and(|(_, status)| status.is_link()) {
            self.model.names.insert(name, Node::Symlink);
        } else {
            self.model.replace(&name, stored.map(|(data, _)| data), None);
        }
        Ok(())
    }

    fn close_all(&mut self, is_it: impl Fn(usize) -> bool) -> Checked {
        let descriptors = self.model.descriptors;
        let mut open =
            (0..DESCRIPTORS).filter(|fd| descriptors[*fd].is_some_and(|it| is_it(it.file)));
        open.try_for_each(|fd| self.call(Call::Close(fd)))
    }

    /// Replaces or removes a file behind the mount's back. The races cover the files that are
    /// skipped here: new ones, those whose save has failed, and open links.
    fn change_outside(
        &mut self,
        name: Name,
        content: Option<Content>,
        is_at_store: bool,
    ) -> Checked {
        let file = self.model.file_at(name);
        let is_contested = file.is_some_and(|at| {
            self.model.files[at].is_conditional
                || self.model.files[at].follows.is_some()
                || self.model.files.iter().any(|it| it.follows == Some(at))
        });
        let may_vanish = name
            .rsplit_once('/')
            .is_some_and(|(parent, _)| self.cluster.store.get(&format!("{parent}/")).is_none());
        let is_file = self.model.check_parent(name).is_ok()
            && self.model.names.get(name) != Some(&Node::Directory);
        if is_contested || !is_file || (content.is_none() && may_vanish) {
            self.cluster.note("    skipped".into());
            return Ok(());
        }
        let data = content.map(Content::bytes);
        let stays_removed =
            self.model.is_shared && data.is_none() && self.cluster.store.get(name).is_some();
        let had_bytes = self.cluster.store.get(name).is_some_and(|(data, _)| !data.is_empty());
        if is_at_store {
            self.cluster.store.set(name, data.clone());
            let freshness = match self.cluster.store.settings.freshness {
                Freshness::MaxAge(age) => age,
                _ => Duration::ZERO,
            };
            self.cluster.wait(freshness + Duration::from_millis(1));
        } else {
            let other = self.cluster.nodes.last().expect("there is a node");
            self.cluster.run(other.change_on_client(name, content)).expect("the store works");
        }
        // The last close wins, if it does not build on what the other writer has replaced.
        if let Some(file) = file.filter(|it| self.model.files[*it].is_rewrite && !stays_removed) {
            self.model.files[file].rival = Some(data);
            return Ok(());
        }
        self.model.replace(name, data.clone(), Some(MODE));
        let Some(file) = file else { return Ok(()) };
        let has_digests = self.cluster.store.settings.has_digests;
        let lost = &mut self.model.files[file];
        (lost.former_name, lost.may_return) = (Some(name), has_digests && lost.data.is_empty());
        // In a cluster, appends to an empty file continue the one that replaces it.
        let is_log = self.model.is_shared && lost.is_unsaved && !lost.is_edited && !had_bytes;
        if let Some(data) = data.filter(|_| is_log) {
            lost.data.splice(..0, data);
            lost.began_empty = true;
        }
        if lost.is_unsaved { self.close_superseded(file, name) } else { Ok(()) }
    }

    /// Writes to a file that has lost its name to another writer, and closes it.
    fn write_superseded(&mut self, call: Call, file: usize, name: Name) -> Checked {
        // In a cluster, an append to an empty file continues the one that has its name now.
        if matches!(call, Call::Write(_, None, _))
            && self.cluster.nodes[0].is_shared()
            && self.model.files[file].data.is_empty()
            && let Some(new) = self.model.file_at(name)
        {
            self.model.files[file].data = self.model.files[new].data.clone();
            self.model.files[file].began_empty = true;
            self.model.files[new].may_return = true;
        }

        match self.perform(call) {
            // Its data was neither cached nor copied.
            Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                self.give_up(file)
            }
            actual => {
                let expected = self.model.apply(call);
                self.compare(call, &expected, actual)?;
                self.close_superseded(file, name)
            }
        }
    }

    /// Closes a changed file whose name another writer has changed. An edit must not replace
    /// another file. It creates a removed one again, except in a cluster.
    fn close_superseded(&mut self, file: usize, name: Name) -> Checked {
        let is_writer = |fd: &usize| {
            self.model.descriptors[*fd].is_some_and(|it| it.file == file && it.is_writable)
        };
        let fd = (0..DESCRIPTORS).find(is_writer).expect("an unsaved file has a writer");
        let is_free = !self.model.names.contains_key(name);
        let closed = self.perform(Call::Close(fd));
        self.model.descriptors[fd] = None;
        let File { data, began_empty, .. } = self.model.files[file].clone();
        let creates = is_free && !self.cluster.nodes[0].is_shared();
        match closed {
            Ok(_) if creates || (began_empty && !is_free) => {
                self.model.replace(name, Some(data), None)
            }
            Err(error) if !creates && error.kind() == ErrorKind::Stale => {}
            closed => return Err(format!("the close of the former {name} gives {closed:?}")),
        }
        self.give_up(file)
    }

    fn perform(&mut self, call: Call) -> larder_core::Result<Output> {
        self.cluster.run(self.kernel.call(call))
    }

    fn find(&mut self, name: &str) -> larder_core::Result<Stat> {
        self.cluster.run(self.kernel.find(name))
    }
}

fn is_same(expected: &Output, actual: &Output) -> bool {
    match (expected, actual) {
        (Output::Stat(kind, length, None), Output::Stat(other, same, _)) => {
            (kind, length) == (other, same)
        }
        _ => expected == actual,
    }
}

/// Formats a value that may hold a file's data.
pub(crate) fn brief(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    if text.len() < 200 {
        text
    } else {
        format!("{text:.150}… ({} commas)", text.matches(',').count())
    }
}
