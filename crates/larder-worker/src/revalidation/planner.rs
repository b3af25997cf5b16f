// SPDX-License-Identifier: Apache-2.0
//! Decides which pages of a mount's flat listings are worth their price. No I/O.
//!
//! A directory's keys are divided into *ranges*, one for each page, which are discovered from its
//! beginning, or taken from an earlier listing. A use of a file belongs to the deepest directory
//! that has a range for it. Otherwise, if the file is expiring, it is a *stray* of all directories
//! above it.
//!
//! A range is listed when one of its files is expiring, and either
//! - clearly more files than a page costs were used in it since its last listing, or
//! - files are expiring all over the directory, at a rate that promises as much. This is a bet,
//!   and so is the discovery of a range.
//!
//! Bets are paid from an account, which earns the requests that listings have saved and a twentieth
//! of those that they have not. So apart from the overdraft, lost bets add at most 5 % to the bill.
//! The overdraft is no more than single requests would cost in one period at the current rate.

use std::{collections::HashMap, time::Duration};

use larder_core::path::directories;

use crate::listing_cache::PageEnd;

/// Amounts are in twentieths of a single request.
const REQUEST: i64 = 20;
const PAGE_PRICE: i64 = 250;
/// The number of files in a range from which listing it is cheaper than asking for each. A page
/// costs 12.5 requests, but about a third of the files that are used would have been fresh anyway.
const BREAK_EVEN: u64 = 19;
/// The overdraft of an account, and the most that it can save up, in pages.
const OVERDRAFT_PAGES: i64 = 32;
/// The expiring files after which a directory's first bet is placed, and those for each further
/// page that is discovered.
const EXPIRING_MIN: u64 = 8;
const STRAYS_PER_PAGE: u64 = 4;
/// A burst is extrapolated to at most this multiple.
const PROJECTION_MAX: u32 = 64;
/// Maximum number of directories, of their ranges, and of the directories that one use counts for.
const DIRECTORIES_MAX: usize = 16_384;
const RANGES_MAX: usize = 65_536;
const DEPTH_MAX: usize = 16;

/// What an access has found of a file's cached metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Fresh,
    /// It is fresh, but not for much longer.
    Expiring,
    /// It had expired, and the store has confirmed it.
    Revalidated,
}

/// The moment of a use, and for how long a listing would keep that file fresh.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment {
    pub(super) now: Duration,
    pub(super) period: Duration,
}

/// A page to list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) prefix: Box<str>,
    /// The last key of the page before it.
    pub(super) after: Option<Box<str>>,
}

/// How a listing has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Listed {
    /// The page was `age` old, and ends at `last` unless it is the last one.
    Page {
        last: Option<Box<str>>,
        age: Duration,
    },
    Failed,
}

/// The directories of one mount in which files have been expiring.
#[derive(Debug, Default)]
pub(super) struct Planner {
    directories: HashMap<Box<str>, Directory>,
    ranges: usize,
}

#[derive(Debug, Default)]
struct Directory {
    /// In key order. The keys after the last one are undiscovered.
    ranges: Vec<KeyRange>,
    is_discovering: bool,
    /// No page is listed before this time, because one has failed.
    paused_until: Duration,
    balance: i64,
    window: Window,
}

/// What has happened in a directory within one period.
#[derive(Debug, Default)]
struct Window {
    start: Duration,
    strays: u64,
    /// The strays of the subdirectory that has the most.
    busiest: u64,
    /// The expiring files that were in a range.
    expiring: u64,
    discovered: u64,
}

#[derive(Debug, Clone)]
struct KeyRange {
    /// `None` if the range reaches to the end of the directory.
    last: Option<Box<str>>,
    /// When the store was last asked for it, or a listing began that is still running.
    listed: Duration,
    /// The files that were used in it since `counted_since`.
    uses: u64,
    counted_since: Duration,
}

impl Planner {
    pub(super) fn has_ranges(&self) -> bool {
        self.ranges > 0
    }

    /// Records the first use of a file in a period, and returns the page to list now.
    pub(super) fn record(&mut self, key: &str, usage: Use, at: Moment) -> Option<Page> {
        let Some((prefix, index)) = self.range_of(key) else {
            return (usage != Use::Fresh).then(|| self.record_stray(key, usage, at))?;
        };
        self.book(prefix, if usage == Use::Revalidated { 1 } else { REQUEST });
        let may_bet = self.can_afford(prefix, self.directories[prefix].ranges.len(), at);
        let directory = self.directories.get_mut(prefix)?;
        let page =
            directory.record_use(index, usage, may_bet, at).then(|| directory.page(prefix, index));
        if page.is_some() {
            self.book(prefix, -PAGE_PRICE);
        }
        page
    }

    /// Records that a file's data had to be fetched, so that fresh metadata has saved no request.
    pub(super) fn record_miss(&mut self, key: &str) {
        let Some((prefix, index)) = self.range_of(key) else { return };
        self.book(prefix, -REQUEST);
        if let Some(directory) = self.directories.get_mut(prefix) {
            directory.ranges[index].uses = directory.ranges[index].uses.saturating_sub(1);
        }
    }

    /// If `page` is being discovered, adds its range and the following ones from the known `ends`
    /// of their pages, so that those can be listed in parallel.
    pub(super) fn adopt(&mut self, page: &Page, ends: impl Iterator<Item = PageEnd>, at: Moment) {
        let Some(directory) = self.directories.get_mut(&page.prefix) else { return };
        let index = directory.ranges.len();
        if directory.index_after(page.after.as_deref()) != Some(index) {
            return;
        }
        let unlisted =
            |last| KeyRange { last, listed: Duration::ZERO, uses: 0, counted_since: at.now };
        directory.ranges.extend(ends.take(RANGES_MAX.saturating_sub(self.ranges)).map(unlisted));
        if let Some(first) = directory.ranges.get_mut(index) {
            first.listed = at.now;
            directory.is_discovering = false;
        }
        self.ranges += directory.ranges.len() - index;
    }

    /// Records the end of a listing, and returns the page to discover next.
    pub(super) fn finish(&mut self, page: &Page, listed: Listed, at: Moment) -> Option<Page> {
        let directory = self.directories.get_mut(&page.prefix)?;
        let index = directory.index_after(page.after.as_deref());
        let was_discovering = index.is_none_or(|it| it == directory.ranges.len());
        directory.is_discovering &= !was_discovering;
        // A page that ends before it begins is from a store that lists out of order.
        let is_ordered = |last: &Option<_>| last.is_none() || *last > page.after;
        let (last, age) = match listed {
            Listed::Page { last, age } if is_ordered(&last) => (last, age),
            _ => {
                directory.paused_until = at.now + at.period;
                return None;
            }
        };
        self.ranges -= directory.ranges.len();
        if let Some(index) = index {
            directory.replace_range(index, last, at.now.saturating_sub(age));
        }
        self.ranges += directory.ranges.len();
        if !age.is_zero() {
            // Another node has paid for it.
            self.book(&page.prefix, PAGE_PRICE);
        }
        was_discovering.then(|| self.discover(&page.prefix, at))?
    }

    /// Returns the directory with the most ranges, or else that with the most strays.
    pub(super) fn busiest(&self) -> Option<&str> {
        let weight = |it: &Directory| {
            (it.ranges.len(), it.window.strays - it.window.busiest.min(it.window.strays))
        };
        let heaviest = self.directories.iter().max_by_key(|(prefix, it)| (weight(it), *prefix));
        heaviest.map(|(prefix, _)| &**prefix)
    }

    fn range_of<'a>(&self, key: &'a str) -> Option<(&'a str, usize)> {
        if !self.has_ranges() {
            return None;
        }
        above(key).find_map(|prefix| {
            let ranges = &self.directories.get(prefix)?.ranges;
            let index =
                ranges.partition_point(|it| it.last.as_deref().is_some_and(|last| last < key));
            (index < ranges.len()).then_some((prefix, index))
        })
    }

    fn record_stray(&mut self, key: &str, usage: Use, at: Moment) -> Option<Page> {
        self.make_room();
        let mut below = 0;
        for prefix in above(key) {
            let directory = self.directories.entry(prefix.into()).or_default();
            directory.renew_window(at);
            directory.window.strays += 1;
            directory.window.busiest = directory.window.busiest.max(below);
            directory.deposit(i64::from(usage == Use::Revalidated));
            below = directory.window.strays;
        }
        above(key).find_map(|prefix| self.discover(prefix, at))
    }

    /// Returns the next undiscovered page of a directory, if its strays justify that bet.
    fn discover(&mut self, prefix: &str, at: Moment) -> Option<Page> {
        let may_bet = self.ranges < RANGES_MAX && self.can_afford(prefix, 0, at);
        let directory = self.directories.get_mut(prefix)?;
        let Window { strays, busiest, discovered, .. } = directory.window;
        // The strays of one subdirectory say nothing about its siblings.
        let spread = strays.saturating_sub(busiest);
        let is_due = may_bet
            && !directory.is_discovering
            && at.now >= directory.paused_until
            && !directory.is_complete()
            && spread >= EXPIRING_MIN + discovered * STRAYS_PER_PAGE
            && directory.window.projected(spread, at) >= BREAK_EVEN * (discovered + 1);
        if !is_due {
            return None;
        }
        (directory.is_discovering, directory.window.discovered) = (true, discovered + 1);
        let page = directory.page(prefix, directory.ranges.len());
        self.book(prefix, -PAGE_PRICE);
        Some(page)
    }

    /// Adds to the accounts of a directory and of its parent, so that siblings learn from each
    /// other's losses.
    fn book(&mut self, prefix: &str, amount: i64) {
        for prefix in above(prefix).take(2) {
            self.directories.get_mut(prefix).into_iter().for_each(|it| it.deposit(amount));
        }
    }

    /// Returns whether a bet is covered. One listing of `known` ranges may be on credit too.
    fn can_afford(&self, prefix: &str, known: usize, at: Moment) -> bool {
        let Some(own) = self.directories.get(prefix) else { return false };
        let overdraft = PAGE_PRICE * OVERDRAFT_PAGES.max(known as i64);
        let expiring = own.window.projected(own.window.expiring + own.window.strays, at);
        let mut accounts = above(prefix).take(2).filter_map(|it| self.directories.get(it));
        own.balance - PAGE_PRICE >= -REQUEST * expiring as i64
            && accounts.all(|it| it.balance - PAGE_PRICE >= -overdraft)
    }

    /// Forgets the directories that were used longest ago, those without a range first.
    fn make_room(&mut self) {
        if self.directories.len() < DIRECTORIES_MAX && self.ranges < RANGES_MAX {
            return;
        }
        let rank = |it: &Directory| (it.is_discovering || !it.ranges.is_empty(), it.window.start);
        let mut ranks: Vec<_> = self.directories.values().map(rank).collect();
        let middle = ranks.len() / 2;
        let (_, &mut least, _) = ranks.select_nth_unstable(middle);
        self.directories.retain(|_, it| rank(it) > least);
        self.ranges = self.directories.values().map(|it| it.ranges.len()).sum();
    }
}

impl Directory {
    /// Counts a use in a range, and returns whether to list that now.
    fn record_use(&mut self, index: usize, usage: Use, may_bet: bool, at: Moment) -> bool {
        self.renew_window(at);
        self.window.expiring += u64::from(usage != Use::Fresh);
        // Strays speak for the ranges only if those have come to include them.
        let strays = if self.is_complete() { self.window.strays } else { 0 };
        let expiring = self.window.expiring + strays;
        let is_promising = may_bet
            && expiring >= EXPIRING_MIN
            && self.window.projected(expiring, at) >= BREAK_EVEN * self.ranges.len() as u64;
        let range = &mut self.ranges[index];
        // The kernel repeats its lookups just after the expiry, so a count outlasts one period.
        if at.now > range.counted_since + at.period + at.period / 4 {
            (range.uses, range.counted_since) = (0, at.now);
        }
        range.uses += 1;
        let is_due = usage != Use::Fresh
            && at.now >= self.paused_until.max(range.listed + at.period / 2)
            && (range.uses > BREAK_EVEN || is_promising);
        if is_due {
            (range.listed, range.uses, range.counted_since) = (at.now, 0, at.now);
        }
        is_due
    }

    /// Returns whether the ranges reach to the end of the directory.
    fn is_complete(&self) -> bool {
        self.ranges.last().is_some_and(|it| it.last.is_none())
    }

    /// Moves the end of a range, or adds the next one. The ranges that it now includes are dropped.
    fn replace_range(&mut self, index: usize, last: Option<Box<str>>, listed: Duration) {
        let is_included = |it: &KeyRange| last.is_none() || it.last.is_some() && it.last <= last;
        let later = self.ranges.iter().skip(index + 1).take_while(|it| is_included(it)).count();
        let (uses, counted_since) =
            self.ranges.get(index).map_or((0, listed), |it| (it.uses, it.counted_since));
        let end = self.ranges.len().min(index + 1 + later);
        self.ranges.splice(index..end, [KeyRange { last, listed, uses, counted_since }]);
    }

    /// Returns the index of the range that follows the key `after`, if one still ends there.
    fn index_after(&self, after: Option<&str>) -> Option<usize> {
        let Some(after) = after else { return Some(0) };
        let index =
            self.ranges.partition_point(|it| it.last.as_deref().is_some_and(|last| last < after));
        (self.ranges.get(index)?.last.as_deref() == Some(after)).then_some(index + 1)
    }

    fn page(&self, prefix: &str, index: usize) -> Page {
        let after = index.checked_sub(1).and_then(|it| self.ranges[it].last.clone());
        Page { prefix: prefix.into(), after }
    }

    fn renew_window(&mut self, at: Moment) {
        let is_empty = self.window.strays + self.window.expiring == 0;
        if is_empty || at.now > self.window.start + at.period {
            self.window = Window { start: at.now, ..Window::default() };
        }
    }

    fn deposit(&mut self, amount: i64) {
        let most = PAGE_PRICE * OVERDRAFT_PAGES.max(self.ranges.len() as i64);
        self.balance = (self.balance + amount).min(most);
    }
}

impl Window {
    /// Returns what `count` would be after a whole period at the same rate.
    fn projected(&self, count: u64, at: Moment) -> u64 {
        let elapsed =
            at.now.saturating_sub(self.start).clamp(at.period / PROJECTION_MAX, at.period);
        (count as f64 * at.period.div_duration_f64(elapsed)) as u64
    }
}

/// Returns the directories whose listings would show `key`, the deepest first.
fn above(key: &str) -> impl Iterator<Item = &str> {
    directories(key).take(DEPTH_MAX)
}
