// SPDX-License-Identifier: Apache-2.0
//! Converts the configuration of Alluxio 2.x, for `larder config import-alluxio`.
//!
//! `input` decodes a file, and `properties` and `mount_table` parse it. `site` looks properties up
//! and records which ones were used. `mounts`, `stores` and `caches` translate them, `reasons`
//! explains the rest, and `import` assembles the files. Nothing here opens a file or sends a
//! request. Messages never contain the value of a property that may be a secret.
//!
//! `listing` and `path_conf` parse the output of Alluxio's shell, for `larder import-journal`.

mod caches;
mod fuse;
mod import;
mod input;
mod listing;
mod mount_table;
mod mounts;
mod path_conf;
mod properties;
mod reasons;
mod site;
mod stores;
#[cfg(test)]
mod tests;
mod units;

pub use import::{Import, OutputFile, Report, ReportedMount, SkippedProperty, Validator, import};
pub use input::Input;
pub use listing::{ListedEntry, Listing, OwnerColumns, Permissions, ancestors};
pub use path_conf::{PathProperty, path_properties};
