// SPDX-License-Identifier: Apache-2.0
//! Compares a history with the consistency rules in `docs/concepts.md`.
//!
//! The store's states of a file are numbered. Each rule gives the oldest one that an answer may
//! show. An answer is explained by the oldest allowed state that has its value.

use std::{collections::BTreeMap, time::Duration};

use larder_core::{ErrorKind, Freshness};

use crate::{
    history::{
        Answer, FileState, History, Moment, NodeIndex, Notification, Operation, Request, Value,
    },
    layout::Role,
    run::Settings,
};

/// The ages that the manual allows: by default, for an entry of a Delta log, and for a file that is
/// never written twice.
const DEFAULT_AGE_MAX: Duration = Duration::from_secs(60);
const LOG_ENTRY_AGE_MAX: Duration = Duration::from_secs(5);
const WRITE_ONCE_AGE_MAX: Duration = Duration::from_secs(86_400);
/// How much of the history before a violation is printed.
const EXCERPT_MS: u64 = 3_000;

/// A request whose result the model does not allow.
pub(crate) struct Violation {
    pub(crate) reason: String,
    key: &'static str,
    /// From the change that was missed to the end of the request.
    span: (Moment, Moment),
}

/// Why the model does not allow one answer.
struct Mismatch {
    key: &'static str,
    /// The time of the change that was missed, or else the start of the request.
    since: Moment,
    reason: &'static str,
}

/// The oldest state that a rule allows, and the rule.
type Bound = (usize, &'static str);

/// One process of a node, as a reader of one key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Viewer {
    node: NodeIndex,
    /// Which of the node's processes it is.
    run: u32,
    key: &'static str,
}

struct Checker<'a> {
    settings: &'a Settings,
    history: &'a History,
    /// When each answer was given, and the state that explains it.
    shown: BTreeMap<Viewer, Vec<(Moment, usize)>>,
}

impl Viewer {
    fn of(request: &Request, key: &'static str) -> Self {
        Self { node: request.node, run: request.run, key }
    }
}

impl Violation {
    /// Returns the faults, and the events of the file around the missed change and the request.
    pub(crate) fn excerpt(&self, history: &History) -> String {
        let (start, end) = self.span;
        history.describe(|at, key| {
            let is_near = at.ms.abs_diff(start.ms) < 500 || at.ms + EXCERPT_MS > end.ms;
            let is_about = key
                .strip_prefix('/')
                .map_or(key == self.key, |prefix| self.key.starts_with(prefix));
            at <= end && (key.is_empty() || is_near && is_about)
        })
    }
}

/// Returns the first violation in a history.
pub(crate) fn check(settings: &Settings, history: &History) -> Result<(), Violation> {
    let mut checker = Checker { settings, history, shown: BTreeMap::new() };
    let mut requests: Vec<_> = history.requests.iter().enumerate().collect();
    requests.sort_by_key(|(_, request)| request.end.as_ref().map(|(at, _)| *at));
    requests.into_iter().try_for_each(|(number, request)| {
        let end = request.end.as_ref().map_or(request.begin, |(at, _)| *at);
        checker.check_request(request).map_err(|Mismatch { key, since, reason }| Violation {
            reason: format!("{reason}: request #{number}, {key}"),
            key,
            span: (since, end),
        })
    })
}

impl Checker<'_> {
    fn check_request(&mut self, request: &Request) -> Result<(), Mismatch> {
        let fault = |reason| Err(Mismatch { key: request.key, since: request.begin, reason });
        let Some((end, result)) = &request.end else {
            return if request.is_lost { Ok(()) } else { fault("no response") };
        };
        let history = self.history;
        let during = |key| {
            &history.states[key][history.newest(key, request.begin)..=history.newest(key, *end)]
        };
        match result {
            Ok(Answer::Cached(values) | Answer::Current(values)) => {
                // If the store fails, a listing falls back to a page that is still fresh.
                let may_fall_back = matches!(request.operation, Operation::List(..))
                    && history.met_store_error(request, *end);
                let is_current = matches!(result, Ok(Answer::Current(_))) && !may_fall_back;
                values.iter().try_for_each(|&(key, value)| {
                    self.check_value(request, *end, key, value, is_current)
                })
            }
            Ok(Answer::Replaced(key, old, _)) if !during(key).iter().any(|it| it.value == *old) => {
                fault("rule 6, a write rested on an old answer")
            }
            Ok(Answer::Refused(key, old)) if during(key).iter().all(|it| it.value == *old) => {
                fault("rule 6, a refusal rested on an old answer")
            }
            Ok(Answer::Corrupt(_)) => fault("wrong bytes"),
            Ok(answer) => {
                if let Some((key, state)) = self.changed_state(request, answer) {
                    let shown = self.shown.entry(Viewer::of(request, key)).or_default();
                    shown.push((*end, state));
                }
                Ok(())
            }
            Err(ErrorKind::Unavailable) if history.met_store_error(request, *end) => Ok(()),
            Err(ErrorKind::Stale) => {
                let bounds = self.bounds(request, request.key, Some(0), *end);
                let (oldest, _) = bounds.into_iter().max().unwrap_or_default();
                let (_, of_names) = self.ages_of_mount();
                let fresh_since = before(request.begin, of_names);
                match history.may_be_stale(request, fresh_since, *end, oldest) {
                    true => Ok(()),
                    false => Err(Mismatch {
                        key: request.key,
                        since: history.states[request.key][oldest].since,
                        reason: "stale",
                    }),
                }
            }
            Err(_) => fault("an error without a cause"),
        }
    }

    fn check_value(
        &mut self,
        request: &Request,
        end: Moment,
        key: &'static str,
        value: Value,
        is_current: bool,
    ) -> Result<(), Mismatch> {
        let history = self.history;
        let states = &self.history.states[key];
        let mut bounds = self.bounds(request, key, value, end);
        if is_current {
            bounds.push((history.newest(key, request.begin), "rule 6, the answer was cached"));
        }
        let (oldest, rule) = bounds.into_iter().max().unwrap_or_default();
        let state = (oldest..=history.newest(key, end)).find(|it| states[*it].value == value);
        let state = state.ok_or(Mismatch { key, since: states[oldest].since, reason: rule })?;
        self.shown.entry(Viewer::of(request, key)).or_default().push((end, state));
        Ok(())
    }

    fn bounds(
        &self,
        request: &Request,
        key: &'static str,
        value: Value,
        end: Moment,
    ) -> Vec<Bound> {
        let history = self.history;
        let commit = self.settings.layout.commit();
        let reaches = |from, at| history.reaches(from, at, request.node, request.begin);
        let expired = before(request.begin, self.age_max(request, key, value, end));
        let mut bounds = vec![(history.newest(key, expired), "rule 2, older than the freshness")];
        for other in &history.requests {
            let Some((at, Ok(answer))) = &other.end else { continue };
            if *at > request.begin {
                continue;
            }
            if let Some((changed, state)) = self.changed_state(other, answer)
                && changed == key
                && reaches(other.node, *at)
            {
                bounds.push((state, "rule 1 or 5, an acknowledged change is missing"));
            }
            // Rule 1 covers the files of a table that is written through Larder.
            if let Some((_, value @ Some(length))) =
                other.shown().iter().find(|(shown, _)| *shown == commit)
                && history.commits[length] == key
                && !matches!(request.operation, Operation::List(..))
                && let Some(written) = history.states[commit].iter().find(|it| it.value == *value)
                && written.writer.is_none()
                && !history.may_miss_commit(request.node, other.node, commit, written.since, *at)
            {
                bounds.push((1, "rule 4, a file that a commit names is missing"));
            }
        }
        for Notification { node, begin, end, .. } in
            history.notifications.iter().filter(|it| it.key == key)
        {
            // A notification does not wait for slow peers.
            let end =
                if *node == request.node { *end } else { Moment { ms: end.ms + 100, ..*end } };
            if reaches(*node, end) {
                bounds.push((history.newest(key, *begin), "rule 2, a notification had no effect"));
            }
        }
        let shown = self.shown.get(&Viewer::of(request, key)).into_iter().flatten();
        let shown = shown.filter(|(at, _)| *at < request.begin);
        bounds.extend(shown.map(|(_, state)| (*state, "rule 3, older than an earlier answer")));
        bounds
    }

    /// Returns the key and the first state that an acknowledged change can have produced.
    fn changed_state(&self, request: &Request, answer: &Answer) -> Option<(&'static str, usize)> {
        let (Answer::Changed(key, value) | Answer::Replaced(key, _, value)) = answer else {
            return None;
        };
        let is_result = |it: &FileState| {
            it.since > request.begin && it.writer == Some(request.node) && it.value == *value
        };
        let state = self.history.states[key].iter().position(is_result);
        Some((key, state.expect("an acknowledged change has reached the store")))
    }

    /// Returns how old an answer with this value may be by rule 2 (`docs/tables.md`).
    fn age_max(&self, request: &Request, key: &str, value: Value, end: Moment) -> Duration {
        let (of_files, of_names) = self.ages_of_mount();
        let role = self.settings.layout.role(key);
        let age = match (request.operation, role, value) {
            (Operation::List(..), ..) if request.key.contains("/_delta_log/") => Duration::ZERO,
            // A lookup also ends at a directory that is missing.
            (Operation::List(..), ..) | (Operation::Lookup, _, None) => of_names,
            (_, Role::Plain | Role::WriteOnce, None) => of_names,
            (_, Role::Pointer, _) | (_, Role::LogEntry | Role::CatalogTarget, None) => {
                Duration::ZERO
            }
            (_, Role::LogEntry, _) => of_files.min(LOG_ENTRY_AGE_MAX),
            (_, Role::WriteOnce | Role::CatalogTarget, _) if self.settings.freshness.is_none() => {
                WRITE_ONCE_AGE_MAX
            }
            (_, Role::Plain | Role::WriteOnce | Role::CatalogTarget, _) => of_files,
        };
        // While the store fails, only the mount's freshness counts.
        if self.history.met_store_error(request, end) { age.max(of_files) } else { age }
    }

    /// Returns the mount's freshness for files, and for listings and absences.
    fn ages_of_mount(&self) -> (Duration, Duration) {
        let of_files = match self.settings.freshness.unwrap_or_default() {
            Freshness::MaxAge(limit) => limit,
            Freshness::Always => Duration::ZERO,
            Freshness::Immutable => Duration::MAX,
        };
        (of_files, if of_files == Duration::MAX { DEFAULT_AGE_MAX } else { of_files })
    }
}

/// Returns the last moment that is older than `age`, which nodes measure in whole milliseconds.
fn before(at: Moment, age: Duration) -> Moment {
    match age.as_millis() {
        0 => at,
        ms => Moment { ms: u128::from(at.ms).saturating_sub(ms + 1) as u64, sequence: 0 },
    }
}
