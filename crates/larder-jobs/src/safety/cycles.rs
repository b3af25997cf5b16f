// SPDX-License-Identifier: Apache-2.0
//! Rejects concurrent moves that form a cycle, such as `a` to `b` and `b` to `a`.
//!
//! A move deletes a source file once the destination lists its copy. In a cycle that copy is the
//! source of another move, which deletes it too, so the file would be lost.
//!
//! Locations are compared by their URIs without the endpoint, so that two mounts of one bucket are
//! one location even at two addresses.

use larder_core::{Error, Result};
use larder_protocol::{
    member::WorkerId,
    wire::job::{CopySpec, Job, JobKind},
};

use crate::{
    location::directory::is_local, safety::nesting::canonical_location, task::context::JobContext,
};

/// The source and the destination of a move.
#[derive(Debug, Clone)]
pub(crate) struct Move {
    id: String,
    from: Directory,
    to: Directory,
}

#[derive(Debug, Clone)]
struct Directory {
    /// Ends with a slash.
    uri: String,
    /// The only node that has the directory, if it is a local one.
    node: Option<WorkerId>,
}

impl Move {
    /// Returns the source and destination of a job that moves files.
    pub(crate) fn ends(job: &Job) -> Option<[&str; 2]> {
        match &job.work {
            JobKind::Copy(CopySpec { from, to, moves: true, .. }) if !job.options.is_dry_run => {
                Some([from, to])
            }
            _ => None,
        }
    }

    /// Resolves the locations of a job. Returns `None` if it moves nothing.
    pub(crate) async fn of(context: &JobContext) -> Option<Self> {
        let job = &context.job;
        let resolve = async |name: &str| {
            let by_name = |_| format!("{}/", name.trim_end_matches('/'));
            let uri = canonical_location(name, context)
                .await
                .map_or_else(by_name, |location| location.uri);
            Directory { node: (job.is_local && is_local(&uri)).then_some(job.node), uri }
        };
        let [from, to] = Self::ends(job)?;
        Some(Self { id: job.id.clone(), from: resolve(from).await, to: resolve(to).await })
    }

    /// Checks that no chain of the `other` moves leads from this move's destination to its source.
    pub(crate) fn check_no_cycle(&self, mut others: Vec<Self>) -> Result<()> {
        let mut reached = vec![self.to.clone()];
        while let Some(location) = reached.pop() {
            for next in others.extract_if(.., |other| other.from.overlaps(&location)) {
                if next.to.overlaps(&self.from) {
                    return Err(Error::invalid(format!(
                        "job {} moves files back to this job's source, so together they would \
                         remove both copies; run one after the other",
                        next.id
                    )));
                }
                reached.push(next.to);
            }
        }
        Ok(())
    }
}

impl Directory {
    fn overlaps(&self, other: &Self) -> bool {
        self.node.zip(other.node).is_none_or(|(one, other)| one == other)
            && (self.uri.starts_with(&other.uri) || other.uri.starts_with(&self.uri))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_moves_that_lead_back_to_the_source_are_rejected() {
        let new = |(from, to): &(&str, &str)| Move {
            id: format!("{from}{to}"),
            from: Directory { uri: format!("s3://m/{from}/"), node: None },
            to: Directory { uri: format!("s3://m/{to}/"), node: None },
        };
        let is_allowed = |active: &[(&str, &str)]| {
            new(&("a", "b")).check_no_cycle(active.iter().map(new).collect()).is_ok()
        };
        assert!(is_allowed(&[("a", "b"), ("b", "c"), ("c", "b"), ("d", "a"), ("bb", "a")]));
        assert!(!is_allowed(&[("b", "a")]));
        assert!(!is_allowed(&[("b/x", "a/x")]));
        assert!(!is_allowed(&[("c", "a"), ("b", "c")]));
    }
}
