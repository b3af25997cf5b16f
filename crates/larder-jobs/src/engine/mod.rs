// SPDX-License-Identifier: Apache-2.0
//! The job engine: starts, schedules and runs jobs, and shares them with peers. It uses the
//! individual kinds of job only through the traits in `kinds`.

mod audit;
mod control;
pub(crate) mod datasets;
mod file_lists;
pub(crate) mod full_paths;
mod health;
mod inner_mounts;
pub(crate) mod jobs;
pub(crate) mod key_loads;
mod lease;
mod listed_directories;
mod once;
mod permits;
mod placement;
mod plan;
mod purge;
mod range;
mod replication;
mod run;
pub(crate) mod schedule;
mod scheduler;
pub(crate) mod start;
mod steps;
mod supervisor;
mod tables;
