// SPDX-License-Identifier: Apache-2.0
//! Names that exist in a store but are skipped by its listings. Each counts as a job failure unless
//! the job's filters exclude it anyway.

use std::collections::{BTreeMap, BTreeSet};

use larder_core::{ErrorKind, FileStatus};
use larder_protocol::wire::job::{ERRORS_MAX, JobError};

use crate::{
    location::{directory::Location, listing::ListingPage},
    select::filter::{Filter, Selection},
};

/// For each reason, the number of skipped names and the most recent ones.
pub(crate) type SkippedNames = BTreeMap<String, (u64, Vec<String>)>;

impl Location {
    /// Returns the names that the store has skipped so far. Local directories report them with each
    /// page instead.
    pub(crate) fn skipped_names(&self) -> SkippedNames {
        let Self::Mount { filesystem, directory, .. } = self else { return SkippedNames::new() };
        if self.is_directory() {
            return SkippedNames::new();
        }
        let reasons = filesystem.skipped_names(&directory.mount).into_iter();
        reasons.map(|reason| (reason.why, (reason.occurrences, reason.latest))).collect()
    }

    /// Returns a failure for each name that was skipped while `page` was listed.
    pub(crate) fn skipped_since(
        &self,
        before: &SkippedNames,
        page: &ListingPage,
        filter: &Filter,
    ) -> Vec<JobError> {
        let prefix = self.prefix();
        let fault = |why: &str, name: &str| JobError {
            path: String::new(),
            kind: ErrorKind::Unsupported,
            why: format!("names that {why} are left out: {name}"),
        };
        let is_missed = |name: &str, status| {
            // Search for `prefix` anywhere in the name, because the store may prepend its own
            // prefix to the key.
            name.split_once(prefix).is_some_and(|(_, path)| !is_filtered(filter, path, status))
        };
        let omitted = page.omitted.iter().filter(|it| is_missed(&it.name, it.status.as_ref()));
        let mut names: BTreeSet<(&str, &str)> = omitted.map(|it| (it.why, &*it.name)).collect();
        let now = self.skipped_names();
        let mut faults = Vec::new();
        for (why, (count, latest)) in &now {
            let count = count.saturating_sub(before.get(why).map_or(0, |(count, _)| *count));
            let new = latest.iter().take(usize::try_from(count).unwrap_or(usize::MAX));
            names.extend(new.filter(|name| is_missed(name, None)).map(|name| (&**why, &**name)));
            if count > latest.len() as u64 {
                faults.push(fault(why, "too many files to show"));
            }
        }
        faults.extend(
            names.iter().nth(ERRORS_MAX).map(|(why, _)| fault(why, "too many files to show")),
        );
        let file_list = names.into_iter().take(ERRORS_MAX);
        faults.extend(file_list.map(|(why, name)| fault(why, &self.display_name(name))));
        faults
    }

    /// Returns whether a skipped-name failure refers to `key` or a name under it.
    pub(crate) fn is_skipped_by(&self, key: &str, fault: &JobError) -> bool {
        let name = format!("left out: {}", self.display_name(&format!("{}{key}", self.prefix())));
        let rest = fault.why.split_once(&name).filter(|_| fault.path.is_empty());
        rest.is_some_and(|(_, rest)| rest.is_empty() || rest.starts_with('/'))
    }

    /// Formats a store-level name for display.
    fn display_name(&self, name: &str) -> String {
        let mount = self.mount().map_or_else(|| "/".to_owned(), |mount| mount.directory());
        format!("{mount}{}", name.escape_debug())
    }
}

/// Returns whether the filters exclude an unlistable name. Directory names end with a slash; a
/// dangling link may have pointed to a directory.
fn is_filtered(filter: &Filter, path: &str, status: Option<&FileStatus>) -> bool {
    match path.ends_with('/') {
        true => filter.excludes_directory(path),
        false => {
            filter.select(path, status) == Selection::Excluded || filter.excludes_as_directory(path)
        }
    }
}
