// SPDX-License-Identifier: Apache-2.0
//! Whether a file need not be copied. The first rule that decides counts, and those that cost
//! nothing come first: what listings and the ledger tell, then a look at both files, then bytes.

use std::time::Duration;

use larder_core::{Error, Result, Status, UnixMillis};
use larder_protocol::wire::job::Sameness;

use crate::{
    compare::same_bytes,
    ledger::{Print, print},
    metadata::{date, written},
    place::{Entry, Place},
    step::Errand,
    sums,
};

/// A copy is later than its source by so much at least where the clocks of two stores differ.
pub(crate) const CLOCKS: Duration = Duration::from_secs(2);

/// What a file at the destination is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Another one.
    Differs,
    /// A copy, by what the next listings tell again, or by dates, which prove nothing.
    Same,
    /// A copy; the ledger saves the next run finding that out.
    FoundSame,
}

/// What may show that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Proof {
    pub(crate) by_date: bool,
    pub(crate) chosen: Option<Sameness>,
}

impl Proof {
    /// Where the ledger knows other versions, one of the two has changed whatever its date is.
    fn believes_dates(self, known: Option<Print>) -> bool {
        self.by_date && self.chosen.is_none() && known.is_none()
    }

    /// What listings tell; `None`: they leave it open.
    fn by_listings(self, from: &Status, to: &Status, known: Option<Print>) -> Option<Verdict> {
        if self.chosen == Some(Sameness::Name) {
            return Some(Verdict::Same);
        }
        if from.length != to.length {
            return Some(Verdict::Differs);
        }
        let is_known = known.is_some() && known == print(&from.version, &to.version);
        // Two MD5s that differ leave it to a look: the tag of an encrypted object is no MD5.
        let are_md5 = sums::is_md5(from.version.as_str()) && sums::is_md5(to.version.as_str());
        let is_later = !are_md5 && to.modified.since(written(from)) > CLOCKS;
        let is_same = self.chosen == Some(Sameness::Length)
            || from.length == 0
            || (is_known && self.chosen.is_none())
            || sums::have_one_tag(from, to)
            || (is_later && self.believes_dates(known));
        is_same.then_some(Verdict::Same)
    }
}

impl Errand {
    /// What lies at the place of a file's copy.
    ///
    /// # Errors
    /// `Stale` where it is a newer file that somebody else wrote during the job.
    pub(crate) async fn judge(
        &self,
        from: &Entry,
        place: &Place,
        to: &Entry,
        known: Option<Print>,
    ) -> Result<Verdict> {
        // Another node may have copied it, or this one before a crash.
        let is_recent = self.is_recent(&to.status) && written(&to.status) > written(&from.status);
        let verdict = match self.proof.by_listings(&from.status, &to.status, known) {
            Some(verdict) => verdict,
            None => {
                let (one, other) =
                    tokio::try_join!(self.from.described(from), place.described(to))?;
                let reads = is_recent || self.proof.chosen == Some(Sameness::Checksum);
                let by_date = self.proof.believes_dates(known);
                let is_same = match sums::agree(&one, &other) {
                    Some(agree) => agree,
                    None if by_date && have_one_date(&one, &other) => true,
                    None if by_date && other.modified.since(written(&one)) > CLOCKS => {
                        return Ok(Verdict::Same);
                    }
                    None => reads && same_bytes(self, from, place, to).await?,
                };
                if is_same { Verdict::FoundSame } else { Verdict::Differs }
            }
        };
        if verdict == Verdict::Differs && is_recent {
            return Err(kept(place, &to.key));
        }
        Ok(verdict)
    }

    /// Whether a file was written since the job began.
    pub(crate) fn is_recent(&self, status: &Status) -> bool {
        written(status) > self.began
    }
}

/// Says that a file of somebody else stays.
pub(crate) fn kept(place: &Place, key: &str) -> Error {
    let name = place.name(key);
    Error::stale(format!("somebody wrote {name} during the job; it stays until the next run"))
}

fn have_one_date(one: &Status, other: &Status) -> bool {
    let [one, other] = [one, other].map(|status| UnixMillis::from_system_time(date(status)));
    one == other
}

#[cfg(test)]
mod tests {
    use larder_core::Version;

    use super::{
        Verdict::{Differs, Same},
        *,
    };

    const SUM: &str = "9e107d9d372bb6826bd81d3542a419d6";
    const OTHER_SUM: &str = "0e107d9d372bb6826bd81d3542a419d6";

    fn file(length: u64, version: &str, modified: i64) -> Status {
        let (version, modified) = (Version::new(version), UnixMillis(modified));
        Status { length, version, modified, attributes: None, execute_bits: 0 }
    }

    #[test]
    fn lengths_then_the_ledger_then_checksums_then_dates() {
        let (sync, source) = (Proof { by_date: true, chosen: None }, file(5, SUM, 100_000));
        let (copy, by) =
            (Proof { by_date: false, ..sync }, |it| Proof { chosen: Some(it), ..sync });
        let noted = print(&source.version, &Version::new("noted"));
        for (proof, to, known, expected) in [
            (sync, file(6, SUM, 200_000), None, Some(Differs)),
            (copy, file(5, SUM, 0), None, Some(Same)),
            (copy, file(5, "noted", 0), noted, Some(Same)),
            (sync, file(5, "other", 103_000), None, Some(Same)),
            (sync, file(5, "other", 103_000), noted, None),
            (sync, file(5, "other", 102_000), None, None),
            (copy, file(5, "other", 103_000), None, None),
            (sync, file(5, OTHER_SUM, 103_000), None, None),
            (by(Sameness::Checksum), file(5, "noted", 103_000), noted, None),
            (by(Sameness::Length), file(5, OTHER_SUM, 0), None, Some(Same)),
            (by(Sameness::Name), file(6, OTHER_SUM, 0), None, Some(Same)),
        ] {
            assert_eq!(proof.by_listings(&source, &to, known), expected, "{proof:?} {to:?}");
        }
    }

    #[test]
    fn an_old_date_on_a_new_local_file_fools_nobody() {
        // Dated a second after 1970, changed after 200.
        let source = file(5, "3b9aca00-5-10-2e90edd000", 1_000);
        let sync = Proof { by_date: true, chosen: None };
        assert_eq!(sync.by_listings(&source, &file(5, SUM, 100_000), None), None);
        assert_eq!(sync.by_listings(&source, &file(5, SUM, 300_000), None), Some(Same));
    }
}
