// SPDX-License-Identifier: Apache-2.0
//! The rounds of a race, and how they are drawn.
//!
//! In each round a program runs on one node's mount. One of its store requests is paused while
//! concurrent writers start: on the other mount, in either node's client, or at the store.

use std::{cell::Cell, time::Duration};

use larder_core::Random;
use rustix::fs::OFlags;

use crate::{
    cluster::{NodeIndex, RACING_NODES},
    ledger::RECORD,
    schedule::{Moment, Order},
    step::{Call, Content, Fault, Fd, Name, Settings, pick},
};

/// The files that exist at the start come first.
pub(crate) const FILES: [Name; 6] = ["a", "d/a", "d/b", "b", "e/a", "e/b"];
/// Longer than the lease of a move's lock.
pub(crate) const DOWNTIME: Duration = Duration::from_secs(15);
const ROUNDS: usize = 12;
/// The descriptors that stay open from one program to the next, and the one that does not.
const LASTING: [Fd; 2] = [0, 1];
const BRIEF: Fd = 2;

#[derive(Debug, Clone)]
pub(crate) struct Race {
    pub(crate) settings: Settings,
    pub(crate) rounds: Vec<Round>,
    /// The time between a crash and the next process.
    pub(crate) downtime: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct Round {
    /// Each starts at its moment, or else when the others have finished.
    pub(crate) writers: Vec<(Moment, Writer)>,
    pub(crate) order: Order,
    pub(crate) fault: Option<Fault>,
    /// Whether a mount survives a crash of its server.
    pub(crate) keeps_mount: bool,
    /// How long the first writer lingers, so that the others can meet its background work.
    pub(crate) pause: Duration,
}

#[derive(Debug, Clone)]
pub(crate) enum Writer {
    /// A program on a node's mount.
    Mount(NodeIndex, Vec<Call>),
    /// Another front end of a node replaces or removes a file.
    Client(NodeIndex, Name, Option<Content>),
    /// A file is replaced or removed directly at the store.
    Store(Name, Option<Content>),
}

impl Race {
    pub(crate) fn draw(seed: u64) -> Self {
        let random = Random::seeded(seed);
        let rounds = Rounds {
            random: &random,
            files: pick(&random, &[&FILES[..], &FILES[..], &["a", "b"], &["d/a", "e/a"]]),
            faults: pick(&random, &[0, 20, 50]),
            writes: Cell::new(FILES.len() as u64),
            last_name: Cell::new("a"),
        };
        Self {
            settings: Settings { nodes: RACING_NODES, ..Settings::draw(&random) },
            rounds: (0..ROUNDS).map(|_| rounds.round()).collect(),
            downtime: pick(&random, &[Duration::ZERO, DOWNTIME]),
        }
    }

    /// Returns the races that lack one part of round `at`, or all of it.
    pub(crate) fn simplified(&self, at: usize) -> Vec<Self> {
        let round = &self.rounds[at];
        let mut simpler = vec![None];
        for (index, (_, writer)) in round.writers.iter().enumerate() {
            let mut smaller = round.clone();
            smaller.writers.remove(index);
            simpler.push(Some(smaller));
            let Writer::Mount(node, calls) = writer else { continue };
            for call in 0..calls.len() {
                let mut smaller = round.clone();
                let mut calls = calls.clone();
                calls.remove(call);
                let (_, shortened) = &mut smaller.writers[index];
                *shortened = Writer::Mount(*node, calls);
                simpler.push(Some(smaller));
            }
        }
        simpler.extend(round.fault.map(|_| Some(Round { fault: None, ..round.clone() })));
        let replace = |round| {
            let mut race = self.clone();
            race.rounds.splice(at..=at, round);
            race
        };
        simpler.into_iter().map(replace).collect()
    }
}

impl Round {
    /// Returns a round without a fault.
    pub(crate) fn new(writers: Vec<(Moment, Writer)>) -> Self {
        Self {
            writers,
            order: Order::Newest,
            fault: None,
            keeps_mount: true,
            pause: Duration::ZERO,
        }
    }
}

struct Rounds<'a> {
    random: &'a Random,
    files: &'a [Name],
    /// The percentage of rounds with a fault.
    faults: u64,
    writes: Cell<u64>,
    last_name: Cell<Name>,
}

impl Rounds<'_> {
    fn round(&self) -> Round {
        let random = self.random;
        let node = self.node();
        let mut writers = vec![(Moment::Gate(0), Writer::Mount(node, self.program()))];
        if random.below(2) == 0 {
            writers.push((self.moment(), Writer::Mount(1 - node, self.program())));
        }
        for _ in 0..pick(random, &[0, 1, 1, 2]) {
            let name = self.file();
            let content = (random.below(5) > 0).then(|| self.content());
            let writer = match random.below(2) {
                0 => Writer::Client(self.node(), name, content),
                _ => Writer::Store(name, content),
            };
            writers.push((self.moment(), writer));
        }
        let mut round = Round {
            writers,
            order: pick(random, &[Order::Newest, Order::Random(random.below(1_000))]),
            fault: (random.below(100) < self.faults).then(|| self.fault()),
            keeps_mount: random.below(2) == 0,
            pause: Duration::from_millis(pick(random, &[0, 0, 0, 0, 0, 300, 1_500, 1_500, 12_000])),
        };
        if let Some(Fault::CrashBefore(requests) | Fault::CrashAfter(requests)) = round.fault
            && requests % 2 == 0
        {
            round.writers[1..].iter_mut().for_each(|(moment, _)| *moment = Moment::Crash);
        }
        round
    }

    fn moment(&self) -> Moment {
        match self.random.below(2) {
            0 => Moment::Gate(self.random.below(pick(self.random, &[10, 40]))),
            _ => Moment::GateOfChange(1 + self.random.below(pick(self.random, &[2, 4, 12]))),
        }
    }

    fn fault(&self) -> Fault {
        let faults = [
            Fault::Rejection,
            Fault::Outage,
            Fault::LostResponse,
            Fault::LostResponse,
            Fault::CrashBefore,
            Fault::CrashAfter,
            Fault::CrashAfter,
            Fault::LostReply,
        ];
        pick(self.random, &faults)(self.random.below(pick(self.random, &[6, 12, 24])))
    }

    fn program(&self) -> Vec<Call> {
        (0..pick(self.random, &[1, 1, 2, 3])).flat_map(|_| self.action()).collect()
    }

    fn action(&self) -> Vec<Call> {
        let random = self.random;
        let file = self.file();
        let fd = pick(self.random, &LASTING);
        let create = OFlags::CREATE | OFlags::RDWR;
        let append = create | OFlags::APPEND;
        let replace = create | OFlags::TRUNC;
        let exclusive = create | OFlags::EXCL;
        let flags = pick(random, &[OFlags::RDWR, append, append, replace, replace, exclusive]);
        let open = |fd| Call::Open(fd, file, flags);
        let write = |fd| self.write(fd);
        let replaces = random.below(5) > 0;
        let is_by_writer = random.below(2) == 0;
        let rename = |from, to| Call::Rename { from, to, replaces, is_by_writer };
        let (directory, other) = pick(random, &[("d", "e"), ("d", "e"), ("e", "d")]);
        match random.below(100) {
            0..24 => vec![open(BRIEF), write(BRIEF), Call::Close(BRIEF)],
            24..26 => vec![open(BRIEF), Call::Close(BRIEF)],
            26..32 => vec![open(BRIEF), write(BRIEF), Call::Close(BRIEF), rename(file, self.any())],
            32..35 => vec![open(BRIEF), write(BRIEF), rename(file, self.any()), Call::Close(BRIEF)],
            35..41 => vec![open(fd), write(fd)],
            41..43 => vec![open(fd)],
            43..47 => vec![write(fd), Call::Sync(fd)],
            47..53 => vec![write(fd), Call::Close(fd)],
            53..65 => vec![rename(file, self.any())],
            65..79 => vec![rename(directory, other)],
            79..83 => vec![Call::Unlink(file)],
            83..88 => vec![Call::Chmod(file, pick(random, &[0o600, 0o640, 0o755]))],
            88..90 => vec![Call::Link(file, self.any())],
            90..93 => vec![Call::MakeDirectory(directory)],
            93..95 => vec![Call::RemoveDirectory(directory)],
            95..97 => vec![Call::List(directory)],
            _ => vec![Call::Cat(file)],
        }
    }

    fn write(&self, fd: Fd) -> Call {
        Call::Write(fd, None, self.content())
    }

    fn node(&self) -> NodeIndex {
        self.random.below(RACING_NODES as u64) as usize
    }

    /// Prefers the name that was used last, so that the writers meet.
    fn file(&self) -> Name {
        self.last_name.set(pick(self.random, &[self.last_name.get(), self.any()]));
        self.last_name.get()
    }

    fn any(&self) -> Name {
        pick(self.random, self.files)
    }

    /// Most writes have the same length, so that it does not tell them apart.
    fn content(&self) -> Content {
        let records = if self.random.below(30) == 0 { 1_100 } else { 1 };
        Content::new(records * RECORD, self.writes.replace(self.writes.get() + 1))
    }
}
