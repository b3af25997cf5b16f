// SPDX-License-Identifier: Apache-2.0
//! Work as it is typed.

use std::fmt;

use super::job::{Compare, Copy, Work};

impl Work {
    /// The command, and its places.
    #[must_use]
    pub fn words(&self) -> (&'static str, Vec<&str>) {
        match self {
            Self::Load { path } => ("load", vec![path]),
            Self::Remove { path } => ("rm -r", vec![path]),
            Self::Copy(Copy { from, to, moves: true, .. }) => ("mv -r", vec![from, to]),
            Self::Copy(Copy { from, to, removes_extra: Some(_), .. }) => {
                ("sync --delete", vec![from, to])
            }
            Self::Copy(Copy { from, to, by_date: true, .. }) => ("sync", vec![from, to]),
            Self::Copy(Copy { from, to, .. }) => ("cp -r", vec![from, to]),
            Self::Verify(Compare { from, to, .. }) => ("verify", vec![from, to]),
            Self::Check { path } => ("check", vec![path]),
            Self::Scan { path } => ("verify", vec![path]),
            Self::Leave => ("leave", Vec::new()),
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, places) = self.words();
        f.write_str(verb)?;
        places.iter().try_for_each(|place| write!(f, " {place}"))
    }
}
