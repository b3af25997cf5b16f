// SPDX-License-Identifier: Apache-2.0
//! Content classes: groups of contents that share a cache rule. Tracks the rule and the usage of
//! each class.
//!
//! The caller assigns a class with each put, because this crate does not know paths. A class has
//! two identifiers. Its id ([`ContentClass`]) is stored in the records and is stable across
//! restarts. Its one-byte number is valid only while the store is open.
//!
//! Number 0 is for contents without a rule. That includes contents whose rule was removed, until
//! they are reclassified. Number 1 is for replicas: pages owned by another node and cached here
//! while there is space ([`crate::catalogue::replicas`]).
//!
//! This module does no I/O and runs under the catalogue lock. It counts each class's resident bytes
//! and, separately, the bytes reserved by fills in progress. A content counts as a file once it has
//! at least one segment.

use std::{collections::HashMap, time::Duration};

use larder_core::{Error, Priority, Result, UnixMillis};

use super::accounts::{AccountIndex, Accounts, PinAccount, Usage};
use crate::evict::LaneIndex;

/// Maximum number of classes with rules. Together with the two built-in classes, their numbers must
/// fit in one byte.
const CLASSES_MAX: usize = 254;
/// The number of the first class with a rule.
const FIRST: usize = 2;

/// The unique id of a content class, stable across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ContentClass(pub u64);

impl ContentClass {
    /// The class of contents without a rule.
    pub const NONE: Self = Self(0);

    /// Returns a class, told apart by `hash`, that stands for this pin account wherever it has no
    /// rule of its own. So its contents are pinned from the moment the store opens.
    #[must_use]
    pub fn member(self, hash: u64) -> Self {
        Self(hash & !0xffff_ffff | self.0 & 0xffff_ffff)
    }

    /// Returns a 16-bit tag made from the id's low bits. Only `NONE` has the tag 0.
    pub(crate) fn tag(self) -> u16 {
        if self == Self::NONE { 0 } else { (self.0 as u16).max(1) }
    }
}

/// The cache rule for the contents of one class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClassRule {
    /// The class that the rule applies to.
    pub class: ContentClass,
    /// Bytes of the class that are protected from eviction; 0 pins nothing.
    pub pin_bytes: u64,
    /// Eviction priority relative to other classes.
    pub priority: Priority,
    /// How long a content is served after its first page was cached; `None` means indefinitely.
    pub ttl: Option<Duration>,
    /// Maximum bytes cached for the class. At the limit, new pages evict other pages of the same
    /// class.
    pub quota_bytes: Option<u64>,
    /// Maximum number of contents in the class. At the limit, a new content evicts another of the
    /// same class.
    pub quota_files: Option<u64>,
    /// Set if the quotas apply to all classes with this value together.
    pub quota_account: Option<ContentClass>,
    /// Set if `pin_bytes` applies to several classes together.
    pub pin_account: Option<PinAccount>,
}

/// The current usage of a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClassUsage {
    /// The class being reported.
    pub class: ContentClass,
    /// Allocated bytes of the class's resident pages.
    pub bytes: u64,
    /// Number of resident contents.
    pub files: u64,
}

/// The compact number of a class, valid while the store is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct ClassNumber(pub(crate) u8);

impl ClassNumber {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const REPLICA: Self = Self(1);
}

/// The class of a content and the time when its first page was cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AdmissionInfo {
    pub(crate) class: ContentClass,
    pub(crate) admitted: AdmissionTime,
}

/// When a content was first cached, in Unix seconds; 0 if unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct AdmissionTime(pub(crate) u32);

impl AdmissionTime {
    pub(crate) fn at(now: UnixMillis) -> Self {
        let seconds = (now.0 / 1000).clamp(0, u32::MAX.into());
        Self(u32::try_from(seconds).expect("clamped"))
    }

    fn age(self, now: UnixMillis) -> Duration {
        now.since(UnixMillis(i64::from(self.0) * 1000))
    }
}

#[derive(Debug, Default)]
struct ClassEntry {
    rule: ClassRule,
    /// Whether the class still has a rule. If not, its class number can be reused once no content
    /// refers to it.
    is_active: bool,
    usage: Usage,
    quota_account: AccountIndex,
    pin_account: AccountIndex,
    /// The class's eviction lane in each directory where it has had contents.
    lanes: Vec<Option<LaneIndex>>,
}

impl ClassEntry {
    fn is_free(&self) -> bool {
        !self.is_active && self.usage == Usage::default()
    }
}

/// The rules and usage of all classes.
#[derive(Debug)]
pub(crate) struct ClassTable {
    /// Indexed by class number.
    entries: Vec<ClassEntry>,
    by_name: HashMap<ContentClass, ClassNumber>,
    quotas: Accounts,
    pins: Accounts,
    /// Rotating counter that spreads evictions over classes of equal priority.
    rotation: u64,
}

/// A lane that takes part in the eviction order of a directory.
struct WeightedLane {
    /// The priority of the lane's class.
    priority: Priority,
    /// The lane's share of the first turns among lanes of equal priority.
    weight: u64,
    number: ClassNumber,
    lane: LaneIndex,
}

impl ClassTable {
    pub(crate) fn new() -> Self {
        let fixed = || ClassEntry { is_active: true, ..ClassEntry::default() };
        let (by_name, quotas, pins, rotation) = Default::default();
        let mut table = Self { entries: vec![fixed(), fixed()], by_name, quotas, pins, rotation };
        table.open_accounts();
        table
    }

    /// Replaces all rules.
    pub(crate) fn set(&mut self, rules: &[ClassRule]) -> Result<()> {
        let fresh = |rule: &&ClassRule| !self.by_name.contains_key(&rule.class);
        let wanted = rules.iter().filter(fresh).count();
        let kept = rules.len() - wanted;
        let free = CLASSES_MAX + FIRST - self.entries.len()
            + self.entries[FIRST..].iter().filter(|entry| entry.is_free()).count();
        // Fail if there are too few free class numbers. A removed rule's number becomes free only
        // after its contents are gone.
        if wanted > free || kept + wanted > CLASSES_MAX {
            return Err(Error::exhausted(
                "too many rules changed at once; retry after the files cached under the previous \
                 rules have been reclassified, or restart",
            ));
        }
        let before = std::mem::take(&mut self.by_name);
        for entry in &mut self.entries[FIRST..] {
            entry.is_active = false;
        }
        let (known, new): (Vec<&ClassRule>, Vec<&ClassRule>) =
            rules.iter().partition(|rule| before.contains_key(&rule.class));
        for rule in known {
            self.activate(before[&rule.class], rule);
        }
        for entry in &mut self.entries[FIRST..] {
            if !entry.is_active {
                entry.rule = ClassRule::default();
            }
        }
        for rule in new {
            let place =
                self.entries[FIRST..].iter().position(ClassEntry::is_free).map(|at| at + FIRST);
            let at = place.unwrap_or_else(|| {
                self.entries.push(ClassEntry::default());
                self.entries.len() - 1
            });
            self.activate(ClassNumber(at as u8), rule);
        }
        self.open_accounts();
        Ok(())
    }

    /// Sums up the usage of the classes by the accounts that their rules name.
    fn open_accounts(&mut self) {
        (self.quotas, self.pins) = Default::default();
        for entry in &mut self.entries {
            entry.quota_account = self.quotas.join(entry.rule.quota_account, entry.usage);
            entry.pin_account = self.pins.join(entry.rule.pin_account.map(|it| it.id), entry.usage);
        }
    }

    /// Changes the usage of a class and of its accounts.
    fn update(&mut self, number: ClassNumber, change: impl Fn(&mut Usage)) {
        let entry = &mut self.entries[usize::from(number.0)];
        change(&mut entry.usage);
        change(self.quotas.usage_mut(entry.quota_account));
        change(self.pins.usage_mut(entry.pin_account));
    }

    /// Returns what counts against the quotas of a class.
    fn quota_usage(&self, number: ClassNumber) -> Usage {
        self.quotas.usage(self.entry(number).quota_account)
    }

    fn activate(&mut self, number: ClassNumber, rule: &ClassRule) {
        let entry = &mut self.entries[usize::from(number.0)];
        entry.rule = *rule;
        entry.is_active = true;
        self.by_name.insert(rule.class, number);
    }

    /// Returns the number of `class`. Without a rule it is that of the pin account whose
    /// [`ContentClass::member`] it is, or else `ClassNumber::NONE`.
    pub(crate) fn number(&self, class: ContentClass) -> ClassNumber {
        let account = || {
            let mut pinned = self.entries.iter().filter_map(|it| Some(it.rule.pin_account?.id));
            self.by_name.get(&pinned.find(|it| it.member(class.0) == class)?)
        };
        match class {
            ContentClass::NONE => ClassNumber::NONE,
            _ => self.by_name.get(&class).or_else(account).copied().unwrap_or(ClassNumber::NONE),
        }
    }

    /// Returns the number of a class with this 16-bit tag, for slab entries that lack the full id.
    pub(crate) fn number_by_tag(&self, tag: u16) -> ClassNumber {
        let alike = self.by_name.iter().find(|(class, _)| tag != 0 && class.tag() == tag);
        alike.map_or(ClassNumber::NONE, |(_, number)| *number)
    }

    pub(crate) fn rule(&self, number: ClassNumber) -> &ClassRule {
        &self.entry(number).rule
    }

    fn entry(&self, number: ClassNumber) -> &ClassEntry {
        &self.entries[usize::from(number.0)]
    }

    fn entry_mut(&mut self, number: ClassNumber) -> &mut ClassEntry {
        &mut self.entries[usize::from(number.0)]
    }

    /// Returns the usage of each class that has a rule.
    pub(crate) fn usage(&self) -> Vec<ClassUsage> {
        let current = self.entries[FIRST..].iter().filter(|entry| entry.is_active);
        let usage = current.map(|entry| ClassUsage {
            class: entry.rule.class,
            bytes: entry.usage.bytes,
            files: entry.usage.files,
        });
        usage.collect()
    }

    /// Returns a class's eviction lane in a directory. Contents without a class use the directory's
    /// own lane.
    pub(crate) fn lane(&self, number: ClassNumber, directory: LaneIndex) -> Option<LaneIndex> {
        if number == ClassNumber::NONE {
            return Some(directory);
        }
        self.entry(number).lanes.get(usize::from(directory.0)).copied().flatten()
    }

    pub(crate) fn set_lane(&mut self, number: ClassNumber, directory: LaneIndex, lane: LaneIndex) {
        let lanes = &mut self.entry_mut(number).lanes;
        let at = usize::from(directory.0);
        lanes.resize(lanes.len().max(at + 1), None);
        lanes[at] = Some(lane);
    }

    /// Returns a directory's lanes in eviction order: replicas first, then by ascending priority.
    /// Lanes of equal priority take turns being first, in proportion to their weight.
    pub(crate) fn eviction_order(
        &mut self,
        directory: LaneIndex,
        weight: impl Fn(LaneIndex) -> u64,
    ) -> Vec<(ClassNumber, LaneIndex)> {
        let mut found = Vec::new();
        for at in 0..self.entries.len() {
            let number = ClassNumber(at as u8);
            if let Some(lane) = self.lane(number, directory) {
                let priority = self.rule(number).priority;
                found.push(WeightedLane { priority, weight: weight(lane), number, lane });
            }
        }
        if let [WeightedLane { number, lane, .. }] = found[..] {
            return vec![(number, lane)];
        }
        // Advancing by the golden ratio gives an evenly spread sequence, so each lane is picked in
        // proportion to its weight.
        self.rotation = self.rotation.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut order = Vec::with_capacity(found.len());
        if let Some(replicas) = found.iter().position(|found| found.number == ClassNumber::REPLICA)
        {
            let WeightedLane { number, lane, .. } = found.remove(replicas);
            order.push((number, lane));
        }
        for priority in [Priority::Low, Priority::Normal, Priority::High] {
            let mut equals: Vec<_> =
                found.iter().filter(|found| found.priority == priority).collect();
            let total: u64 = equals.iter().map(|found| found.weight).sum();
            let mut point = ((u128::from(total) * u128::from(self.rotation)) >> 64) as u64;
            let first = equals.iter().position(|found| {
                let hit = point < found.weight;
                point = point.saturating_sub(found.weight);
                hit
            });
            equals.rotate_left(first.unwrap_or(0));
            order.extend(equals.iter().map(|found| (found.number, found.lane)));
        }
        order
    }

    /// Returns the lanes that count against the class's quotas, as (directory, lane) pairs.
    pub(crate) fn lanes(
        &self,
        number: ClassNumber,
    ) -> impl Iterator<Item = (LaneIndex, LaneIndex)> + '_ {
        let account = self.entry(number).quota_account;
        let members = self.entries.iter().filter(move |entry| entry.quota_account == account);
        let all = members.flat_map(|entry| (0..).map(LaneIndex).zip(&entry.lanes));
        all.filter_map(|(directory, lane)| Some((directory, (*lane)?)))
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = ClassNumber> + use<> {
        (0..self.entries.len()).map(|at| ClassNumber(at as u8))
    }

    /// Returns how many more bytes the quota of a class allows, if it has one.
    pub(crate) fn unused_quota(&self, number: ClassNumber) -> Option<u64> {
        Some(self.rule(number).quota_bytes?.saturating_sub(self.quota_usage(number).bytes))
    }

    /// Returns by how many bytes the pin account of a class exceeds what it pins.
    pub(crate) fn unpinned_bytes(&self, number: ClassNumber) -> u64 {
        let entry = self.entry(number);
        self.pins.usage(entry.pin_account).bytes.saturating_sub(entry.rule.pin_bytes)
    }

    /// Returns whether `bytes` can be evicted from the class without going below its pinned bytes.
    pub(crate) fn can_evict(&self, number: ClassNumber, bytes: u64) -> bool {
        let entry = self.entry(number);
        if entry.rule.pin_bytes == 0 {
            return true;
        }
        let excess = |it: &ClassEntry| {
            let entitled = it.rule.pin_account.map_or(0, |account| account.entitled_bytes);
            i128::from(it.usage.bytes) - i128::from(entitled)
        };
        let others = self.entries.iter().filter(|it| it.pin_account == entry.pin_account);
        self.pins.usage(entry.pin_account).bytes >= entry.rule.pin_bytes.saturating_add(bytes)
            && others.filter(|it| it.usage.bytes > 0).all(|it| excess(it) <= excess(entry))
    }

    /// Returns the lanes in `directory` of the classes from which nothing can be evicted.
    pub(crate) fn protected_lanes(&self, directory: LaneIndex) -> impl Iterator<Item = LaneIndex> {
        let numbers = (0..self.entries.len()).map(|at| ClassNumber(at as u8));
        numbers.filter(|it| !self.can_evict(*it, 1)).filter_map(move |it| self.lane(it, directory))
    }

    /// Returns whether a content of this class that was cached at `admitted` has outlived its TTL.
    pub(crate) fn is_expired(
        &self,
        number: ClassNumber,
        admitted: AdmissionTime,
        now: impl Fn() -> UnixMillis,
    ) -> bool {
        self.entry(number).rule.ttl.is_some_and(|ttl| admitted.age(now()) >= ttl)
    }

    /// Returns whether any class with a TTL has resident bytes.
    pub(crate) fn any_expires(&self) -> bool {
        self.entries.iter().any(|entry| entry.rule.ttl.is_some() && entry.usage.bytes > 0)
    }

    /// Reserves bytes for a fill. Returns `false` if they exceed the quota.
    pub(crate) fn try_reserve(&mut self, number: ClassNumber, bytes: u64) -> bool {
        let used = self.quota_usage(number);
        let after = used.bytes + used.reserved + bytes;
        let fits = self.rule(number).quota_bytes.is_none_or(|quota| after <= quota);
        if fits {
            self.update(number, |usage| usage.reserved += bytes);
        }
        fits
    }

    /// Releases a reservation after a fill finished or was abandoned.
    pub(crate) fn unreserve(&mut self, number: ClassNumber, bytes: u64) {
        self.update(number, |usage| {
            debug_assert!(bytes <= usage.reserved, "released more bytes than were reserved");
            usage.reserved = usage.reserved.saturating_sub(bytes);
        });
    }

    /// Returns whether `bytes` would fit the quota if the class were empty.
    pub(crate) fn could_hold(&self, number: ClassNumber, bytes: u64) -> bool {
        self.rule(number).quota_bytes.is_none_or(|quota| bytes <= quota)
    }

    /// Returns whether the file quota allows one more content.
    pub(crate) fn can_add_file(&self, number: ClassNumber) -> bool {
        let used = self.quota_usage(number);
        self.rule(number).quota_files.is_none_or(|quota| used.files + used.reserved_files < quota)
    }

    /// Reserves one content in the file quota. Returns `false` if the quota is full.
    pub(crate) fn try_reserve_file(&mut self, number: ClassNumber) -> bool {
        let fits = self.can_add_file(number);
        self.update(number, |usage| usage.reserved_files += u64::from(fits));
        fits
    }

    /// Releases a file reservation after the content was added or abandoned.
    pub(crate) fn unreserve_file(&mut self, number: ClassNumber) {
        self.update(number, |usage| {
            debug_assert!(usage.reserved_files > 0, "released more files than were reserved");
            usage.reserved_files = usage.reserved_files.saturating_sub(1);
        });
    }

    /// Returns the classes that exceed a quota, for example after it was lowered.
    pub(crate) fn over_quota(&self) -> Vec<(ClassNumber, ExceededQuota)> {
        let over = self.numbers().filter_map(|number| {
            let rule = self.rule(number);
            let used = self.quota_usage(number);
            if rule.quota_files.is_some_and(|quota| used.files > quota) {
                Some((number, ExceededQuota::Files))
            } else if rule.quota_bytes.is_some_and(|quota| used.bytes > quota) {
                Some((number, ExceededQuota::Bytes))
            } else {
                None
            }
        });
        over.collect()
    }

    /// Counts a content added to the class.
    pub(crate) fn add_file(&mut self, number: ClassNumber) {
        self.update(number, |usage| usage.files += 1);
    }

    /// Counts a content removed from the class.
    pub(crate) fn remove_file(&mut self, number: ClassNumber) {
        self.update(number, |usage| {
            debug_assert!(usage.files > 0, "removed more contents than were added");
            usage.files = usage.files.saturating_sub(1);
        });
    }

    /// Updates the class's usage for a segment whose size changed from `before` to `after`. Use 0
    /// for a new or removed segment.
    pub(crate) fn update_bytes(&mut self, number: ClassNumber, before: u64, after: u64) {
        self.update(number, |usage| {
            debug_assert!(before <= usage.bytes + after, "removed more bytes than were added");
            usage.bytes = (usage.bytes + after).saturating_sub(before);
        });
    }
}

/// Which quota is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExceededQuota {
    Bytes,
    Files,
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ContentClass = ContentClass(11);
    const B: ContentClass = ContentClass(22);

    fn rule(class: ContentClass) -> ClassRule {
        ClassRule { class, ..ClassRule::default() }
    }

    #[test]
    fn class_number_is_not_reused_while_in_use() {
        let mut classes = ClassTable::new();
        classes.set(&[rule(A), rule(B)]).unwrap();
        let a = classes.number(A);
        let b = classes.number(B);
        classes.add_file(a);
        classes.set(&[rule(B)]).unwrap();
        assert_eq!((classes.number(A), classes.number(B)), (ClassNumber::NONE, b));
        classes.set(&[rule(B), rule(ContentClass(33))]).unwrap();
        assert_ne!(
            classes.number(ContentClass(33)),
            a,
            "contents of the removed rule still use the number"
        );
        classes.remove_file(a);
        classes.set(&[rule(B), rule(ContentClass(33)), rule(ContentClass(44))]).unwrap();
        assert_eq!(classes.number(ContentClass(44)), a);
        let many: Vec<ClassRule> = (1..=300).map(|name| rule(ContentClass(name))).collect();
        assert!(classes.set(&many).is_err());
        assert_eq!(classes.number(B), b, "a failed update should keep the previous rules");
    }

    #[test]
    fn pinned_bytes_cannot_be_evicted() {
        let mut classes = ClassTable::new();
        classes.set(&[ClassRule { pin_bytes: 100, ..rule(A) }]).unwrap();
        let a = classes.number(A);
        classes.update_bytes(a, 0, 120);
        assert!(classes.can_evict(a, 20));
        assert!(!classes.can_evict(a, 21));
        assert!(classes.can_evict(ClassNumber::NONE, u64::MAX));
    }

    #[test]
    fn quota_includes_reservations() {
        let mut classes = ClassTable::new();
        let quota = ClassRule { quota_bytes: Some(100), quota_files: Some(1), ..rule(A) };
        classes.set(&[quota]).unwrap();
        let a = classes.number(A);
        assert!(classes.try_reserve(a, 60) && !classes.try_reserve(a, 41));
        classes.update_bytes(a, 0, 50);
        classes.unreserve(a, 60);
        assert!(classes.try_reserve(a, 50) && !classes.could_hold(a, 101));
        assert!(classes.can_add_file(a));
        classes.add_file(a);
        assert!(!classes.can_add_file(a));
        classes.add_file(a);
        assert_eq!(classes.over_quota(), [(a, ExceededQuota::Files)]);
        assert!(classes.try_reserve(ClassNumber::NONE, u64::MAX));
    }

    #[test]
    fn eviction_order_follows_priority_then_weight() {
        let mut classes = ClassTable::new();
        let low = ClassRule { priority: Priority::Low, ..rule(A) };
        let high = ClassRule { priority: Priority::High, ..rule(B) };
        classes.set(&[low, high, rule(ContentClass(33))]).unwrap();
        let directory = LaneIndex(0);
        let weights = [300, 5, 5, 100];
        let mut lanes = vec![directory];
        for (nth, class) in [A, B, ContentClass(33)].into_iter().enumerate() {
            let lane = LaneIndex(64 + nth as u16);
            classes.set_lane(classes.number(class), directory, lane);
            lanes.push(lane);
        }
        let weight = |lane| weights[lanes.iter().position(|known| *known == lane).unwrap()];
        let mut second = 0;
        for _ in 0..4000 {
            let order: Vec<_> = classes
                .eviction_order(directory, weight)
                .into_iter()
                .map(|(_, lane)| lane)
                .collect();
            assert_eq!((order[0], order[3]), (lanes[1], lanes[2]));
            second += u32::from(order[1] == lanes[3]);
        }
        assert!((980..1020).contains(&second), "expected a quarter of the picks, got {second}");
    }

    #[test]
    fn contents_expire_by_their_admission() {
        let mut classes = ClassTable::new();
        classes.set(&[ClassRule { ttl: Some(Duration::from_secs(10)), ..rule(A) }]).unwrap();
        let a = classes.number(A);
        let admitted = AdmissionTime::at(UnixMillis(5_000));
        assert!(!classes.is_expired(a, admitted, || UnixMillis(14_999)));
        assert!(classes.is_expired(a, admitted, || UnixMillis(15_000)));
        assert!(!classes.is_expired(a, admitted, || UnixMillis(0)), "clocks may step back");
        assert!(!classes.is_expired(ClassNumber::NONE, admitted, || UnixMillis(i64::MAX)));
    }
}
