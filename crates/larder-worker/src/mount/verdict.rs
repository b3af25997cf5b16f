// SPDX-License-Identifier: Apache-2.0
//! Decides whether cached metadata may be used, why, and for how long. The function is pure.
//!
//! A file follows its mount's freshness, unless it belongs to a table. The files that reveal a
//! commit are revalidated on each open. A Delta or Hudi reader lists the log before it reads the
//! entries, so that listing revalidates them all. The files that a known table never writes twice
//! are revalidated once a day, so that those removed by a vacuum do not stay readable.

use std::time::Duration;

use larder_core::{Freshness, UnixMillis, freshness::DEFAULT_MAX_AGE};

/// The maximum age of the metadata of a file that is never written twice.
pub(crate) const WRITE_ONCE_AGE_MAX: Duration = Duration::from_secs(86_400);
/// For how long a listing of a log revalidates its entries.
pub(crate) const LOG_LISTING_AGE_MAX: Duration = Duration::from_secs(5);
/// Metadata from further in the future was cached before the clock was reset.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// What cached metadata describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A file to which no rule of a table applies.
    File,
    /// A file that its table never writes twice.
    WriteOnceFile,
    /// An entry of a log that was listed recently.
    ListedLogEntry,
    /// A file that reveals a table's latest commit, or its absence.
    Commit,
    /// The absence of any other file.
    Absence,
    /// A listing page, or a directory.
    Listing,
}

/// Everything that the verdict depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence {
    pub(crate) subject: Subject,
    /// When the store was asked; `None` if the answer is known to need revalidation.
    pub(crate) checked: Option<UnixMillis>,
    pub(crate) now: UnixMillis,
    pub(crate) freshness: Freshness,
    /// Whether the user has set the freshness. No rule extends it then.
    pub(crate) is_freshness_chosen: bool,
    /// Until when any file of the mount may have changed unnoticed.
    pub(crate) distrusted: UnixMillis,
    /// Negative entries from before this time are stale: a newer file was seen on the mount.
    pub(crate) watermark: UnixMillis,
}

/// What has decided a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The file may have changed.
    MayHaveChanged,
    /// A file was seen that may be newer than this absence, and may name it.
    NewerFile,
    /// The mount's freshness.
    Mount(Freshness),
    /// The freshness that a rule has set for the path.
    Rule(Freshness),
    /// The rule for this kind of file of a table.
    Table(Freshness),
}

/// Whether cached metadata may be used without asking the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// For how much longer it may be used; `None` if it has expired.
    pub(crate) lifetime: Option<Duration>,
    pub(crate) reason: Reason,
}

impl Verdict {
    pub(crate) fn is_fresh(self) -> bool {
        self.lifetime.is_some()
    }
}

pub(crate) fn verdict(evidence: Evidence) -> Verdict {
    let Evidence { subject, checked, now, freshness, .. } = evidence;
    let Some(checked) = checked.filter(|checked| *checked > evidence.distrusted) else {
        return Verdict { lifetime: None, reason: Reason::MayHaveChanged };
    };
    if subject == Subject::Absence && checked < evidence.watermark {
        return Verdict { lifetime: None, reason: Reason::NewerFile };
    }
    let reason = match (subject, freshness) {
        (Subject::Commit, _) => Reason::Table(Freshness::Always),
        (Subject::ListedLogEntry, _) if freshness.allows(LOG_LISTING_AGE_MAX) => {
            Reason::Table(Freshness::MaxAge(LOG_LISTING_AGE_MAX))
        }
        (Subject::WriteOnceFile, Freshness::MaxAge(_)) if !evidence.is_freshness_chosen => {
            Reason::Table(Freshness::MaxAge(WRITE_ONCE_AGE_MAX))
        }
        // New files appear even if existing ones never change.
        (Subject::Absence | Subject::Listing, Freshness::Immutable) => {
            Reason::Mount(Freshness::MaxAge(DEFAULT_MAX_AGE))
        }
        _ => Reason::Mount(freshness),
    };
    let age = if checked.since(now) > CLOCK_SKEW_MAX { Duration::MAX } else { now.since(checked) };
    let lifetime = match reason {
        Reason::Mount(rule) | Reason::Rule(rule) | Reason::Table(rule) => rule.lifetime(age),
        Reason::MayHaveChanged | Reason::NewerFile => None,
    };
    Verdict { lifetime, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKED: i64 = 1_000_000;
    const MINUTE: Freshness = Freshness::MaxAge(Duration::from_secs(60));

    fn evidence(subject: Subject, freshness: Freshness, age_s: i64) -> Evidence {
        Evidence {
            subject,
            checked: Some(UnixMillis(CHECKED)),
            now: UnixMillis(CHECKED + 1_000 * age_s),
            freshness,
            is_freshness_chosen: false,
            distrusted: UnixMillis(0),
            watermark: UnixMillis(0),
        }
    }

    fn seconds(evidence: Evidence) -> Option<u64> {
        verdict(evidence).lifetime.map(|lifetime| lifetime.as_secs())
    }

    #[test]
    fn lifetime_is_what_remains_of_the_rule() {
        for (subject, freshness, age_s, expected) in [
            (Subject::File, MINUTE, 60, Some(0)),
            (Subject::File, MINUTE, 61, None),
            (Subject::File, MINUTE, -1, Some(60)),
            (Subject::File, MINUTE, -61, None),
            (Subject::File, Freshness::Immutable, -61, Some(u64::MAX)),
            (Subject::Absence, Freshness::Immutable, 61, None),
            (Subject::Listing, Freshness::Immutable, 20, Some(40)),
            (Subject::Commit, Freshness::Immutable, 0, None),
            (Subject::ListedLogEntry, MINUTE, 1, Some(4)),
            (Subject::WriteOnceFile, MINUTE, 400, Some(86_000)),
            (Subject::WriteOnceFile, Freshness::Always, 0, None),
        ] {
            let lifetime = seconds(evidence(subject, freshness, age_s));
            assert_eq!(lifetime, expected, "{subject:?}, {freshness:?}, {age_s} s");
        }
    }

    #[test]
    fn no_rule_extends_a_freshness_that_the_user_has_set() {
        use Subject::{Absence, Commit, File, ListedLogEntry, Listing, WriteOnceFile};
        for subject in [File, WriteOnceFile, ListedLogEntry, Commit, Absence, Listing] {
            let expired = evidence(subject, Freshness::MaxAge(Duration::from_secs(2)), 3);
            assert_eq!(seconds(Evidence { is_freshness_chosen: true, ..expired }), None);
        }
    }

    #[test]
    fn later_events_expire_even_immutable_metadata() {
        let [file, absence] =
            [Subject::File, Subject::Absence].map(|it| evidence(it, Freshness::Immutable, 1));
        let later = UnixMillis(CHECKED + 1);
        assert_eq!(seconds(Evidence { checked: None, ..file }), None);
        assert_eq!(seconds(Evidence { distrusted: later, ..file }), None);
        assert_eq!(seconds(Evidence { watermark: later, ..absence }), None);
        assert!(verdict(Evidence { watermark: later, ..file }).is_fresh());
    }
}
