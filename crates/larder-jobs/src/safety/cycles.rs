// SPDX-License-Identifier: Apache-2.0
//! Rejects concurrent moves that form a cycle, such as `a` to `b` and `b` to `a`.
//!
//! A move deletes a source file once the destination lists its copy. In a cycle that copy is the
//! source of another move, which deletes it too, so the file would be lost.

use larder_core::{Error, Result};
use larder_protocol::wire::job::{CopySpec, Job, JobKind};

use crate::location::directory::is_local;

/// The source and the destination of a move. Each ends with a slash.
#[derive(Debug, Clone)]
pub(crate) struct Move {
    id: String,
    from: String,
    to: String,
}

impl Move {
    /// Returns `None` for a job that moves nothing.
    pub(crate) fn of(job: &Job) -> Option<Self> {
        let JobKind::Copy(CopySpec { from, to, moves: true, .. }) = &job.work else { return None };
        let name = |location: &str| {
            let machine = if is_local(location) { job.node.to_string() } else { String::new() };
            format!("{machine}{}/", location.trim_end_matches('/'))
        };
        let id = job.id.clone();
        (!job.options.is_dry_run).then(|| Self { id, from: name(from), to: name(to) })
    }

    /// Checks that no chain of `active` moves leads from this move's destination to its source.
    pub(crate) fn check_no_cycle(&self, mut active: Vec<Self>) -> Result<()> {
        active.retain(|other| other.id != self.id);
        let mut reached = vec![self.to.clone()];
        while let Some(location) = reached.pop() {
            for next in active.extract_if(.., |other| overlap(&other.from, &location)) {
                if overlap(&next.to, &self.from) {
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

fn overlap(one: &str, other: &str) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_moves_that_lead_back_to_the_source_are_rejected() {
        let new = |(from, to): &(&str, &str)| Move {
            id: format!("{from}{to}"),
            from: format!("/m/{from}/"),
            to: format!("/m/{to}/"),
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
