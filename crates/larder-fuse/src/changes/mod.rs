// SPDX-License-Identifier: Apache-2.0
//! What programs change on the mount, as operations on the [`Tree`](crate::tree::Tree).
//!
//! `names` finds out what a name is while files are written, and makes new ones; `writing` opens,
//! writes and closes, and `closing` decides whether a close uploads; `labels` are permissions and
//! times; `remove` and `rename` do what they say, `move_directory` the same for whole directories;
//! `readers` are who has a version open that goes, `rights` what the store allows, and `ahead` is
//! for who looks at many files.

mod ahead;
mod closing;
mod labels;
mod links;
mod move_directory;
mod names;
mod readers;
mod remove;
mod rename;
mod rights;
mod writing;

pub(crate) use labels::NewLabels;
pub(crate) use names::Namesake;
