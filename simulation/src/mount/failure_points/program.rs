// SPDX-License-Identifier: Apache-2.0
//! The steps of a program, and the reference model: the tree that each change must leave.

use std::{collections::BTreeMap, time::Duration};

use larder_core::Random;
use rustix::fs::OFlags;

use crate::{
    model::MODE,
    step::{Call, Content, Name, Settings, pick},
    write_back::MARKERS,
};

/// The objects by their keys. That of a directory ends with a slash.
pub(super) type Tree = BTreeMap<String, Object>;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) data: Vec<u8>,
    pub(super) mode: u16,
}

#[derive(Debug)]
pub(super) struct Program {
    pub(super) settings: Settings,
    /// Orders the store's requests.
    pub(super) seed: u64,
    /// What the store has at first.
    pub(super) stored: Tree,
    /// These steps meet no fault. With write-back, they leave a file in the queue.
    pub(super) prologue: Vec<Step>,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug)]
pub(super) enum Step {
    /// A call that finishes no change.
    Call(Call),
    /// The next calls may put this tree into the store.
    Allow(Tree),
    /// The same, and the call's success acknowledges the tree.
    Finish(Call, Tree),
    /// The store must have the acknowledged state of this file.
    CheckStored(Name),
    SyncRoot,
    Wait(Duration),
    /// A crash, so that the points of a recovery are tried too.
    Restart {
        keeps_mount: bool,
    },
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Create,
    Overwrite,
    Append,
    Edit,
    WriteAndSync,
    Chmod,
    Remove,
    Rename,
    /// Writes a temporary file, and renames it before or after its close.
    Publish,
    Marker,
    MakeDirectory,
    RemoveDirectory,
    RenameDirectory,
    /// Renames a directory while a new file in it is open.
    RenameAboveWriter,
    Restart,
    SyncRoot,
    Wait,
}

/// A program begins with the action that its seed selects, so that few seeds cover all of them.
const ACTIONS: [Action; 17] = [
    Action::RenameAboveWriter,
    Action::Overwrite,
    Action::RenameDirectory,
    Action::Rename,
    Action::Marker,
    Action::Append,
    Action::Remove,
    Action::Chmod,
    Action::Publish,
    Action::WriteAndSync,
    Action::MakeDirectory,
    Action::Restart,
    Action::Edit,
    Action::Create,
    Action::RemoveDirectory,
    Action::SyncRoot,
    Action::Wait,
];
const ACTIONS_PER_PROGRAM: usize = 3;
const CREATE: OFlags = OFlags::CREATE.union(OFlags::RDWR);
const CREATIONS: [OFlags; 3] = [OFlags::empty(), OFlags::TRUNC, OFlags::EXCL];
/// Longer than a queued change waits for its upload.
const UPLOAD_TIME: Duration = Duration::from_millis(1_500);

/// Draws actions that are valid in the tree that the earlier ones have left.
struct Author {
    random: Random,
    has_write_back: bool,
    tree: Tree,
    steps: Vec<Step>,
    /// The file that was written last. Most changes are to it, because it may still be queued.
    last: Name,
}

impl Program {
    pub(super) fn draw(seed: u64, has_write_back: bool) -> Self {
        let random = Random::seeded(seed);
        // An idle peer adds little but time.
        let nodes = pick(&random, &[1, 1, 1, 2]);
        let settings = Settings { nodes, has_write_back, ..Settings::draw(&random) };
        let files = [("a", 30), ("b", 10), ("d/a", 70_000), ("d/b", 20)];
        let files = files.map(|(name, length)| (name, Object::new(random.bytes(length))));
        let directories = ["d/", "empty/"].map(|name| (name, Object::new(Vec::new())));
        let stored: Tree =
            files.into_iter().chain(directories).map(|(name, it)| (name.into(), it)).collect();
        let mut author =
            Author { random, has_write_back, tree: stored.clone(), steps: Vec::new(), last: "a" };
        author.add(pick(&author.random, &[Action::Create, Action::Create, Action::Overwrite]));
        let prologue = std::mem::take(&mut author.steps);
        author.add(ACTIONS[seed as usize % ACTIONS.len()]);
        (1..ACTIONS_PER_PROGRAM).for_each(|_| author.add(pick(&author.random, &ACTIONS)));
        // Every kind of fault needs a point.
        if !author.steps.iter().any(|it| matches!(it, Step::Call(Call::Write(..)))) {
            author.add(Action::Create);
        }
        author.add(Action::Wait);
        Self { settings, seed, stored, prologue, steps: author.steps }
    }
}

impl Author {
    fn add(&mut self, action: Action) {
        let is_heads = self.random.below(2) == 0;
        match action {
            Action::Create => self.write(self.unused(), pick(&self.random, &CREATIONS)),
            Action::Overwrite => self.write(self.file(), OFlags::TRUNC),
            Action::Append => self.append(self.file()),
            Action::Edit => self.write(self.file(), OFlags::empty()),
            Action::WriteAndSync => {
                let name = if is_heads { self.file() } else { self.unused() };
                self.open_and_write(name, OFlags::TRUNC);
                self.finish(Call::Sync(0));
                self.steps.push(Step::CheckStored(name));
                self.write_at(name, 0);
                self.finish(Call::Close(0));
            }
            Action::Chmod => {
                let name = self.file();
                let mode = pick(&self.random, &[0o600, 0o755]);
                self.object(name).mode = mode;
                self.finish(Call::Chmod(name, mode));
            }
            Action::Remove => {
                let name = self.file();
                self.tree.remove(name);
                self.finish(Call::Unlink(name));
            }
            Action::Rename => self.rename(self.file(), self.any_name()),
            Action::Publish => self.publish(is_heads),
            Action::Marker => self.write_marker(),
            Action::MakeDirectory | Action::RemoveDirectory => self.change_directory(action),
            Action::RenameDirectory => self.rename_directory(),
            Action::RenameAboveWriter => self.rename_above_writer(),
            Action::Restart => self.steps.push(Step::Restart { keeps_mount: is_heads }),
            Action::SyncRoot => self.steps.push(Step::SyncRoot),
            Action::Wait => self.steps.push(Step::Wait(UPLOAD_TIME)),
        }
    }

    fn write(&mut self, name: Name, flags: OFlags) {
        self.open_and_write(name, flags);
        self.finish(Call::Close(0));
    }

    /// Writes two pieces, so that the file could be torn.
    fn open_and_write(&mut self, name: Name, flags: OFlags) {
        self.open(name, flags);
        let end = self.write_at(name, 0);
        self.write_at(name, end);
    }

    fn open(&mut self, name: Name, flags: OFlags) {
        self.last = name;
        let object = self.object(name);
        if flags.contains(OFlags::TRUNC) {
            object.data.clear();
        }
        self.steps.push(Step::Call(Call::Open(0, name, CREATE | flags)));
    }

    /// Returns the offset after the write.
    fn write_at(&mut self, name: Name, offset: usize) -> usize {
        let content = self.content();
        let end = offset + content.length;
        let data = &mut self.object(name).data;
        data.resize(data.len().max(end), 0);
        data[offset..end].copy_from_slice(&content.bytes());
        self.steps.push(Step::Call(Call::Write(0, Some(offset), content)));
        end
    }

    /// The upload of a queued file may include an append before its close.
    fn append(&mut self, name: Name) {
        self.open(name, OFlags::empty());
        let content = self.content();
        self.object(name).data.extend(content.bytes());
        self.steps.push(Step::Allow(self.tree.clone()));
        self.steps.push(Step::Call(Call::Write(0, None, content)));
        self.finish(Call::Close(0));
    }

    fn write_marker(&mut self) {
        let name = if self.tree.contains_key("d/") { MARKERS[0] } else { MARKERS[1] };
        match self.random.below(2) {
            0 => self.write(name, OFlags::TRUNC),
            _ => {
                self.open(name, OFlags::TRUNC);
                self.finish(Call::Close(0));
            }
        }
    }

    fn publish(&mut self, closes_first: bool) {
        let target = self.any_name();
        self.open_and_write("temporary", OFlags::EXCL);
        if closes_first {
            self.finish(Call::Close(0));
            self.rename("temporary", target);
        } else {
            self.steps.push(Step::Allow(self.tree.clone()));
            let rename = self.begin_rename("temporary", target);
            // With write-back, only its close makes an open file survive a crash.
            if self.has_write_back {
                self.steps.extend([Step::Allow(self.tree.clone()), Step::Call(rename)]);
            } else {
                self.finish(rename);
            }
            self.finish(Call::Close(0));
        }
    }

    fn rename(&mut self, from: Name, to: Name) {
        let rename = self.begin_rename(from, to);
        self.finish(rename);
    }

    /// A rename that is cut off may leave both names.
    fn begin_rename(&mut self, from: Name, to: Name) -> Call {
        self.last = to;
        self.tree.insert(to.into(), self.tree[from].clone());
        self.steps.push(Step::Allow(self.tree.clone()));
        self.tree.retain(|name, _| name != from || from == to);
        Call::Rename { from, to, replaces: true, is_by_writer: true }
    }

    fn change_directory(&mut self, action: Action) {
        if matches!(action, Action::RemoveDirectory) && self.tree.remove("empty/").is_some() {
            return self.finish(Call::RemoveDirectory("empty"));
        }
        let name = self.unused();
        self.object(&format!("{name}/"));
        self.finish(Call::MakeDirectory(name));
    }

    /// A rename that is cut off is taken back or completed. If the mount survives, one that was
    /// taken back begins again.
    fn rename_directory(&mut self) {
        let (from, to) = if self.tree.contains_key("d/") { ("d", "e") } else { ("e", "d") };
        let before = self.tree.clone();
        let moved = |name: &str| match name.split_once('/') {
            Some((directory, rest)) if directory == from => format!("{to}/{rest}"),
            _ => name.to_owned(),
        };
        self.tree = before.iter().map(|(name, it)| (moved(name), it.clone())).collect();
        self.last = moved(self.last).leak();
        self.steps.extend([Step::Allow(self.tree.clone()), Step::Allow(before)]);
        self.finish(Call::Rename { from, to, replaces: true, is_by_writer: true });
    }

    fn rename_above_writer(&mut self) {
        let name = self.unused_in(self.directory());
        self.open_and_write(name, OFlags::TRUNC);
        let unfinished = self.tree.remove(name);
        self.rename_directory();
        self.tree.extend(unfinished.map(|it| (self.last.to_owned(), it)));
        self.finish(Call::Close(0));
    }

    fn finish(&mut self, call: Call) {
        self.steps.push(Step::Finish(call, self.tree.clone()));
    }

    fn object(&mut self, name: &str) -> &mut Object {
        self.tree.entry(name.into()).or_insert_with(|| Object::new(Vec::new()))
    }

    fn file(&self) -> Name {
        if self.tree.contains_key(self.last) && self.random.below(3) > 0 {
            return self.last;
        }
        let files = Vec::from_iter(self.tree.keys().filter(|it| !it.ends_with('/')));
        pick(&self.random, &files).clone().leak()
    }

    fn directory(&self) -> Name {
        if self.tree.contains_key("d/") { "d/" } else { "e/" }
    }

    fn unused(&self) -> Name {
        self.unused_in(pick(&self.random, &["", self.directory()]))
    }

    fn unused_in(&self, directory: Name) -> Name {
        format!("{directory}n{:x}", self.random.next() as u32).leak()
    }

    fn any_name(&self) -> Name {
        pick(&self.random, &[self.unused(), self.file(), "a", MARKERS[1]])
    }

    fn content(&self) -> Content {
        Content::new(pick(&self.random, &[8, 8, 20, 20, 100, 70_000]), self.random.next())
    }
}

impl Object {
    pub(super) fn new(data: Vec<u8>) -> Self {
        Self { data, mode: MODE }
    }
}

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let checksum = larder_core::crc32c(&self.data);
        write!(f, "{} bytes, {checksum:08x}, {:o}", self.data.len(), self.mode)
    }
}
