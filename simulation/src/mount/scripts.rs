// SPDX-License-Identifier: Apache-2.0
//! Races that have lost a write, and that a seed draws too rarely.

use std::time::Duration;

use larder_core::Freshness;
use rustix::fs::OFlags;

use crate::{
    cluster::{NODES_MAX, NodeIndex},
    ledger::RECORD,
    race::{DOWNTIME, Race, Round, Writer},
    schedule::Moment,
    step::{Call, Content, Fault, Fd, Name, Settings},
};

/// Returns the races with their descriptions.
pub(crate) fn all() -> Vec<(&'static str, Race)> {
    let shared = [
        vec![Call::Open(0, "a", OFlags::RDWR | OFlags::TRUNC), Call::Open(1, "a", OFlags::RDWR)],
        vec![write(0, 10), Call::Close(0), write(1, 11)],
    ];
    let link = vec![Call::Open(0, "a", OFlags::RDWR), Call::Link("a", "b")];
    let (open, long) =
        (Call::Open(0, "a", OFlags::RDWR), Call::Write(0, None, Content(2 * RECORD, 10)));
    let shorten = on(0, vec![open, long, Call::Sync(0), Call::Resize(0, 2 * RECORD)]);
    let crash = Round { fault: Some(Fault::LostReply(0)), ..on(0, vec![Call::Stat("a")]) };
    let mut races = vec![
        (
            "a file that was shortened is closed after a crash",
            race([shorten, crash, append(1, "a"), on(0, vec![Call::Close(0)])]),
        ),
        (
            "an append goes on after a rewrite has ended",
            race([on(0, shared.concat()), append(1, "a"), on(0, vec![Call::Close(1)])]),
        ),
        (
            "the link of an open file is appended to",
            race([on(0, link), append(1, "b"), on(0, vec![write(0, 10), Call::Close(0)])]),
        ),
    ];
    for requests in 2..10 {
        let rivals = [
            (
                "a file is renamed back during a crash",
                true,
                Writer::Mount(1, rename("b", "a", true)),
            ),
            (
                "a name is taken during a crash",
                false,
                Writer::Store("b", Some(Content(RECORD, 10))),
            ),
        ];
        for (description, replaces, rival) in rivals {
            let mut round = on(0, rename("a", "b", replaces));
            round.fault = Some(Fault::CrashBefore(requests));
            round.writers.push((Moment::Crash, rival));
            races.push((description, race([round])));
        }
    }
    races
}

fn race(rounds: impl Into<Vec<Round>>) -> Race {
    let settings = Settings {
        nodes: NODES_MAX,
        freshness: Freshness::MaxAge(Duration::from_secs(60)),
        has_digests: true,
        enforces_conditions: true,
    };
    Race { settings, rounds: rounds.into(), downtime: DOWNTIME }
}

fn on(node: NodeIndex, calls: Vec<Call>) -> Round {
    Round::new(vec![(Moment::Gate(0), Writer::Mount(node, calls))])
}

fn append(node: NodeIndex, name: Name) -> Round {
    on(node, vec![Call::Open(0, name, OFlags::RDWR), write(0, 20), Call::Close(0)])
}

fn write(fd: Fd, seed: u64) -> Call {
    Call::Write(fd, None, Content(RECORD, seed))
}

fn rename(from: Name, to: Name, replaces: bool) -> Vec<Call> {
    vec![Call::Rename { from, to, replaces, is_by_writer: false }]
}
