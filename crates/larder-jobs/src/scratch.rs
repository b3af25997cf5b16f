// SPDX-License-Identifier: Apache-2.0
//! Names of the files that a job keeps in a place for a moment: to see whether two places are one,
//! or to replace a link in one step.

use std::time::Duration;

use larder_core::{Random, UnixMillis};

use crate::{metadata::written, place::Entry};

const PREFIX: &str = ".larder-scratch-";
/// A scratch file of this age was left by a crash, and counts as an ordinary file.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// A name that nobody else has.
pub(crate) fn name(random: &Random) -> String {
    format!("{PREFIX}{:016x}", random.next())
}

/// Whether some job may still be using `entry` when this one begins.
pub(crate) fn is_in_use(entry: &Entry, began: UnixMillis) -> bool {
    let number = entry.key.rsplit('/').next().and_then(|name| name.strip_prefix(PREFIX));
    number.is_some_and(|it| it.len() == 16 && it.bytes().all(|digit| digit.is_ascii_hexdigit()))
        && began.since(written(&entry.status)) < ABANDONED_AFTER
}
