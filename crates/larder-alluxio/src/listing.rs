// SPDX-License-Identifier: Apache-2.0
//! Parses the output of `alluxio fs ls -R`.
//!
//! Its columns are padded, not separated: permissions, owner, group, size, state, time, cached
//! share and path. Without permission checks, Alluxio leaves out the first three.

use std::collections::BTreeMap;

use larder_core::{Error, Result};

use crate::input::Input;

const STATES: [&str; 4] = [" PERSISTED ", " NOT_PERSISTED ", " TO_BE_PERSISTED ", " LOST "];
const PERMISSIONS_WIDTH: usize = 12;
const OWNER_WIDTH: usize = 15;
const PATH_WIDTH: usize = 5;

/// A parsed listing.
#[derive(Debug, Default)]
pub struct Listing<'a> {
    /// The files and directories, by their absolute paths.
    pub entries: BTreeMap<&'a str, ListedEntry<'a>>,
    /// `FILE:LINE` of each line that is no entry.
    pub unread: Vec<String>,
}

/// A file or a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedEntry<'a> {
    /// Whether it is a directory.
    pub is_directory: bool,
    /// Absent if Alluxio checks no permissions.
    pub permissions: Option<Permissions<'a>>,
}

/// Who may access an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permissions<'a> {
    /// The nine permission bits.
    pub mode: u32,
    /// Whether an ACL applies too, which the listing does not show.
    pub has_acl: bool,
    /// The owner and the group.
    pub owners: OwnerColumns<'a>,
}

/// The columns of owner and group, which run together if the owner's name is long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnerColumns<'a>(&'a str);

impl<'a> OwnerColumns<'a> {
    /// Returns the columns as they are.
    pub fn text(self) -> &'a str {
        self.0
    }

    /// Returns each owner and group that these columns may stand for.
    pub fn readings(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let end = self.0.find(' ').unwrap_or(self.0.len());
        let splits = (end.min(OWNER_WIDTH)..=end).filter_map(move |it| self.0.split_at_checked(it));
        splits.map(|(owner, group)| (owner, group.trim()))
    }
}

impl<'a> Listing<'a> {
    /// Parses `input`. Fails with `Invalid` if it says two things of one path, which a name with a
    /// line break can make it do, or if it has lines and none is an entry.
    pub fn parse(input: &'a Input) -> Result<Self> {
        let mut listing = Self::default();
        for (number, line) in input.lines().filter(|(_, it)| !it.trim().is_empty()) {
            let Some((path, entry)) = entry(line) else {
                listing.unread.push(input.location(number));
                continue;
            };
            if listing.entries.insert(path, entry).is_some_and(|other| other != entry) {
                let place = input.location(number);
                return Err(Error::invalid(format!(
                    "{place}: {path:?} is listed twice, with different permissions; remove the \
                     wrong line"
                )));
            }
        }
        if listing.entries.is_empty() && !listing.unread.is_empty() {
            let name = &input.name;
            return Err(Error::invalid(format!("{name} is not the output of `alluxio fs ls`")));
        }
        Ok(listing)
    }

    /// Returns the entries that have no listed directory above them.
    pub fn topmost(&self) -> impl Iterator<Item = (&'a str, ListedEntry<'a>)> {
        let is_topmost = |path: &str| !ancestors(path).any(|it| self.entries.contains_key(it));
        self.entries.iter().map(|(path, it)| (*path, *it)).filter(move |(path, _)| is_topmost(path))
    }
}

/// Returns the directories above an absolute path, except `/`.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(at, _)| &path[..at])
}

fn entry(line: &str) -> Option<(&str, ListedEntry<'_>)> {
    let state = STATES.iter().filter_map(|it| line.find(it)).min()?;
    let (before, after) = line.split_at(state);
    let (times, path) = after.split_at(after.find(" /")? + 1);
    let path = if path.chars().count() == PATH_WIDTH { path.trim_end_matches(' ') } else { path };
    if path.split('/').any(|it| matches!(it, "." | "..")) {
        return None;
    }
    let (without_size, _size) = before.trim_end().rsplit_once(' ').unwrap_or_default();
    let without_size = without_size.trim_end();
    let permissions = if without_size.is_empty() { None } else { Some(permissions(without_size)?) };
    Some((path, ListedEntry { is_directory: times.ends_with(" DIR "), permissions }))
}

fn permissions(columns: &str) -> Option<Permissions<'_>> {
    let (letters, rest) = columns.strip_prefix(['-', 'd'])?.split_at_checked(9)?;
    let mode = letters.chars().zip("rwxrwxrwx".chars()).try_fold(0, |mode, (it, set)| {
        (it == set || it == '-').then_some(mode << 1 | u32::from(it == set))
    })?;
    let has_acl = rest.starts_with('+');
    // More padding than this is an empty owner.
    let padding = columns.bytes().take(PERMISSIONS_WIDTH).filter(|it| b" +".contains(it)).count();
    Some(Permissions { mode, has_acl, owners: OwnerColumns(rest.get(padding..)?) })
}
