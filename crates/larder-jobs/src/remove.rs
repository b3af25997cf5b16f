// SPDX-License-Identifier: Apache-2.0
//! What `rm` of a directory does with each file. It may go on days after it was asked for, and it
//! is not about what has come since.

use larder_core::{Result, Status};
use larder_protocol::wire::job::{Choice, Tally};

use crate::{
    metadata::written,
    place::Entry,
    same::{CLOCKS, kept},
    step::{Errand, dealt_with},
};

impl Errand {
    pub(crate) async fn remove(&self, listed: &Entry) -> Result<Tally> {
        let (key, done) = (&listed.key, dealt_with(listed.status.length));
        // It goes under its first name, unless a choice of names leaves that out.
        let Choice { include, exclude, .. } = &self.choice;
        let takes_all_names = include.is_empty() && exclude.is_empty() && self.named.is_none();
        if takes_all_names && self.from.is_second_name(key).await {
            return Ok(done);
        }
        let (mut status, mut version) = (listed.status.clone(), None);
        if self.chooses_by_status() {
            let Some(now) = self.from.look(key).await? else { return Ok(done) };
            if !self.takes(&now) {
                return Ok(Tally { excluded_files: 1, ..Tally::default() });
            }
            (version, status) = (Some(now.status.version.clone()), now.status);
        }
        if !listed.is_marker() && self.came_since(&status) {
            return Err(kept(&self.from, key));
        }
        self.from.remove(key, version).await.map(|()| done)
    }

    /// Whether a file is taken for its size or age, which may be others since it was listed.
    pub(crate) fn chooses_by_status(&self) -> bool {
        let Choice { min_size, max_size, min_age_seconds, max_age_seconds, .. } = self.choice;
        min_size.or(max_size).or(min_age_seconds).or(max_age_seconds).is_some()
    }

    /// Whether a file surely was written since the job began. A date in the future tells of a
    /// store's clock, and a later change time alone of a hard link that this job has removed.
    fn came_since(&self, status: &Status) -> bool {
        let date = status.modified.min(written(status));
        date.since(self.began) > CLOCKS && date.since(self.clock.now()) <= CLOCKS
    }
}
