// SPDX-License-Identifier: Apache-2.0
//! The steps of a sequence, and how they are drawn.

use std::time::Duration;

use larder_core::{Freshness, Random};
use rustix::fs::OFlags;

use crate::{kernel_caches::KernelFeatures, model::is_below};

/// A path below the mount's root.
pub(crate) type Name = &'static str;
/// A descriptor, below [`DESCRIPTORS`].
pub(crate) type Fd = usize;

pub(crate) const DESCRIPTORS: usize = 4;
const FILES: [Name; 6] = ["a", "b", "d/a", "d/b", "e/a", "d/e/a"];
const DIRECTORIES: [Name; 4] = ["d", "e", "d/e", "e/e"];
/// Around the sizes at which a file is held in memory, and spans pages.
const LENGTHS: [usize; 8] = [1, 5, 5, 20, 20, 100, 5_000, 70_000];
const STEPS: usize = 60;

/// A system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Open(Fd, Name, OFlags),
    Close(Fd),
    /// Writes at an offset, or at the end.
    Write(Fd, Option<usize>, Content),
    Resize(Fd, usize),
    Sync(Fd),
    Read(Fd),
    /// Opens, reads and closes a file, or reads a symlink.
    Cat(Name),
    Stat(Name),
    List(Name),
    Truncate(Name, usize),
    Chmod(Name, u16),
    Unlink(Name),
    MakeDirectory(Name),
    RemoveDirectory(Name),
    Rename {
        from: Name,
        to: Name,
        replaces: bool,
        is_by_writer: bool,
    },
    Symlink(Name),
    Link(Name, Name),
}

/// Random bytes of a length, from a seed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) length: usize,
    /// The seed from which the bytes are generated.
    pub(crate) seed: u64,
}

/// What goes wrong during a call. The number counts the store requests, or the kernel's requests
/// for `LostReply`, or the writes to the staging directory, that pass first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Rejection(u64),
    Outage(u64),
    LostResponse(u64),
    CrashBefore(u64),
    CrashAfter(u64),
    /// The server crashes when it has served a request, before the kernel has the reply.
    LostReply(u64),
    FullDisk,
    /// The server crashes instead of making a write.
    CrashAtWrite(u64),
    /// One write finds the disk full.
    FailedWrite(u64),
    /// A write finds the disk full, and so do all later ones.
    DiskFillsAt(u64),
    /// Another node replaces or removes the file between the lookup and the open.
    Race(Option<Content>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Call(Call, Option<Fault>),
    /// Another node, or else another front end, replaces or removes a file.
    OtherNode(Name, Option<Content>),
    /// A file is replaced or removed directly at the store, and the freshness expires.
    AtStore(Name, Option<Content>),
    /// A program on the other node writes to a file at an offset, or appends to it.
    Edit(Name, Option<usize>, Content),
    Wait(Duration),
    /// The kernel drops all unused inodes and all pages.
    Evict,
    /// The server crashes, and the next one adopts the mount.
    Adopt,
    /// Every name and descriptor is compared with the model.
    Check,
}

#[derive(Debug, Clone)]
pub(crate) struct Sequence {
    pub(crate) settings: Settings,
    pub(crate) steps: Vec<Step>,
}

/// The cluster and the store of a sequence or a race.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) nodes: usize,
    pub(crate) freshness: Freshness,
    /// Whether versions are digests of the content, as in S3.
    pub(crate) has_digests: bool,
    /// Whether the store enforces the conditions of copies and removals.
    pub(crate) enforces_conditions: bool,
    pub(crate) kernel: KernelFeatures,
    pub(crate) has_write_back: bool,
}

impl Settings {
    pub(crate) fn draw(random: &Random) -> Self {
        let max_age = |seconds| Freshness::MaxAge(Duration::from_secs(seconds));
        Self {
            freshness: pick(random, &[max_age(60), max_age(60), max_age(3), Freshness::Always]),
            has_digests: random.below(2) == 0,
            enforces_conditions: random.below(2) == 0,
            nodes: pick(random, &[1, 2]),
            kernel: KernelFeatures::default(),
            has_write_back: false,
        }
    }

    pub(crate) fn with_write_back(self) -> Self {
        Self { has_write_back: true, ..self }
    }
}

impl Fault {
    pub(crate) fn is_at_write(self) -> bool {
        matches!(self, Self::CrashAtWrite(_) | Self::FailedWrite(_) | Self::DiskFillsAt(_))
    }
}

impl Call {
    pub(crate) fn has_path(self) -> bool {
        !matches!(
            self,
            Self::Close(_) | Self::Write(..) | Self::Resize(..) | Self::Sync(_) | Self::Read(_)
        )
    }

    /// Returns whether the call may change the file at `name`, or a directory above it.
    pub(crate) fn may_change(self, name: &str) -> bool {
        let is_at = |path: Name| name == path || is_below(name, path);
        match self {
            Self::Open(_, path, flags) => flags != OFlags::RDONLY && is_at(path),
            Self::Truncate(path, _)
            | Self::Chmod(path, _)
            | Self::Unlink(path)
            | Self::MakeDirectory(path)
            | Self::RemoveDirectory(path)
            | Self::Symlink(path) => is_at(path),
            Self::Rename { from, to, .. } | Self::Link(from, to) => is_at(from) || is_at(to),
            Self::Close(_) | Self::Write(..) | Self::Resize(..) | Self::Sync(_) => false,
            Self::Read(_) | Self::Cat(_) | Self::Stat(_) | Self::List(_) => false,
        }
    }
}

/// Reports list many calls, so a content is shown in a short form.
impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Content").field(&self.length).field(&self.seed).finish()
    }
}

impl Content {
    pub(crate) const fn new(length: usize, seed: u64) -> Self {
        Self { length, seed }
    }

    pub(crate) fn bytes(self) -> Vec<u8> {
        Random::seeded(self.seed).bytes(self.length)
    }
}

impl Sequence {
    /// Returns a sequence on two nodes, of which the second edits files in place.
    pub(crate) fn with_edits(seed: u64) -> Self {
        let mut sequence = Self::draw(seed);
        let random = &Random::seeded(!seed);
        sequence.settings.nodes = 2;
        for _ in 0..STEPS / 3 {
            let content = Content::new(8 + pick(random, &LENGTHS), random.next());
            let edit =
                Step::Edit(pick(random, &FILES[..4]), pick(random, &[None, Some(0)]), content);
            sequence.steps.insert(random.below(sequence.steps.len() as u64) as usize, edit);
        }
        sequence
    }

    /// Returns a sequence with write-back. It has only the faults that no program may notice.
    pub(crate) fn with_write_back(seed: u64) -> Self {
        let Self { settings, steps } = Self::draw(seed);
        let is_crash = |it: &Fault| {
            matches!(it, Fault::CrashBefore(_) | Fault::CrashAfter(_) | Fault::LostReply(_))
        };
        let steps = steps.into_iter().filter_map(|step| match step {
            Step::Call(call, fault) => Some(Step::Call(call, fault.filter(is_crash))),
            Step::OtherNode(..) | Step::AtStore(..) | Step::Edit(..) => None,
            Step::Wait(_) | Step::Evict | Step::Adopt | Step::Check => Some(step),
        });
        Self { settings: settings.with_write_back(), steps: steps.collect() }
    }

    pub(crate) fn draw(seed: u64) -> Self {
        let random = Random::seeded(seed);
        // With few names, the calls meet more often.
        let files = &FILES[pick(&random, &[0, 0, 2])..][..pick(&random, &[2, 3, 4])];
        let files = if random.below(4) == 0 { &FILES } else { files };
        let steps = Steps { random: &random, files, faults: pick(&random, &[0, 10, 30]) };
        Self {
            settings: Settings::draw(&random),
            steps: (0..STEPS).map(|_| steps.step()).collect(),
        }
    }
}

struct Steps<'a> {
    random: &'a Random,
    files: &'a [Name],
    /// The percentage of calls with a fault.
    faults: u64,
}

impl Steps<'_> {
    fn step(&self) -> Step {
        let wait = Duration::from_millis(pick(self.random, &[0, 0, 300, 1_500, 12_000, 70_000]));
        match self.random.below(100) {
            0..2 => Step::OtherNode(self.file(), self.replacement()),
            2..4 => Step::AtStore(self.file(), self.replacement()),
            4..10 => Step::Wait(wait),
            10..13 => Step::Evict,
            13..16 => Step::Adopt,
            16..19 => Step::Check,
            _ => Step::Call(
                self.call(),
                (self.random.below(100) < self.faults).then(|| self.fault()),
            ),
        }
    }

    fn call(&self) -> Call {
        let random = self.random;
        let file = self.file();
        let fd = random.below(DESCRIPTORS as u64) as usize;
        let length = pick(random, &LENGTHS);
        let create = OFlags::CREATE | OFlags::RDWR;
        let write = OFlags::RDWR;
        let flags = [
            OFlags::RDONLY,
            OFlags::RDONLY,
            write,
            create,
            create | OFlags::TRUNC,
            create | OFlags::EXCL,
        ];
        let replaces = random.below(5) > 0;
        let is_by_writer = random.below(2) == 0;
        match random.below(100) {
            0..24 => Call::Open(fd, file, pick(random, &flags)),
            24..36 => Call::Close(fd),
            36..52 => {
                Call::Write(fd, pick(random, &[None, None, Some(0), Some(length)]), self.content())
            }
            52..55 => Call::Resize(fd, pick(random, &[0, length])),
            55..59 => Call::Sync(fd),
            59..65 => Call::Read(fd),
            65..67 => Call::Cat(file),
            67..68 => Call::Stat(file),
            68..70 => Call::List(pick(random, &["", "d"])),
            70..72 => Call::Truncate(file, pick(random, &[0, length])),
            72..76 => Call::Chmod(file, pick(random, &[0o600, 0o640, 0o755])),
            76..81 => Call::Unlink(file),
            81..84 => Call::MakeDirectory(self.directory()),
            84..86 => Call::RemoveDirectory(self.directory()),
            86..93 => Call::Rename { from: file, to: self.file(), replaces, is_by_writer },
            93..97 => Call::Rename {
                from: self.directory(),
                to: self.directory(),
                replaces,
                is_by_writer,
            },
            97..98 => Call::Symlink(file),
            _ => Call::Link(file, self.file()),
        }
    }

    fn fault(&self) -> Fault {
        let skip = pick(self.random, &[0, 0, 0, 1, 1, 2, 2, 3, 4, 6, 9]);
        let at_store = [
            Fault::Rejection,
            Fault::Outage,
            Fault::LostResponse,
            Fault::CrashBefore,
            Fault::CrashAfter,
        ];
        match self.random.below(9) {
            0 => Fault::FullDisk,
            1 => Fault::Race(self.replacement()),
            2 | 3 => Fault::LostReply(self.random.below(5)),
            _ => pick(self.random, &at_store)(skip),
        }
    }

    fn file(&self) -> Name {
        pick(self.random, if self.random.below(30) == 0 { &DIRECTORIES } else { self.files })
    }

    fn directory(&self) -> Name {
        pick(self.random, if self.random.below(30) == 0 { self.files } else { &DIRECTORIES })
    }

    fn content(&self) -> Content {
        Content::new(pick(self.random, &LENGTHS), self.random.below(1_000))
    }

    /// Another writer's data differs from all that came before.
    fn replacement(&self) -> Option<Content> {
        (self.random.below(3) > 0)
            .then(|| Content::new(8 + self.content().length, self.random.next()))
    }
}

pub(crate) fn pick<T: Copy>(random: &Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}
