// SPDX-License-Identifier: Apache-2.0
//! Cache rules: pins, eviction priorities, quotas and TTLs, including across restarts and rule
//! changes.

use std::{path::Path, sync::Arc, time::Duration};

use larder_core::{Clock, Metrics, PAGE_SIZE, Priority, Random, UnixMillis};
use larder_pages::{
    ClassRule, ClassUsage, ContentClass, DrainState, NewPage, PageStore, PageStoreOptions,
    PutOutcome, PutRejection, RecordIndex,
};
use tempfile::tempdir;

use crate::bench::{
    MemoryIndex, allocated, content, eventually, new_page, options, put_all, read_all, sized,
};

const MIB: u64 = 1 << 20;
/// A length of three pages, which gets its own backing file. Only the first page is put.
const LENGTH: u64 = 3 * PAGE_SIZE;
/// The space charged for one page and its segment's overhead.
const COST: u64 = PAGE_SIZE + 4096;
const A: ContentClass = ContentClass(0xa);
const B: ContentClass = ContentClass(0xb);

fn rule(class: ContentClass) -> ClassRule {
    ClassRule { class, ..ClassRule::default() }
}

struct TestStore {
    pages: Arc<PageStore>,
    clock: Clock,
}

fn open(path: &Path, capacity: u64, index: &Arc<MemoryIndex>, rules: &[ClassRule]) -> TestStore {
    open_many(&[(path, capacity)], index, rules)
}

fn open_many(
    directories: &[(&Path, u64)],
    index: &Arc<MemoryIndex>,
    rules: &[ClassRule],
) -> TestStore {
    let clock = Clock::manual(UnixMillis(1_800_000_000_000));
    let options =
        PageStoreOptions { classes: rules.to_vec(), clock: clock.clone(), ..options(directories) };
    let index: Arc<dyn RecordIndex> = Arc::clone(index) as Arc<dyn RecordIndex>;
    let pages = PageStore::open(options, index, Arc::new(Metrics::new())).unwrap();
    TestStore { pages, clock }
}

impl TestStore {
    /// Puts the first page of each content.
    fn put(&self, class: ContentClass, names: std::ops::Range<u64>) -> Vec<PutOutcome> {
        let page = |name| NewPage { class, ..new_page(name, 0, LENGTH) };
        put_all(&self.pages, names.map(page).collect())
    }

    fn put_one(&self, class: ContentClass, name: u64) -> PutOutcome {
        let page = NewPage { class, ..new_page(name, 0, LENGTH) };
        put_all(&self.pages, vec![page])[0]
    }

    /// Returns how many of the contents are cached, asserting that none is corrupt.
    fn count(&self, names: std::ops::Range<u64>) -> u64 {
        names.map(|name| self.has(name)).map(u64::from).sum()
    }

    fn has(&self, name: u64) -> bool {
        let result = read_all(&self.pages, name, LENGTH);
        assert!(result.bad.is_empty());
        !result.good.is_empty()
    }

    fn usage(&self, class: ContentClass) -> ClassUsage {
        let usage = self.pages.class_usage();
        *usage.iter().find(|usage| usage.class == class).expect("the class has a rule")
    }
}

#[test]
fn pinned_data_is_never_evicted() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let pinned = ClassRule { pin_bytes: 40 * COST, ..rule(A) };
    let store = open(directory.path(), 100 * COST, &index, &[pinned]);
    store.put(A, 0..40);
    store.put(ContentClass::NONE, 1000..1300);
    assert_eq!(store.count(0..40), 40);
    assert!(store.count(1000..1300) > 40, "other classes use the remaining space");
    // Data beyond the pin limit is evicted by the normal policy.
    store.put(A, 40..100);
    store.put(ContentClass::NONE, 2000..2400);
    let bytes = store.usage(A).bytes;
    assert!((40 * COST..70 * COST).contains(&bytes), "{bytes}");
    store.pages.close().unwrap();
    drop(store);
    let reopened = open(directory.path(), 100 * COST, &index, &[pinned]);
    eventually("the records are loaded", || reopened.usage(A).bytes == bytes);
    reopened.put(ContentClass::NONE, 4000..4300);
    assert!(reopened.usage(A).bytes >= 40 * COST, "the pin survives a restart");
    // Without the rule, the class is evicted like any other.
    reopened.pages.set_classes(&[]).unwrap();
    reopened.put(ContentClass::NONE, 5000..5400);
    // Allow a few contents to remain: a class is evicted in proportion to its size, so eviction
    // slows as it shrinks.
    assert!(reopened.count(0..100) < 15);
}

#[test]
fn pin_does_not_block_a_drain_or_a_capacity_reduction() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let pinned = ClassRule { pin_bytes: u64::MAX, ..rule(A) };
    let both = [(first.path(), 100 * COST), (second.path(), 100 * COST)];
    let store = open_many(&both, &index, &[pinned]);
    store.put(A, 0..60);
    store.pages.drain_directory(first.path()).unwrap();
    eventually("the directory is drained", || {
        store.pages.usage()[0].drain_state == DrainState::Drained
    });
    store.pages.close().unwrap();
    drop(store);
    let capacity = 32 * COST;
    let smaller = open(second.path(), capacity, &index, &[pinned]);
    eventually("accounted space fits the capacity", || {
        smaller.pages.usage()[0].resident.0 <= capacity
    });
    eventually("allocated space fits the capacity", || allocated(second.path()) <= capacity);
    // A cache that is full of pinned data rejects everything else.
    let outcomes = smaller.put(ContentClass::NONE, 100..120);
    assert_eq!(outcomes.last(), Some(&PutOutcome::Rejected(PutRejection::NoSpace)));
}

#[test]
fn lower_priorities_are_evicted_first() {
    let directory = tempdir().unwrap();
    let low = ClassRule { priority: Priority::Low, ..rule(A) };
    let high = ClassRule { priority: Priority::High, ..rule(B) };
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 90 * COST, &index, &[low, high]);
    store.put(B, 0..30);
    store.put(ContentClass::NONE, 100..130);
    store.put(A, 200..229);
    // Low-priority data is evicted first even if it is read most often.
    for _ in 0..3 {
        store.count(200..229);
        store.put(B, 30..31);
    }
    store.put(ContentClass::NONE, 130..150);
    assert_eq!((store.count(0..31), store.count(100..150)), (31, 50));
    assert_eq!(store.count(200..229), 90 - 31 - 50);
    store.put(B, 31..61);
    assert_eq!((store.count(0..61), store.count(200..229)), (61, 0));
    assert_eq!(store.count(100..150), 29);
    // A rule change also applies to data that is already cached.
    let turned = [ClassRule { priority: Priority::Low, ..high }];
    store.pages.set_classes(&turned).unwrap();
    store.put(ContentClass::NONE, 300..340);
    assert_eq!((store.count(100..150), store.count(300..340)), (29, 40));
}

#[test]
fn full_quota_evicts_only_its_own_class() {
    let directory = tempdir().unwrap();
    let quota = ClassRule { quota_bytes: Some(20 * COST), ..rule(A) };
    let files = ClassRule { quota_files: Some(5), ..rule(B) };
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 100 * COST, &index, &[quota, files]);
    store.put(ContentClass::NONE, 0..30);
    for name in 100..160 {
        assert_eq!(store.put_one(A, name), PutOutcome::Cached);
        assert_eq!(store.put_one(B, 1000 + name), PutOutcome::Cached);
        assert!(store.usage(A).bytes <= 20 * COST && store.usage(B).files <= 5);
    }
    assert_eq!(store.count(0..30), 30, "other classes are not evicted");
    assert_eq!((store.count(100..160), store.count(1100..1160)), (20, 5));
    assert!(store.has(159) && store.has(1159), "the newest stay");
    // When a quota is lowered at run time, the excess is evicted in the background.
    let lowered = ClassRule { quota_bytes: Some(7 * COST), ..quota };
    let fewer = ClassRule { quota_files: Some(2), ..files };
    store.pages.set_classes(&[lowered, fewer]).unwrap();
    eventually("both classes are trimmed", || {
        store.usage(A).bytes <= 7 * COST && store.usage(B).files <= 2
    });
    // A quota smaller than one page caches nothing and evicts nothing from other classes.
    store.pages.set_classes(&[ClassRule { quota_bytes: Some(COST - 1), ..quota }]).unwrap();
    let refused = PutOutcome::Rejected(PutRejection::QuotaFull);
    assert_eq!(store.put_one(A, 300), refused);
    assert_eq!(store.count(0..30), 30);
    store.pages.close().unwrap();
}

/// Returns a rule that gives class `A` a TTL of 100 seconds.
fn short_lived() -> ClassRule {
    ClassRule { ttl: Some(Duration::from_secs(100)), ..rule(A) }
}

#[test]
fn ttl_counts_from_the_first_page() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 8 * MIB, &index, &[short_lived()]);
    store.put(A, 0..10);
    store.put(ContentClass::NONE, 10..20);
    store.clock.advance(Duration::from_secs(60));
    // A later page does not reset the admission time.
    let lengths = [2 * PAGE_SIZE, 3 * PAGE_SIZE];
    let put_pages = |at| {
        let page = |(name, length)| NewPage { class: A, ..new_page(name, at, length) };
        put_all(&store.pages, (100..).zip(lengths).map(page).collect());
    };
    let read_both = |store: &TestStore| {
        let read = |(name, length)| read_all(&store.pages, name, length).good;
        (100..).zip(lengths).map(read).collect::<Vec<_>>()
    };
    put_pages(0);
    store.clock.advance(Duration::from_secs(30));
    put_pages(1);
    assert_eq!(store.count(0..20), 20);
    store.clock.advance(Duration::from_secs(10));
    assert_eq!((store.count(0..10), store.count(10..20)), (0, 10));
    assert_eq!(store.pages.presence(sized(0, LENGTH)).pages, 0);
    assert_eq!(read_both(&store), [[0, 1]; 2]);
    // Caching a content again restarts its TTL. The other expired contents are freed in the
    // background.
    store.put(A, 0..3);
    assert_eq!(store.count(0..10), 3);
    eventually("expired contents are freed", || store.usage(A).files == 5);
    store.pages.close().unwrap();
    let clock = store.clock;
    drop(store.pages);
    let options = PageStoreOptions {
        classes: vec![short_lived()],
        clock: clock.clone(),
        ..options(&[(directory.path(), 8 * MIB)])
    };
    let pages = PageStore::open(options, index, Arc::new(Metrics::new())).unwrap();
    let reopened = TestStore { pages, clock };
    assert_eq!(read_both(&reopened), [[0, 1]; 2], "admission times survive a restart");
    reopened.clock.advance(Duration::from_secs(60));
    assert!(read_both(&reopened).iter().all(Vec::is_empty));
    assert_eq!(reopened.count(0..3), 3);
    eventually("all contents expire", || {
        reopened.clock.advance(Duration::from_secs(1));
        reopened.usage(A).files == 0
    });
    assert_eq!(reopened.count(10..20), 10);
    eventually("the disk space is freed", || allocated(directory.path()) == 10 * PAGE_SIZE);
}

#[test]
fn a_content_changes_its_class() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let rules = [rule(A), ClassRule { pin_bytes: 20 * COST, ..rule(B) }];
    let store = open(directory.path(), 50 * COST, &index, &rules);
    store.put(A, 0..20);
    (0..20).for_each(|name| store.pages.classify(content(name), B));
    store.pages.classify(content(7777), B);
    let a = store.usage(A);
    let b = store.usage(B);
    assert_eq!((a.files, a.bytes, b.files, b.bytes), (0, 0, 20, 20 * COST));
    store.put(A, 100..300);
    assert_eq!(store.count(0..20), 20);
    // Randomly change classes and rules while the store is in use. The totals must stay consistent.
    let random = Random::seeded(3);
    for _ in 0..600 {
        let class =
            [A, B, ContentClass::NONE, ContentClass(random.below(4))][random.below(4) as usize];
        let name = random.below(60);
        match random.below(5) {
            0 => drop(store.pages.remove(content(name)).unwrap()),
            1 => store.pages.classify(content(name), class),
            2 => {
                let rules: Vec<ClassRule> = [A, B, ContentClass(1), ContentClass(2)]
                    .into_iter()
                    .filter(|_| random.below(3) > 0)
                    .map(|class| ClassRule {
                        quota_bytes: (random.below(2) == 0).then_some(9 * COST),
                        pin_bytes: random.below(4) * COST,
                        ..rule(class)
                    })
                    .collect();
                store.pages.set_classes(&rules).unwrap();
            }
            _ => drop(store.put_one(class, name)),
        }
    }
    (0..600).for_each(|name| store.pages.classify(content(name), ContentClass::NONE));
    let usage = store.pages.class_usage();
    assert!(usage.iter().all(|usage| (usage.bytes, usage.files) == (0, 0)), "{usage:?}");
    assert!(store.pages.usage()[0].resident.0 <= 50 * COST);
    store.pages.close().unwrap();
}

/// The length of a small file that fits in one slot of `SLOT` bytes.
const SMALL: u64 = 3000;
const SLOT: u64 = 3072;

fn put_small(store: &TestStore, class: ContentClass, names: std::ops::Range<u64>) {
    for start in names.clone().step_by(10) {
        let page = |name| NewPage { class, ..new_page(name, 0, SMALL) };
        put_all(&store.pages, (start..names.end.min(start + 10)).map(page).collect());
    }
}

fn count_small(store: &TestStore, names: std::ops::Range<u64>) -> u64 {
    let has = |name| {
        let result = read_all(&store.pages, name, SMALL);
        assert!(result.bad.is_empty());
        u64::from(!result.good.is_empty())
    };
    names.map(has).sum()
}

#[test]
fn a_small_file_of_two_pages_counts_once() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let few = ClassRule { quota_files: Some(5), ..rule(A) };
    let store = open(directory.path(), 8 * MIB, &index, &[few]);
    let length = 2 * PAGE_SIZE;
    let both = |name| [0, 1].map(|at| NewPage { class: A, ..new_page(name, at, length) });
    put_all(&store.pages, (0..5).flat_map(both).collect());
    assert_eq!((store.usage(A).files, store.usage(A).bytes), (5, 5 * length));
    assert!((0..5).all(|name| read_all(&store.pages, name, length).good == [0, 1]));
    // A file evicted for the quota loses both of its pages.
    for name in 5..20 {
        put_all(&store.pages, both(name).into());
        let held = (0..=name).map(|name| read_all(&store.pages, name, length).good);
        let held: Vec<_> = held.filter(|good| !good.is_empty()).collect();
        assert!(held.len() == 5 && held.iter().all(|good| *good == [0, 1]), "{held:?}");
    }
    put_all(&store.pages, both(0).into());
    (0..20).for_each(|name| store.pages.classify(content(name), B));
    assert_eq!((store.usage(A).files, store.usage(A).bytes), (0, 0));
    store.pages.classify(content(0), A);
    assert_eq!((store.usage(A).files, store.usage(A).bytes), (1, length));
    store.pages.remove(content(0)).unwrap();
    assert_eq!((store.usage(A).files, store.usage(A).bytes), (0, 0));
    store.pages.close().unwrap();
}

#[test]
fn small_files_have_rules_too() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let pinned = ClassRule { pin_bytes: 100 * SLOT, ..rule(A) };
    let few = ClassRule { quota_files: Some(30), ..rule(B) };
    let full = ClassRule { quota_bytes: Some(40 * SLOT), ..rule(ContentClass(0xc)) };
    let store = open(directory.path(), 2 * MIB, &index, &[pinned, few, full]);
    put_small(&store, A, 0..100);
    put_small(&store, B, 1000..1200);
    put_small(&store, ContentClass(0xc), 2000..2200);
    let b = store.usage(B).files;
    let c = store.usage(ContentClass(0xc)).bytes / SLOT;
    assert!((20..=30).contains(&b) && (30..=40).contains(&c), "{b} {c}");
    assert_eq!((count_small(&store, 1000..1200), count_small(&store, 2000..2200)), (b, c));
    put_small(&store, B, 1300..1301);
    put_small(&store, ContentClass(0xc), 2300..2301);
    assert_eq!(
        count_small(&store, 1300..1301) + count_small(&store, 2300..2301),
        2,
        "new files are cached"
    );
    put_small(&store, ContentClass::NONE, 10_000..12_000);
    assert_eq!((count_small(&store, 0..100), store.usage(A).files), (100, 100));
    assert!(count_small(&store, 10_000..12_000) > 300, "other classes use the remaining space");
    // Large files do not displace the pinned small files either.
    store.put(ContentClass::NONE, 20_000..20_040);
    assert_eq!(count_small(&store, 0..100), 100);
    store.pages.close().unwrap();
    drop(store);
    let reopened = open(directory.path(), 2 * MIB, &index, &[pinned, few]);
    assert_eq!(reopened.usage(A), ClassUsage { class: A, bytes: 100 * SLOT, files: 100 });
    put_small(&reopened, ContentClass::NONE, 13_000..15_000);
    assert_eq!(count_small(&reopened, 0..100), 100, "the pin survives a restart");
    (0..100).for_each(|name| reopened.pages.classify(content(name), B));
    assert_eq!((reopened.usage(A).files, reopened.usage(A).bytes), (0, 0));
    eventually("files above the quota are evicted", || reopened.usage(B).files <= 30);
    reopened.pages.close().unwrap();
}

#[test]
fn small_files_expire_too() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 8 * MIB, &index, &[short_lived()]);
    put_small(&store, A, 0..20);
    put_small(&store, ContentClass::NONE, 20..40);
    store.clock.advance(Duration::from_secs(60));
    assert_eq!(count_small(&store, 0..40), 40);
    store.pages.close().unwrap();
    let TestStore { pages, clock } = store;
    drop(pages);
    let options = PageStoreOptions {
        classes: vec![short_lived()],
        clock: clock.clone(),
        ..options(&[(directory.path(), 8 * MIB)])
    };
    let pages = PageStore::open(options, index, Arc::new(Metrics::new())).unwrap();
    let reopened = TestStore { pages, clock };
    reopened.clock.advance(Duration::from_secs(39));
    assert_eq!(count_small(&reopened, 0..40), 40, "admission times survive a restart");
    reopened.clock.advance(Duration::from_secs(1));
    assert_eq!((count_small(&reopened, 0..20), count_small(&reopened, 20..40)), (0, 20));
    put_small(&reopened, A, 0..3);
    assert_eq!(count_small(&reopened, 0..20), 3, "caching again restarts the TTL");
    eventually("expired files are freed", || reopened.usage(A).files == 3);
    reopened.pages.close().unwrap();
}
