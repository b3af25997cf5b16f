// SPDX-License-Identifier: Apache-2.0
//! What a directory can do as a store and an object store can't: links, and renames in one step.

use std::{ffi::OsString, time::SystemTime};

use crate::{Key, Status};

/// What is asked about a name, which is not followed if it is a symbolic link.
#[derive(Debug, Clone)]
pub enum NameCall {
    /// The symbolic link of this name, if it is one.
    Link,
    /// The symbolic links in this directory.
    LinksIn,
    /// Makes a symbolic link to this target, and answers it.
    MakeLink(OsString),
    /// Gives a symbolic link this date, and answers it.
    DateLink(SystemTime),
    /// Removes a symbolic link.
    RemoveLink,
    /// Makes it a second name of this file.
    HardLink(Key),
    /// Gives it to a link or a directory that had another; answers the link, if it is one.
    Rename {
        /// The former name.
        from: Key,
        /// Whether what has the name may go.
        replaces: bool,
    },
}

/// A symbolic link.
#[derive(Debug, Clone)]
pub struct Link {
    /// Where it lies.
    pub key: Key,
    /// What it says.
    pub target: OsString,
    /// As an object has it that stands for a link.
    pub status: Status,
}

impl NameCall {
    /// Whether it needs a mount that may be written.
    #[must_use]
    pub fn changes(&self) -> bool {
        !matches!(self, Self::Link | Self::LinksIn)
    }
}
