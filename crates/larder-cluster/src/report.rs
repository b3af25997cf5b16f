// SPDX-License-Identifier: Apache-2.0
//! Builds the node list for status output, with warnings about how each peer differs from this
//! node.

use std::{sync::atomic::Ordering, time::Duration};

use larder_core::UnixMillis;
use larder_protocol::{member::Member, wire::peer::NodeReport};

use crate::{
    members::{Membership, PeerState},
    nodes::Cluster,
    protocol::Refusal,
    wire::NodeInfo,
};

/// How long membership views may differ before that is reported.
const DISAGREES_MAX: Duration = Duration::from_secs(10);
/// If a peer still sends hellos this long after it last answered a request, the link is reported as
/// working in one direction only.
const ONE_WAY_THRESHOLD: Duration = Duration::from_secs(3);
/// How long a node may take to meet a member that is new to it.
const MEETING_MAX: Duration = Duration::from_secs(5);
/// Maximum clock skew in seconds that is not reported.
const CLOCK_MAX_S: u64 = 30;

impl Cluster {
    /// Returns the S3 URLs of the peers that are reachable and not leaving.
    pub fn s3_urls(&self) -> Vec<String> {
        let members = self.members();
        let serving = members.current().filter(|peer| !peer.is_away && !peer.member.leaves);
        serving.filter_map(|peer| peer.about.s3_url.clone()).collect()
    }
}

/// Returns a report for every node that has not left, starting with this one.
pub(crate) fn report(members: &Membership, now: Duration, time: UnixMillis) -> Vec<NodeReport> {
    let time_of = |then: Duration| UnixMillis(time.0 - now.saturating_sub(then).as_millis() as i64);
    let new = members.roster.records().filter(|it| time.since(it.version) < MEETING_MAX);
    let new: Vec<_> = new.map(|it| it.id).collect();
    let is_meeting = |id| new.contains(&id) || new.contains(&members.me.id);
    let of = |member: &Member, about: &NodeInfo| NodeReport {
        id: member.id.to_string(),
        address: member.address.clone(),
        share: members.share(member.id),
        zone: member.zone.clone(),
        capacity_bytes: about.capacity_bytes,
        hit_ratio: about.hit_ratio,
        ..NodeReport::default()
    };
    let me = NodeReport {
        state: if members.me.leaves { "leaving" } else { "here" }.to_owned(),
        differs: twin_warning(members, &members.me, now)
            .into_iter()
            .chain(members.isolation().map(str::to_owned))
            .chain(members.disconnection.clone())
            .chain(refused_seeds(members))
            .collect(),
        ..of(&members.me, &members.about)
    };
    let others = members.current().map(|peer| {
        let state = match (peer.is_away, peer.member.leaves) {
            (true, _) if peer.answered_at.is_none() && is_meeting(peer.member.id) => "joining",
            (true, _) => "away",
            (false, true) => "leaving",
            (false, false) => "ok",
        };
        NodeReport {
            state: state.to_owned(),
            away_since: peer.answered_at.filter(|_| peer.is_away).map(time_of),
            read_bytes: peer.read_bytes.load(Ordering::Relaxed),
            differs: if state == "joining" { Vec::new() } else { differences(members, peer, now) },
            ..of(&peer.member, &peer.about)
        }
    });
    let absent = members.absent().map(|record| NodeReport {
        id: record.id.to_string(),
        address: record.address.clone(),
        state: if record.last_seen.is_none() && is_meeting(record.id) { "joining" } else { "away" }
            .to_owned(),
        away_since: record.last_seen,
        differs: refusal_warning(members, &record.address).into_iter().collect(),
        ..NodeReport::default()
    });
    std::iter::once(me).chain(others).chain(absent).collect()
}

fn refusal_warning(members: &Membership, address: &str) -> Option<String> {
    Some(match members.refused.get(address)?.refusal {
        key @ Refusal::Key => format!("{key}; if another program now uses its address, forget it"),
        other @ (Refusal::Protocol(_) | Refusal::Tls(_)) => other.to_string(),
    })
}

/// Describes the nodes of another protocol or `cluster.tls` that have no line of their own, because
/// this node has never met them.
fn refused_seeds(members: &Membership) -> impl Iterator<Item = String> {
    let strangers = members.refused.iter().filter(|(address, refused)| {
        refused.refusal != Refusal::Key && !members.is_on_roster(address)
    });
    strangers.map(|(address, it)| format!("it cannot join the node at {address}: {}", it.refusal))
}

fn twin_warning(members: &Membership, member: &Member, now: Duration) -> Option<String> {
    let twins = members.confirmed_twins(now).filter(|(id, _)| *id == member.id);
    let twins: Vec<&str> = twins.map(|(_, address)| address).collect();
    let here = &member.address;
    let there = twins.join(" and ");
    (!twins.is_empty()).then(|| {
        format!("the nodes at {here} and {there} have the same ID; give each its own --state")
    })
}

fn differences(members: &Membership, peer: &PeerState, now: Duration) -> Vec<String> {
    let mut differs = Vec::from_iter(twin_warning(members, &peer.member, now));
    if peer.is_away {
        let called = peer
            .contacted_at
            .filter(|it| peer.answered_at.is_none_or(|heard| *it > heard + ONE_WAY_THRESHOLD));
        if called.is_some_and(|called| now.saturating_sub(called) <= DISAGREES_MAX) {
            differs.push(format!(
                "it can reach this node, but this node cannot reach it at {}; check that the \
                 port is open and the address is correct",
                peer.member.address
            ));
        }
        differs.extend(refusal_warning(members, &peer.member.address));
        return differs;
    }
    let mine = &members.about;
    let its = &peer.about;
    if mine.version != its.version {
        differs
            .push(format!("it runs larder {}, but this node runs {}", its.version, mine.version));
    }
    let is_comparable =
        mine.version == its.version && members.me.weight.min(peer.member.weight) > 0;
    if is_comparable
        && mine.rules_digest.zip(its.rules_digest).is_some_and(|(mine, theirs)| mine != theirs)
    {
        differs.push(
            "its configured rules differ; set them with `larder rules set` instead".to_owned(),
        );
    }
    if mine.expire_after_s != its.expire_after_s {
        let remedy = "give all nodes the same, or one may honour keys after it has expired";
        differs.push(format!("it has another cluster.expire_after; {remedy}"));
    }
    let ahead = peer.clock_ahead_ms.unsigned_abs() / 1000;
    if ahead > CLOCK_MAX_S {
        let which = if peer.clock_ahead_ms > 0 { "ahead of" } else { "behind" };
        differs.push(format!("its clock is {ahead} s {which} this node's"));
    }
    for (name, location) in &mine.mounts {
        match its.mounts.get(name) {
            None => differs.push(format!("it has no shared mount '{name}'")),
            Some(peer) if peer != location => {
                differs.push(format!("its mount '{name}' points to a different location"));
            }
            Some(_) => {}
        }
    }
    if peer.disagrees_since.is_some_and(|since| now.saturating_sub(since) > DISAGREES_MAX) {
        differs.push("it reaches a different set of nodes than this node".to_owned());
    }
    differs
}
