// SPDX-License-Identifier: Apache-2.0
//! Checks that keep a job from destroying its own source or a snapshot.

pub(crate) mod cycles;
pub(crate) mod history;
pub(crate) mod nesting;
pub(crate) mod overlap;
pub(crate) mod own_directories;
pub(crate) mod whole_mount;
