// SPDX-License-Identifier: Apache-2.0
//! Runtime state that every per-file job has: its source, filters and limits.

pub(crate) mod context;
pub(crate) mod dry_run;
pub(crate) mod emptied;
pub(crate) mod file_task;
pub(crate) mod handle;
mod markers;
pub(crate) mod progress;
pub(crate) mod step;
pub(crate) mod throttle;
pub(crate) mod uploads;
pub(crate) mod window;
