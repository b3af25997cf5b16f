// SPDX-License-Identifier: Apache-2.0
//! Applies the freshness of a mount, and that of the rules within it, to cached metadata.
//!
//! A rule can shorten the freshness of everything below its path. It extends only that of files:
//! new names appear even among files that never change. No rule extends a mount's `always`.

use std::time::Duration;

use larder_core::{Freshness, UnixMillis};
use larder_protocol::wire::message::{ListPage, ListRequest};

use super::{
    freshness_rules::FreshnessRule,
    outage::STALE_FALLBACK_TIMEOUT,
    state::Mount,
    verdict::{Evidence, Reason, Subject, Verdict, verdict},
};

impl Mount {
    /// Decides whether metadata about `key` that was requested at the time `checked` may be used.
    pub(crate) fn verdict(
        &self,
        subject: Subject,
        key: &str,
        checked: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Verdict {
        let by_rule = self.with_rule(key, |rule| {
            let is_file = !matches!(subject, Subject::Absence | Subject::Listing);
            let may_extend = is_file && checked.is_some_and(|it| it >= rule.since);
            let freshness = rule.freshness?;
            let freshness =
                if may_extend { freshness } else { freshness.stricter(self.record.freshness) };
            Some(freshness).filter(|it| Some(*it) == rule.freshness)
        });
        self.verdict_under(by_rule, subject, checked, now)
    }

    /// Decides whether a listing page may be used. Each rule for a name that it shows, or would
    /// show, has a say.
    pub(crate) fn listing_verdict(
        &self,
        request: &ListRequest,
        page: &ListPage,
        checked: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Verdict {
        let is_shown = |rule: &FreshnessRule| {
            let name = self.record.name.overlap(&rule.path).unwrap_or_default();
            match name.strip_prefix(&request.prefix) {
                Some(_) if request.delimiter.is_none() => true,
                Some(rest) => !rest.contains('/') && !page.prefixes.contains(&format!("{name}/")),
                None => false,
            }
        };
        let own = self.with_rule(&request.prefix, |rule| rule.freshness);
        let strictest = self.freshness_rules.fold(&self.record.name, own, |strictest, rule| {
            let shown = rule.freshness.filter(|_| !self.has_index() && is_shown(rule));
            strictest.into_iter().chain(shown).reduce(Freshness::stricter)
        });
        let by_rule = strictest.filter(|it| it.stricter(self.record.freshness) == *it);
        self.verdict_under(by_rule, Subject::Listing, checked, now)
    }

    /// Returns the freshness of a file whose metadata is requested now.
    pub(crate) fn freshness_of(&self, key: &str) -> Freshness {
        self.with_rule(key, |rule| rule.freshness).unwrap_or(self.record.freshness)
    }

    /// Returns whether metadata about `key` of this age may be served while the store is
    /// unavailable.
    pub(crate) fn allows_stale(&self, key: &str, age: Duration) -> bool {
        let by_rule =
            self.freshness_rules.with_rule(&self.record.name, key, |it| it.stale_if_error);
        let Some(grace) = by_rule.or(self.record.stale_if_error) else { return false };
        match self.freshness_of(key) {
            Freshness::Immutable => true,
            Freshness::MaxAge(limit) => age <= limit.saturating_add(grace),
            Freshness::Always => age <= grace,
        }
    }

    /// Returns how long to wait for the store, if metadata about `key` of this age can stand in.
    pub(crate) fn fallback_timeout(&self, key: &str, age: Duration, now: UnixMillis) -> Duration {
        if self.allows_stale(key, age) { self.outage.timeout(now) } else { STALE_FALLBACK_TIMEOUT }
    }

    /// Returns the longest freshness and the longest `stale_if_error` of any file.
    pub(crate) fn longest_freshness(&self) -> (Duration, Duration) {
        let limit = |it: Freshness| it.lifetime(Duration::ZERO).unwrap_or_default();
        let own = (limit(self.record.freshness), self.record.stale_if_error.unwrap_or_default());
        self.freshness_rules.fold(&self.record.name, own, |(age, grace), rule| {
            (
                age.max(rule.freshness.map_or(age, limit)),
                grace.max(rule.stale_if_error.unwrap_or(grace)),
            )
        })
    }

    /// Applies `read` to the rule for `key`, if rules can change this mount's freshness.
    fn with_rule<T>(&self, key: &str, read: impl FnOnce(&FreshnessRule) -> Option<T>) -> Option<T> {
        let is_fixed = self.has_index() || self.record.freshness == Freshness::Always;
        if is_fixed { None } else { self.freshness_rules.with_rule(&self.record.name, key, read) }
    }

    fn verdict_under(
        &self,
        by_rule: Option<Freshness>,
        subject: Subject,
        checked: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Verdict {
        let verdict = verdict(Evidence {
            subject,
            checked,
            now,
            freshness: by_rule.unwrap_or(self.record.freshness),
            is_freshness_chosen: by_rule.is_some() || self.record.is_freshness_chosen,
            distrusted: self.distrusted_at().millis(),
            watermark: self.history.watermark.get().millis(),
        });
        match verdict.reason {
            Reason::Mount(it) if by_rule.is_some() => {
                Verdict { reason: Reason::Rule(it), ..verdict }
            }
            _ => verdict,
        }
    }
}
