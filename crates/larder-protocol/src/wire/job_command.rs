// SPDX-License-Identifier: Apache-2.0
//! Formats a job as the equivalent command line.

use std::fmt;

use super::job::{CompareSpec, CopySpec, JobKind};

impl JobKind {
    /// Returns the subcommand and its path arguments.
    pub fn command_line(&self) -> (&'static str, Vec<&str>) {
        match self {
            Self::Load { path } => ("load", vec![path]),
            Self::Remove { path } => ("rm -r", vec![path]),
            Self::Copy(CopySpec { from, to, moves: true, .. }) => ("mv -r", vec![from, to]),
            Self::Copy(CopySpec { from, to, removes_extra: Some(_), .. }) => {
                ("sync --delete", vec![from, to])
            }
            Self::Copy(CopySpec { from, to, by_date: true, .. }) => ("sync", vec![from, to]),
            Self::Copy(CopySpec { from, to, .. }) => ("cp -r", vec![from, to]),
            Self::Verify(CompareSpec { from, to, .. }) => ("verify", vec![from, to]),
            Self::Check { path } => ("check", vec![path]),
            Self::Scan { path } => ("verify", vec![path]),
            Self::Leave => ("leave", Vec::new()),
            Self::Free { path, recursive: false, .. } => ("free", vec![path]),
            Self::Free { path, unpin: false, .. } => ("free -r", vec![path]),
            Self::Free { path, unpin: true, .. } => ("free -r --unpin", vec![path]),
            Self::Snapshot { path, .. } => ("snapshot create", vec![path]),
        }
    }
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, paths) = self.command_line();
        f.write_str(verb)?;
        if let Self::Snapshot { path, name, keep, no_keep, .. } = self {
            let mount = path.trim_start_matches('/').split('/').next().unwrap_or_default();
            let keep = if *keep { " --keep" } else { "" };
            let no_keep = if *no_keep { " --no-keep" } else { "" };
            return write!(f, " {mount} {name} {path}{keep}{no_keep}");
        }
        paths.iter().try_for_each(|path| write!(f, " {path}"))
    }
}
