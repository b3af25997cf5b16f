// SPDX-License-Identifier: Apache-2.0
//! Decides whether a file can be skipped because its copy is identical. The first conclusive check
//! wins, cheapest first: listings and the ledger, then the metadata of both files, then their
//! content.

use larder_core::{ErrorKind, FileStatus, Result, UnixMillis};
use larder_protocol::wire::job::SkipCriterion;

use crate::{
    location::{
        directory::{Entry, Location, concurrent_write_error},
        metadata::{date, permissions, written_at},
    },
    state::ledger::{VersionDigest, confirms, presumed_digest},
    transfer::{
        checksums::{self, ChecksumVerifier},
        compare::{has_checksum, has_multipart_etag, same_bytes, same_ends},
        copier::{Copier, MatchPolicy},
        multipart_etag::MultipartEtagVerifier,
    },
};

/// Files up to this size are compared by content. Two small files can be written within one clock
/// tick, so equal timestamps prove little.
const COMPARED_MAX: u64 = 8 << 20;
/// The start of 1990. Earlier modification times are not trusted, because reproducible builds give
/// all files a fixed date such as 1970, 1980 or 1985.
const REAL_DATES_FROM: UnixMillis = UnixMillis(631_152_000_000);

/// Whether a destination file matches its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MatchResult {
    /// The files differ.
    Differs,
    /// The files are identical, and the listings alone will show this in later runs too.
    Same,
    /// The files were found identical by comparing metadata or content. The ledger records this, so
    /// that the next run can skip the comparison.
    FoundSame,
    /// The files match by timestamp and sampled content, which is sufficient only for `sync`.
    Presumed,
}

/// A source file and the existing file at its destination.
struct Pair<'a> {
    source: Side<'a>,
    copy: Side<'a>,
    /// The versions that the ledger has recorded.
    known: Option<VersionDigest>,
    /// Whether equal dates are not enough.
    must_read: bool,
}

/// One file of a [`Pair`].
#[derive(Clone, Copy)]
struct Side<'a> {
    location: &'a Location,
    /// The file as it was listed.
    file: &'a Entry,
    /// Its status with all attributes.
    full: &'a FileStatus,
}

impl<'a> Pair<'a> {
    /// Returns a file in a local directory, which is cheap to read, with the verifier that `of`
    /// makes from the other file's status.
    fn verifiable_side<V>(&self, of: fn(&FileStatus) -> Option<V>) -> Option<(Side<'a>, V)> {
        let sides = [(self.source, self.copy), (self.copy, self.source)];
        let mut local = sides.into_iter().filter(|(side, _)| side.location.is_directory());
        local.find_map(|(side, other)| Some((side, of(other.full)?)))
    }
}

impl MatchPolicy {
    /// Returns whether matching modification times show that the files are identical. Matching
    /// times prove nothing if the ledger has recorded other versions, because one of the files has
    /// then changed regardless of its timestamp.
    fn by_dates(self, from: &FileStatus, to: &FileStatus, known: Option<VersionDigest>) -> bool {
        let [one, other] = [from, to].map(|status| UnixMillis::from_system_time(date(status)));
        let counts = self.by_date && self.chosen.is_none() && known.is_none();
        counts && from.length > COMPARED_MAX && one == other && one >= REAL_DATES_FROM
    }

    /// Compares two files using only listings and the ledger. Returns `None` if that is
    /// inconclusive.
    fn by_listings(
        self,
        from: &FileStatus,
        to: &FileStatus,
        known: Option<VersionDigest>,
    ) -> Option<MatchResult> {
        if self.chosen == Some(SkipCriterion::Name) {
            return Some(MatchResult::Same);
        }
        if from.length != to.length {
            return Some(MatchResult::Differs);
        }
        let is_presumed = known.is_some() && known == presumed_digest(from, &to.version);
        let is_known = confirms(known, from, to) || (is_presumed && self.by_date);
        // If a file was rewritten since its ledger entry, equal ETags are not enough, because its
        // mode may have changed.
        let has_changed = known.is_some() && !is_known;
        let has_link = from.is_link() || to.is_link();
        let is_same = (self.chosen == Some(SkipCriterion::Length) && !has_link)
            || (is_known && self.chosen.is_none())
            || (checksums::have_same_etag(from, to) && !has_changed);
        is_same.then_some(MatchResult::Same)
    }
}

impl Copier {
    /// Compares a source file with the existing file at its destination. Their attributes count
    /// whenever the listings do not decide, and always for a move and for `--checksum`.
    ///
    /// Fails with `Stale` if the destination is a newer file that another writer created during the
    /// job.
    pub(crate) async fn match_existing(
        &self,
        from: &Entry,
        location: &Location,
        to: &Entry,
        known: Option<VersionDigest>,
    ) -> Result<MatchResult> {
        // A recent destination file is not necessarily a conflict: another node, or this node
        // before a crash, may have copied it.
        let is_recent = self.task.is_recent(location, &to.status)
            && written_at(&to.status) > written_at(&from.status);
        let is_thorough = self.moves || self.match_policy.chosen == Some(SkipCriterion::Checksum);
        let result = match self.match_policy.by_listings(&from.status, &to.status, known) {
            _ if from.is_marker() && to.is_marker() && self.task.file_list.is_none() => {
                MatchResult::Same
            }
            Some(result) if result == MatchResult::Differs || !is_thorough => result,
            by_listings => {
                let (one, other) =
                    tokio::try_join!(self.task.from.full_status(from), location.full_status(to))?;
                let full_source = Entry { key: from.key.clone(), status: one };
                let full_copy = Entry { key: to.key.clone(), status: other };
                let comparison = Box::pin(self.carrier.compare(&full_source, &full_copy)).await?;
                let pair = Pair {
                    source: Side {
                        location: &self.task.from,
                        file: from,
                        full: &full_source.status,
                    },
                    copy: Side { location, file: to, full: &full_copy.status },
                    known,
                    must_read: is_recent
                        || self.match_policy.chosen == Some(SkipCriterion::Checksum),
                };
                match by_listings {
                    _ if !comparison.differences().is_empty() => MatchResult::Differs,
                    Some(result) => result,
                    None => self.examine_if_readable(&pair).await?,
                }
            }
        };
        if result == MatchResult::Differs && is_recent {
            return Err(concurrent_write_error(location, &to.key));
        }
        Ok(result)
    }

    /// Like [`Self::examine`], but tolerates an archived object, which can only be replaced.
    async fn examine_if_readable(&self, pair: &Pair<'_>) -> Result<MatchResult> {
        match self.examine(pair).await {
            Err(error) if error.kind() == ErrorKind::Denied => match self.dates_match(pair) {
                true => Ok(MatchResult::Presumed),
                false => Ok(MatchResult::Differs),
            },
            examined => examined,
        }
    }

    /// Compares two files of equal length by metadata, then by content if that is cheaper than a
    /// copy or `must_read` is set.
    async fn examine(&self, pair: &Pair<'_>) -> Result<MatchResult> {
        let Pair { source, copy, must_read, .. } = *pair;
        let task = &self.task;
        let are_local = source.location.is_directory() && copy.location.is_directory();
        let is_same = if self.kinds_differ(source.full, copy.location, copy.full) {
            false
        } else if let Some(agree) = checksums::agree(source.full, copy.full) {
            agree
        } else if source.full.length == 0 || checksums::have_same_etag(source.full, copy.full) {
            true
        } else if let Some((local, verifier)) = pair.verifiable_side(ChecksumVerifier::of) {
            has_checksum(task, local.location, local.file, verifier).await?
        } else if !are_local
            && self.dates_match(pair)
            && same_ends(task, source.file, copy.location, copy.file).await?
        {
            return Ok(MatchResult::Presumed);
        } else if let Some((local, verifier)) = pair.verifiable_side(MultipartEtagVerifier::of)
            && has_multipart_etag(task, local.location, local.file, verifier).await?
        {
            true
        } else if must_read || are_local || source.full.length <= COMPARED_MAX {
            same_bytes(task, source.file, copy.location, copy.file).await?
        } else {
            false
        };
        Ok(if is_same { MatchResult::FoundSame } else { MatchResult::Differs })
    }

    fn dates_match(&self, pair: &Pair<'_>) -> bool {
        !pair.must_read && self.match_policy.by_dates(pair.source.full, pair.copy.full, pair.known)
    }

    /// Whether copying a file again would make its copy a link or a program, or no longer one.
    fn kinds_differ(&self, from: &FileStatus, location: &Location, to: &FileStatus) -> bool {
        // In a local directory, an object that represents a link becomes one only with `--links`.
        if to.is_link() != (from.is_link() && (self.task.options.links || !location.is_directory()))
        {
            return true;
        }
        permissions(to).is_none() && permissions(from).is_some_and(|mode| mode & 0o100 != 0)
    }
}

/// Returns whether two names refer to the same local file.
pub(crate) fn is_one_file(one: &FileStatus, other: &FileStatus) -> bool {
    let has_inode =
        larder_ufs::Fingerprint::parse(&one.version).is_some_and(|it| it.inode().is_some());
    has_inode && one.version == other.version
}

#[cfg(test)]
mod tests {
    use larder_core::Version;

    use super::{
        MatchResult::{Differs, Same},
        *,
    };
    use crate::state::ledger::version_digest;

    const SUM: &str = "9e107d9d372bb6826bd81d3542a419d6";
    const OTHER_SUM: &str = "0e107d9d372bb6826bd81d3542a419d6";

    fn file(length: u64, version: &str, modified: i64) -> FileStatus {
        let version = Version::new(version);
        let modified = UnixMillis(modified);
        FileStatus { length, version, modified, attributes: None, execute_bits: 0 }
    }

    #[test]
    fn listings_match_by_length_ledger_and_checksum_but_not_date() {
        let sync = MatchPolicy { by_date: true, chosen: None };
        let source = file(5, SUM, 100_000);
        let copy = MatchPolicy { by_date: false, ..sync };
        let by = |it| MatchPolicy { chosen: Some(it), ..sync };
        let noted = version_digest(&source.version, &Version::new("noted"));
        for (policy, to, known, expected) in [
            (sync, file(6, SUM, 200_000), None, Some(Differs)),
            (copy, file(5, SUM, 0), None, Some(Same)),
            (copy, file(5, "noted", 0), noted, Some(Same)),
            (sync, file(5, "other", 103_000), None, None),
            (sync, file(5, "other", 103_000), noted, None),
            (sync, file(5, "other", 102_000), None, None),
            (copy, file(5, "other", 103_000), None, None),
            (sync, file(5, OTHER_SUM, 103_000), None, None),
            (by(SkipCriterion::Checksum), file(5, "noted", 103_000), noted, None),
            (by(SkipCriterion::Length), file(5, OTHER_SUM, 0), None, Some(Same)),
            (by(SkipCriterion::Name), file(6, OTHER_SUM, 0), None, Some(Same)),
        ] {
            assert_eq!(policy.by_listings(&source, &to, known), expected, "{policy:?} {to:?}");
        }
    }

    #[test]
    fn only_the_real_date_of_a_large_file_counts() {
        const DATE: i64 = 1_700_000_000_123;
        let sync = MatchPolicy { by_date: true, chosen: None };
        let noted = version_digest(&Version::new("a"), &Version::new("b"));
        for (policy, length, dates, known, expected) in [
            (sync, COMPARED_MAX + 1, [DATE, DATE], None, true),
            (sync, COMPARED_MAX + 1, [DATE, DATE + 5_000], None, false),
            (sync, COMPARED_MAX + 1, [DATE, DATE], noted, false),
            (sync, COMPARED_MAX + 1, [1_000, 1_000], None, false),
            (sync, COMPARED_MAX, [DATE, DATE], None, false),
            (MatchPolicy { by_date: false, ..sync }, COMPARED_MAX + 1, [DATE, DATE], None, false),
        ] {
            let [from, to] = dates.map(|date| file(length, "v", date));
            assert_eq!(policy.by_dates(&from, &to, known), expected, "{length} {dates:?}");
        }
    }
}
