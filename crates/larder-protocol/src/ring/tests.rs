// SPDX-License-Identifier: Apache-2.0
//! Ring tests: golden vectors, balance, minimal data movement and stable owner order.

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
};

use larder_core::{Clock, FileId, Random, SegmentIndex};
use proptest::prelude::{ProptestConfig, any, prop, proptest};
use serde_json::{Value, json};

use super::{OWNERS_MAX, Ring, SLOT_BITS, key::Slot, owners_among};
use crate::member::{Member, WorkerId};

/// Set this variable to regenerate `proto/ring.json`. Any change to that file moves data in every
/// cluster.
const UPDATE: &str = "LARDER_UPDATE_GOLDEN";

fn membership(members: impl IntoIterator<Item = (u64, u32)>) -> Vec<Member> {
    let member = |(id, weight)| Member { id: WorkerId(id), weight, ..Member::default() };
    members.into_iter().map(member).collect()
}

fn equal(count: u64) -> Vec<Member> {
    membership((1..=count).map(|id| (id, 1)))
}

/// Counts the slots of each primary owner.
fn shares(ring: &Ring) -> HashMap<WorkerId, usize> {
    let mut shares = HashMap::new();
    for owners in ring.slots() {
        *shares.entry(owners[0]).or_default() += 1;
    }
    shares
}

/// Returns the highest ratio of a member's slot count to its fair share.
fn max_load_ratio(members: &[Member]) -> f64 {
    let shares = shares(&Ring::new(members));
    let total: f64 = members.iter().map(|member| f64::from(member.weight)).sum();
    let ratio = |member: &Member| {
        let fair = f64::from(member.weight) / total * f64::from(1_u32 << SLOT_BITS);
        shares.get(&member.id).copied().unwrap_or(0) as f64 / fair
    };
    members.iter().map(ratio).fold(0.0, f64::max)
}

fn golden_memberships() -> Vec<(&'static str, Vec<Member>)> {
    let random = Random::seeded(2);
    let hundred = (0..100).map(|_| (random.next(), 1 + random.below(8_000) as u32)).collect();
    let hundred: Vec<_> = hundred;
    vec![
        ("none", membership([])),
        ("one", membership([(7, 100)])),
        ("two equal", membership([(0, 1), (u64::MAX, 1)])),
        ("three equal", equal(3)),
        ("weighted", membership([(11, 100), (12, 200), (13, 400), (14, 800)])),
        ("weights at their limits", membership([(1, 0), (2, 1), (3, 1 << 24), (4, u32::MAX)])),
        ("a hundred", membership(hundred)),
    ]
}

fn golden() -> Value {
    let names = |owners: &[WorkerId]| owners.iter().map(ToString::to_string).collect::<Vec<_>>();
    let cases = golden_memberships().into_iter().map(|(name, membership)| {
        let ring = Ring::new(&membership);
        let random = Random::seeded(3);
        let segments = (0..100_u32).map(|number| {
            let id = u128::from(random.next()) << 64 | u128::from(random.next());
            let index = if number % 2 == 0 { 0 } else { random.next() as u32 };
            let file = FileId(id);
            let segment = SegmentIndex(index);
            json!({
                "file": file.to_string(),
                "segment": index,
                "slot": Slot::of_segment(file, segment).0,
                "owners": names(ring.owners(Slot::of_segment(file, segment))),
            })
        });
        let members = membership.iter();
        let members = members.map(|m| json!({ "id": m.id.to_string(), "weight": m.weight }));
        json!({
            "name": name,
            "members": members.collect::<Vec<_>>(),
            "segments": segments.collect::<Vec<_>>(),
        })
    });
    let cases: Vec<_> = cases.collect();
    json!({ "slot_bits": SLOT_BITS, "owners_max": OWNERS_MAX, "cases": cases })
}

#[test]
fn placement_matches_golden_vectors() {
    let file = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../proto/ring.json");
    let now = golden();
    if std::env::var_os(UPDATE).is_some() {
        // One entry per line keeps diffs small.
        let text = serde_json::to_string(&now).expect("plain values") + "\n";
        let text = text.replace("{\"", "\n{\"").trim_start().to_owned();
        std::fs::write(&file, text).expect("the file is writable");
    }
    let golden_file = std::fs::read_to_string(&file).expect("the golden file exists");
    let golden_file: Value = serde_json::from_str(&golden_file).expect("JSON");
    assert!(golden_file == now, "placement no longer matches {}", file.display());
}

#[test]
fn equal_members_get_equal_shares() {
    for (count, limit) in [(1, 1.0), (2, 1.01), (3, 1.02), (10, 1.04), (100, 1.12)] {
        let fullest = max_load_ratio(&equal(count));
        assert!(
            fullest <= limit,
            "{count} members: the most loaded has {fullest:.3} times its fair share"
        );
    }
}

#[test]
fn shares_are_proportional_to_weights() {
    let members = membership([(1, 100), (2, 200), (3, 400), (4, 800), (5, 8_000)]);
    let shares = shares(&Ring::new(&members));
    for member in &members {
        let fair = 65_536.0 * f64::from(member.weight) / 9_500.0;
        let off = (shares[&member.id] as f64 - fair).abs();
        // Allow four standard deviations.
        assert!(off <= 4.0 * fair.sqrt(), "{}: {off:.0} of {fair:.0}", member.id);
    }
}

#[test]
fn empty_ring_has_no_owners_and_duplicates_are_ignored() {
    let empty = Ring::new(&[]);
    assert!(empty.owners(Slot(7)).is_empty());
    let duplicated = Ring::new(&membership([(5, 1), (5, 9), (6, 1)]));
    let once = Ring::new(&membership([(6, 1), (5, 1)]));
    assert!(duplicated.slots().eq(once.slots()), "order and repetition do not matter");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, ..ProptestConfig::default() })]

    /// The remaining owners of each slot keep their order, and a member that was not an owner
    /// before is appended.
    #[test]
    fn removing_a_member_moves_only_its_slots(
        members in prop::collection::btree_map(any::<u64>(), 1..10_000_u32, 2..12),
        going in any::<prop::sample::Index>(),
    ) {
        let gone = WorkerId(*members.keys().nth(going.index(members.len())).expect("in range"));
        let before = Ring::new(&membership(members.clone()));
        let after = Ring::new(&membership(members.into_iter().filter(|(id, _)| *id != gone.0)));
        for (had, has) in before.slots().zip(after.slots()) {
            let stayed: Vec<_> = had.iter().copied().filter(|id| *id != gone).collect();
            assert_eq!(has[..stayed.len().min(has.len())], stayed[..]);
            assert!(!has.contains(&gone));
            assert!((1..has.len()).all(|at| !has[..at].contains(&has[at])), "owners are distinct");
        }
    }

    /// Increasing a member's weight only moves slots to that member.
    #[test]
    fn increasing_a_weight_only_gains_slots(
        members in prop::collection::btree_map(any::<u64>(), 1..10_000_u32, 2..8),
        growing in any::<prop::sample::Index>(),
        by in 1..10_000_u32,
    ) {
        let grown = *members.keys().nth(growing.index(members.len())).expect("index is in range");
        let mut heavier: BTreeMap<_, _> = members.clone();
        *heavier.get_mut(&grown).expect("the member exists") += by;
        let (before, after) = (Ring::new(&membership(members)), Ring::new(&membership(heavier)));
        for (had, has) in before.slots().zip(after.slots()) {
            assert!(has[0] == had[0] || has[0] == WorkerId(grown));
        }
    }
}

/// Measures ring balance for `docs/benchmarks.md`: `cargo test --release -p larder-protocol figures
/// -- --ignored --nocapture`.
#[test]
#[ignore = "benchmark; run with --release"]
fn figures() {
    let clock = Clock::system();
    for count in [1, 3, 10, 100, 1_000, 10_000] {
        let start = clock.elapsed();
        let ring = Ring::new(&equal(count));
        let built = (clock.elapsed() - start).as_secs_f64() * 1e3;
        let random = Random::seeded(1);
        let start = clock.elapsed();
        let hits = (0..1_000_000).filter(|number| {
            let file = FileId(u128::from(random.next()) << 64 | number);
            ring.owners(Slot::of_segment(file, SegmentIndex(0)))[0] == WorkerId(1)
        });
        let hits = hits.count();
        let look_up = (clock.elapsed() - start).as_nanos() / 1_000_000;
        let moved = if count > 1 {
            let fewer = Ring::new(&equal(count - 1));
            let moved = ring.slots().zip(fewer.slots()).filter(|(a, b)| a[0] != b[0]).count();
            moved as f64 / 65_536.0 * count as f64
        } else {
            0.0
        };
        println!(
            "{count} members: built in {built:.1} ms, lookup {look_up} ns, max load ratio {:.3}, \
             one departure moves {moved:.3} of a fair share, first member has {hits} hits",
            max_load_ratio(&equal(count)),
        );
    }
}

#[test]
fn a_ring_that_is_derived_from_another_equals_a_new_one() {
    let mut ring = Ring::default();
    for members in [
        &[(1, 1), (2, 1)][..],
        &[(1, 1), (2, 1), (3, 2), (4, 1), (5, 1)],
        &[(1, 1), (2, 1), (3, 2), (4, 1), (5, 1), (6, 3)],
        &[(1, 1), (3, 2), (4, 1), (5, 1), (6, 3)],
        &[(1, 4), (3, 1), (4, 1), (6, 3), (7, 1)],
        &[(4, 1)],
        &[],
    ] {
        let members = membership(members.iter().copied());
        ring = ring.with_members(members.iter().collect());
        assert!(ring.slots().eq(Ring::new(&members).slots()), "{members:?}");
    }
}

#[test]
fn the_owners_of_one_slot_are_those_of_the_table() {
    for count in [0_u32, 1, 2, 7] {
        let members = membership((1..=count).rev().map(|id| (u64::from(id), 10 * id)));
        let ring = Ring::new(&members);
        for slot in (0..=u16::MAX).step_by(97).map(Slot) {
            assert_eq!(owners_among(members.iter(), slot), ring.owners(slot));
        }
    }
}
