// SPDX-License-Identifier: Apache-2.0
//! The events of a scenario, and how they are drawn.

use std::time::Duration;

use larder_core::Random;

use crate::{
    cluster::{NODES_MAX, NodeIndex},
    kernel_caches::KernelFeatures,
    peers::Disruption,
    step::{Content, Name, Settings, pick},
};

pub(super) const FILES: [Name; 3] = ["a", "b", "c"];
/// The few contents that files begin with.
const HEADERS: [Content; 3] = [Content::new(0, 0), Content::new(20, 1), Content::new(20, 1)];
/// Long enough for the kernel to read a file directly.
const LARGE: usize = 270_000;
const PHRASES: usize = 12;

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(super) settings: Settings,
    pub(crate) events: Vec<Event>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    /// A program runs on a node.
    Run(NodeIndex, Program),
    Disrupt(Disruption),
    Heal,
    /// From here on, programs hold the lock file, as they do after a disruption.
    UseLock,
    Wait(Duration),
    /// The node's kernel drops all unused inodes and all pages.
    Evict(NodeIndex),
    /// The node's server crashes, and the next one adopts the mount.
    Adopt(NodeIndex),
    Contest(Contest),
    Watch(Watch),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Program {
    /// Creates or overwrites a file.
    Write(Name, Content),
    /// Creates a file through another front end, if the name is unused.
    Put(Name, Content),
    Append(Name, Content),
    /// Changes the first bytes of a file.
    Edit(Name, Content),
    Chmod(Name, u16),
    Remove(Name),
    Rename(Name, Name),
    Cat(Name),
    List,
    /// Opens a file and keeps it open, in place of the one that the node held before.
    Hold(Name, Access),
    ReadHeld,
    /// Appends to the file that is held, and closes it.
    AppendHeld(Content),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Append,
}

/// A rename that is disrupted after its copy, while a rival uses its old name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Contest {
    pub(super) renamer: NodeIndex,
    pub(super) rival: NodeIndex,
    pub(super) interference: Interference,
    /// The number of gates that the rename's changes reach before the disruption.
    pub(super) gates: u64,
    pub(super) disruption: Disruption,
    pub(super) duration: Duration,
}

/// A program that writes a file twice and keeps it open, while another node reads it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Watch {
    pub(super) writer: NodeIndex,
    pub(super) watcher: NodeIndex,
    pub(super) name: Name,
    /// Whether the writer opens it with `O_APPEND`, or else with `O_TRUNC`.
    pub(super) appends: bool,
    pub(super) content: Content,
    /// The node whose server crashes between the two writes.
    pub(super) crash: Option<NodeIndex>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interference {
    RenameBack,
    /// The old name is removed, and created again with the same content.
    Recreate,
}

struct Phrases<'a> {
    random: &'a Random,
    files: &'a [Name],
    has_large_files: bool,
    has_disruptions: bool,
}

impl Scenario {
    pub(crate) fn draw(seed: u64) -> Self {
        let random = &Random::seeded(seed);
        let generation = random.below(3);
        let kernel = KernelFeatures {
            caches_names: generation > 0,
            can_prune: generation > 1,
            has_passthrough: random.below(3) == 0,
        };
        let has_digests = random.below(4) > 0;
        let settings = Settings { nodes: NODES_MAX, kernel, has_digests, ..Settings::draw(random) };
        let phrases = Phrases {
            random,
            files: &FILES[..pick(random, &[1, 2, 3])],
            has_large_files: kernel.has_passthrough,
            has_disruptions: random.below(2) == 0,
        };
        let mut events = phrases.make_again();
        events.extend((0..PHRASES).flat_map(|_| phrases.phrase()));
        if random.below(4) == 0 {
            events.push(Event::Contest(phrases.contest()));
        }
        Self { settings, events }
    }
}

impl Phrases<'_> {
    /// Returns a few events that belong together.
    fn phrase(&self) -> Vec<Event> {
        let node = self.node();
        let name = self.file();
        let on_node = |program| Event::Run(node, program);
        match self.random.below(if self.has_disruptions { 125 } else { 100 }) {
            0..18 => self.make_again(),
            18..38 => {
                let access = pick(self.random, &[Access::Read, Access::Read, Access::Append]);
                // A name gets a lease only after a quiet second.
                let pause = self.wait(&[0, 1_200]);
                vec![pause, on_node(Program::Cat(name)), on_node(Program::Hold(name, access))]
            }
            38..41 => vec![Event::Evict(node)],
            41..43 => vec![Event::Adopt(node)],
            43..45 => vec![Event::UseLock],
            45..48 => vec![Event::Watch(self.watch())],
            48..100 => vec![on_node(self.program())],
            100..115 => vec![
                on_node(Program::Cat(name)),
                Event::Disrupt(self.disruption(node)),
                Event::Run(self.other_than(node), self.program()),
            ],
            115..121 => vec![Event::Heal],
            // The longest outlasts an idle lock session.
            _ => vec![self.wait(&[1_200, 1_200, 12_000, 12_000, 65_000])],
        }
    }

    /// Removes a file, and makes one that begins like many before it.
    fn make_again(&self) -> Vec<Event> {
        let node = self.node();
        let name = self.file();
        let header = pick(self.random, &HEADERS);
        let mut programs = match self.random.below(4) {
            0 => vec![Program::Remove(name), Program::Put(name, header)],
            1 => vec![Program::Write("c", header), Program::Rename("c", name)],
            _ => vec![Program::Remove(name), Program::Write(name, header)],
        };
        programs.extend((0..self.random.below(3)).map(|_| Program::Append(name, self.content())));
        programs.into_iter().map(|program| Event::Run(node, program)).collect()
    }

    fn program(&self) -> Program {
        let name = self.file();
        match self.random.below(100) {
            0..12 => Program::Write(name, pick(self.random, &[HEADERS[1], self.content()])),
            12..34 => Program::Append(name, self.content()),
            34..42 => Program::Edit(name, Content::new(10, self.random.below(3))),
            42..46 => Program::Chmod(name, pick(self.random, &[0o600, 0o640])),
            46..50 => Program::Remove(name),
            50..60 => Program::Rename(name, pick(self.random, &FILES)),
            60..75 => Program::Cat(name),
            75..80 => Program::List,
            80..90 => Program::ReadHeld,
            _ => Program::AppendHeld(self.content()),
        }
    }

    fn contest(&self) -> Contest {
        let renamer = self.node();
        let interference = pick(self.random, &[Interference::RenameBack, Interference::Recreate]);
        // A node that is cut off can't keep others from a name, but it can keep from losing a file.
        let disruption = match interference {
            Interference::RenameBack => self.disruption(renamer),
            Interference::Recreate => Disruption::Freeze(renamer),
        };
        Contest {
            renamer,
            rival: self.other_than(renamer),
            interference,
            gates: pick(self.random, &[2, 3]),
            disruption,
            duration: Duration::from_secs(pick(self.random, &[2, 7, 15, 40])),
        }
    }

    fn watch(&self) -> Watch {
        let writer = self.node();
        let watcher = self.other_than(writer);
        Watch {
            writer,
            watcher,
            name: self.file(),
            appends: self.random.below(2) == 0,
            content: self.content(),
            crash: pick(self.random, &[None, None, Some(writer), Some(watcher)]),
        }
    }

    fn disruption(&self, node: NodeIndex) -> Disruption {
        let cut = Disruption::Cut(node, self.other_than(node));
        pick(self.random, &[Disruption::Freeze(node), Disruption::Isolation(node), cut, cut])
    }

    fn wait(&self, choices_ms: &[u64]) -> Event {
        Event::Wait(Duration::from_millis(pick(self.random, choices_ms)))
    }

    fn content(&self) -> Content {
        let is_large = self.has_large_files && self.random.below(2) == 0;
        Content::new(if is_large { LARGE } else { 20 }, self.random.below(3))
    }

    fn file(&self) -> Name {
        pick(self.random, self.files)
    }

    fn node(&self) -> NodeIndex {
        self.random.below(NODES_MAX as u64) as usize
    }

    fn other_than(&self, node: NodeIndex) -> NodeIndex {
        (node + 1 + self.random.below(NODES_MAX as u64 - 1) as usize) % NODES_MAX
    }
}
