// SPDX-License-Identifier: Apache-2.0
//! Races and sequences that a seed draws too rarely.

use std::time::Duration;

use larder_core::Freshness;
use rustix::fs::OFlags;

use crate::{
    cluster::{NodeIndex, RACING_NODES},
    kernel_caches::KernelFeatures,
    ledger::RECORD,
    race::{DOWNTIME, Race, Round, Writer},
    schedule::Moment,
    step::{Call, Content, Fault, Fd, Name, Sequence, Settings, Step},
};

pub(crate) const SETTINGS: Settings = Settings {
    nodes: RACING_NODES,
    freshness: Freshness::MaxAge(Duration::from_secs(60)),
    has_digests: true,
    enforces_conditions: true,
    kernel: KernelFeatures { caches_names: false, can_prune: false, has_passthrough: false },
    has_write_back: false,
};

/// Returns sequences in which an open file loses its name, with their descriptions.
pub(crate) fn sequences() -> Vec<(&'static str, Sequence)> {
    let call = |call| Step::Call(call, None);
    let in_outage = |call| Step::Call(call, Some(Fault::Outage(0)));
    let open = |fd, flags| call(Call::Open(fd, "a", flags));
    let other = Step::AtStore("a", Some(Content::new(RECORD, 20)));
    let empty = call(Call::Truncate("a", 0));
    let rewrite = [open(0, OFlags::RDWR | OFlags::TRUNC), call(write(0, 10)), other];
    let edit = open(0, OFlags::RDWR);
    let written = call(write(0, 10));
    let unlink = Step::Call(Call::Unlink("a"), Some(Fault::LostResponse(0)));
    let returned = [empty, Step::Evict, open(1, OFlags::RDWR), call(write(1, 10))];
    let sequences = [
        ("a lookup in an outage", vec![edit, other, in_outage(Call::Cat("a"))]),
        ("a close in an outage", [&rewrite[..], &[in_outage(Call::Close(0))]].concat()),
        ("a rename in an outage", [&rewrite[..], &[in_outage(rename("a", "b", true)[0])]].concat()),
        (
            "an empty version returns",
            [&[empty, open(0, OFlags::RDONLY), other], &returned[..]].concat(),
        ),
        ("an unlink's response is lost", vec![edit, call(Call::Stat("a")), unlink, written]),
    ];
    sequences
        .map(|(description, steps)| (description, Sequence { settings: SETTINGS, steps }))
        .into()
}

/// Returns races that have lost a write, with their descriptions.
pub(crate) fn races() -> Vec<(&'static str, Race)> {
    let shared = [
        vec![Call::Open(0, "a", OFlags::RDWR | OFlags::TRUNC), Call::Open(1, "a", OFlags::RDWR)],
        vec![write(0, 10), Call::Close(0), write(1, 11)],
    ];
    let link = vec![Call::Open(0, "a", OFlags::RDWR), Call::Link("a", "b")];
    let open = Call::Open(0, "a", OFlags::RDWR);
    let long = Call::Write(0, None, Content::new(2 * RECORD, 10));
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
    for gates in 3..7 {
        let mut edit = on(0, vec![open, write(0, 10)]);
        edit.writers.push((Moment::Gate(u64::MAX), Writer::Store("a", None)));
        let mut close = on(0, vec![Call::Close(0)]);
        close
            .writers
            .push((Moment::Gate(gates), Writer::Store("a", Some(Content::new(RECORD, 20)))));
        races.push(("an edited file is removed, and created again", race([edit, close])));
    }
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
                Writer::Store("b", Some(Content::new(RECORD, 10))),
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
    Race { settings: SETTINGS, rounds: rounds.into(), downtime: DOWNTIME }
}

fn on(node: NodeIndex, calls: Vec<Call>) -> Round {
    Round::new(vec![(Moment::Gate(0), Writer::Mount(node, calls))])
}

fn append(node: NodeIndex, name: Name) -> Round {
    on(node, vec![Call::Open(0, name, OFlags::RDWR), write(0, 20), Call::Close(0)])
}

fn write(fd: Fd, seed: u64) -> Call {
    Call::Write(fd, None, Content::new(RECORD, seed))
}

fn rename(from: Name, to: Name, replaces: bool) -> Vec<Call> {
    vec![Call::Rename { from, to, replaces, is_by_writer: false }]
}
