// SPDX-License-Identifier: Apache-2.0
//! Fuzzing harness for peer input: JSON messages and framed bodies.

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt;
use larder_client::ChecksummedChunk;
use larder_core::UnixMillis;
use larder_protocol::{
    member::{Member, WorkerId},
    wire::{
        batch::PeerCall,
        job::JobUpdate,
        peer::{PeerOperation, PeerRequest, PeerResponse, PiecePart, PieceRequest},
    },
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    batch::read_record,
    frame::{FrameDecoder, frames},
    members::{Membership, RING_GRACE_PERIOD},
    rings::Rings,
    roster::{Roster, RosterRecord},
    sendfile::SendfileQueue,
    wire::{Hello, NodeInfo},
};

/// Computed once, because building a ring for each input is too slow.
static RINGS: LazyLock<Arc<Rings>> = LazyLock::new(|| Arc::new(Rings::new(&[me()])));

/// Parses the input as one JSON message per line if it starts with a brace, otherwise as a batched
/// answer or a framed body. Returns whether all of it was accepted.
pub fn peer(input: &[u8]) -> bool {
    if !input.starts_with(b"{") {
        return answer(input) || body(input);
    }
    let mut hellos = Vec::new();
    let mut is_accepted = true;
    for line in input.trim_ascii_end().split(|byte| *byte == b'\n') {
        if let Some(hello) = parse::<Hello>(line) {
            hellos.push(hello);
        } else if let Some(PieceRequest { range, .. }) = parse(line) {
            assert!(range.start <= range.end);
        } else if let Some(PeerRequest { operation: question, .. }) = parse(line) {
            assert!(
                !matches!(question, PeerOperation::Load { range, .. } if range.start > range.end)
            );
        } else {
            is_accepted &= parse::<PeerResponse>(line).is_some()
                || parse::<JobUpdate>(line).is_some()
                || parse::<PeerCall>(line).is_some();
        }
    }
    rosters_converge(&hellos);
    membership(hellos);
    is_accepted
}

/// Returns whether the input starts with an answer to a batched call.
fn answer(mut input: &[u8]) -> bool {
    let record = read_record(&mut input).now_or_never().expect("a slice never waits");
    let Ok((_, answer)) = record else { return false };
    if let Some(data) = answer.ok().and_then(|answer| answer.data) {
        assert_eq!(data.bytes.len() as u64, data.range.length());
    }
    true
}

/// Parses a message, and asserts that it still parses after being serialized again.
fn parse<T: Serialize + DeserializeOwned>(line: &[u8]) -> Option<T> {
    let message: T = serde_json::from_slice(line).ok()?;
    let sent = serde_json::to_vec(&message).expect("a parsed message serializes");
    serde_json::from_slice::<T>(&sent).expect("a serialized message parses");
    Some(message)
}

/// Asserts that rosters converge, regardless of the order and repetition of records.
fn rosters_converge(hellos: &[Hello]) {
    let records: Vec<RosterRecord> =
        hellos.iter().flat_map(|it| it.roster.records.clone()).collect();
    let mut one = Roster::default();
    let mut other = Roster::default();
    one.merge(records.iter().cloned());
    other.merge(records.iter().rev().chain(&records).cloned());
    assert_eq!(one.digest(), other.digest());
}

fn me() -> Member {
    Member { id: WorkerId(1), weight: 1, address: "10.0.0.1:9712".into(), ..Member::default() }
}

/// Runs one gossip round per hello. Asserts that, for any input, this node stays on the ring, no
/// node appears on it twice, and the hellos it produces can be parsed.
fn membership(hellos: Vec<Hello>) {
    let about = NodeInfo { now: UnixMillis(1_700_000_000_000), ..NodeInfo::default() };
    let mut members = Membership::with_rings(me(), about, RINGS.clone());
    let mut now = Duration::ZERO;
    for hello in hellos {
        // Use the bits of the sender's weight as fuzzer-controlled flags that select which events
        // to simulate with this hello.
        let address = hello.me.address.clone();
        let choice = hello.me.weight;
        now += if choice & 1 == 0 { Duration::from_secs(1) } else { RING_GRACE_PERIOD };
        if choice & 2 == 0 {
            members.on_reply(hello, now);
        } else {
            members.on_hello(hello, now);
        }
        if choice & 4 != 0 {
            members.mark_away(&address);
        }
        members.expire_peers(now);
        members.next_heartbeat_targets();
        let reply = serde_json::to_vec(&members.hello(&address, now)).expect("a hello serializes");
        serde_json::from_slice::<Hello>(&reply).expect("a hello can be parsed");
        assert!(!members.peers.contains_key(&members.me.id));
        if let Some((_, placed)) = members.pending_ring_update() {
            assert!(placed.contains(&me()) && placed.is_sorted_by(|one, next| one.id < next.id));
        }
    }
}

/// Asserts that decoding does not depend on chunking, and that the input, once framed, is either
/// decoded unchanged or rejected.
fn body(input: &[u8]) -> bool {
    let Some(&last) = input.last() else { return false };
    let step = usize::from(last) + 1;
    let whole = receive(input, input.len());
    assert_eq!(whole, receive(input, step));
    let mut sent =
        frames(ChecksummedChunk::of(Bytes::copy_from_slice(input)), &SendfileQueue::default())
            .concat();
    assert_eq!(receive(&sent, step).as_deref(), Some(input));
    // Flip a bit, but not in the frame's length field: the checksum does not cover that field, only
    // HTTP framing does.
    let at = 4 + step % (sent.len() - 4);
    sent[at] ^= 1 << (last % 8);
    assert_eq!(receive(&sent, step), None, "a flipped bit went undetected");
    whole.is_some_and(|bytes| !bytes.is_empty())
}

/// Decodes a body that arrives in chunks of `step` bytes. Returns `None` if it is rejected.
fn receive(body: &[u8], step: usize) -> Option<Vec<u8>> {
    let mut frames = FrameDecoder::at(1 << 40);
    let mut received = Vec::new();
    for piece in body.chunks(step) {
        for part in frames.add(Bytes::copy_from_slice(piece)).ok()? {
            match part {
                PiecePart::Bytes(bytes) => received.extend(bytes),
                PiecePart::Unread(range) => assert!(range.start >= 1 << 40),
            }
        }
    }
    Some(received)
}

#[test]
fn the_corpus_passes() {
    corpus::replay("peer", peer);
}
