// SPDX-License-Identifier: Apache-2.0
//! The actions of a program that writes whole files, and what happens between them.

use std::time::Duration;

use larder_core::Random;

use crate::{
    cluster::NodeIndex,
    peers::Disruption,
    step::{Content, Fault, Name, Settings, pick},
};

pub(super) const DIRECTORY: Name = "d";
pub(super) const FILES: [Name; 5] = ["a", "b", "c", "d/a", "d/b"];
pub(crate) const MARKERS: [Name; 2] = ["d/_SUCCESS", "latest"];
/// The name under which a file is written before it is renamed.
pub(super) const TEMPORARY: Name = "d/temporary";
const ACTIONS: usize = 40;

#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(super) settings: Settings,
    /// Orders the store's requests.
    pub(super) seed: u64,
    pub(crate) steps: Vec<ProgramStep>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ProgramStep {
    pub(super) node: NodeIndex,
    pub(super) action: Action,
    /// A crash, after which the mount is adopted.
    pub(super) fault: Option<Fault>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    Write(Name, Content),
    Append(Name, Content),
    /// Writes a temporary file, and renames it after or before its close.
    Publish {
        name: Name,
        content: Content,
        closes_first: bool,
    },
    Rename(Name, Name),
    Remove(Name),
    /// Removes the directory with its files, and makes it again.
    Recreate,
    Chmod(Name, u16),
    Read(Name),
    List(Name),
    /// Another client writes directly to the store.
    AtStore(Name, Content),
    /// The other node reads a file while the first is out of reach.
    ReadDuring(Disruption, Name),
    Sync(Name),
    SyncDirectory(Name),
    /// Time passes, and the next action meets the uploads that are due.
    Pause(Duration),
    /// The uploads run, and meet a fault.
    Wait {
        time: Duration,
        fault: Option<Fault>,
        keeps_mount: bool,
    },
    Crash {
        keeps_mount: bool,
    },
}

impl Program {
    pub(crate) fn draw(seed: u64) -> Self {
        let random = &Random::seeded(seed);
        let settings = Settings::draw(random).with_write_back();
        let crash_percent = pick(random, &[0, 15]);
        let crashes = [Fault::CrashBefore, Fault::CrashAfter, Fault::LostReply];
        let crash = || pick(random, &crashes)(random.below(6));
        // A node queues nothing in a directory that the other has just used.
        let second_percent = if settings.nodes > 1 { pick(random, &[5, 30]) } else { 0 };
        let draw = |_| {
            let node = usize::from(random.below(100) < second_percent);
            let fault = (node == 0 && random.below(100) < crash_percent).then(crash);
            ProgramStep { node, action: Action::draw(random), fault }
        };
        Self { settings, seed, steps: (0..ACTIONS).map(draw).collect() }
    }
}

impl Action {
    fn draw(random: &Random) -> Self {
        let name = || pick(random, if random.below(5) == 0 { &MARKERS[..] } else { &FILES });
        let content = Content::new(pick(random, &[0, 8, 8, 8, 20, 20, 100, 70_000]), random.next());
        let time = Duration::from_millis(pick(random, &[300, 700, 1_100, 1_100, 20_000]));
        let is_heads = random.below(2) == 0;
        let faults = [
            Fault::Rejection,
            Fault::Outage,
            Fault::LostResponse,
            Fault::CrashBefore,
            Fault::CrashAfter,
        ];
        match random.below(115) {
            0..25 => Self::Write(name(), content),
            25..40 => Self::Append(name(), Content::new(content.length.max(8), content.seed)),
            40..52 => Self::Publish { name: name(), content, closes_first: is_heads },
            52..60 => Self::Rename(name(), name()),
            60..68 => Self::Remove(name()),
            68..73 => Self::Chmod(name(), pick(random, &[0o600, 0o755])),
            73..76 => Self::Sync(name()),
            76..79 => Self::SyncDirectory(pick(random, &["", DIRECTORY])),
            79..87 => Self::Pause(time),
            87..95 => {
                let fault = (random.below(4) > 0).then(|| pick(random, &faults)(random.below(3)));
                Self::Wait { time, fault, keeps_mount: is_heads }
            }
            95..100 => Self::Crash { keeps_mount: is_heads },
            100..103 => Self::Recreate,
            103..107 => Self::Read(name()),
            107..111 => Self::List(pick(random, &["", DIRECTORY])),
            111..113 => Self::AtStore(name(), Content::new(12, content.seed)),
            _ => {
                let disruption = pick(random, &[Disruption::Freeze(0), Disruption::Isolation(0)]);
                Self::ReadDuring(disruption, name())
            }
        }
    }
}
