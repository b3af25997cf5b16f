// SPDX-License-Identifier: Apache-2.0
//! What an inode number refers to: a directory, one version of a file, or a draft.

use std::{collections::HashMap, sync::Arc};

use larder_client::directory;
use larder_core::{
    Attributes, Error, FileId, FileStatus, Key, Owners, Ownership, Path, Result, UnixMillis,
    identity,
};
use larder_staging::{Draft, mount_journal::JournalField};

use crate::refusal::too_long;

/// The inode number of the root, fixed by the FUSE protocol.
pub const ROOT: u64 = 1;

/// The restored drafts, by their id.
pub(crate) type RestoredDrafts = HashMap<u64, Arc<Draft>>;

/// The type of an inode, with its bits in a mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InodeKind {
    /// A regular file.
    File = 0o100_000,
    /// A directory.
    Directory = 0o040_000,
    /// A symbolic link.
    Symlink = 0o120_000,
    /// A named pipe.
    Pipe = 0o010_000,
    /// A socket.
    Socket = 0o140_000,
    /// A character device.
    CharacterDevice = 0o020_000,
    /// A block device.
    BlockDevice = 0o060_000,
}

impl InodeKind {
    /// Returns the kind of special file that `mode` names, or else that of a regular file.
    fn of_node(mode: u32) -> Self {
        let special = [Self::Pipe, Self::Socket, Self::CharacterDevice, Self::BlockDevice];
        special.into_iter().find(|it| *it as u32 == mode & libc::S_IFMT).unwrap_or(Self::File)
    }

    /// Returns what an object represents, as far as its attributes are known.
    pub(crate) fn of(status: &FileStatus) -> Self {
        match &status.attributes {
            _ if status.is_link() => Self::Symlink,
            Some(it) if status.length == 0 => {
                Self::of_node(Ownership::of(it, Owners::Larder).mode.unwrap_or(0))
            }
            _ => Self::File,
        }
    }

    pub(crate) fn with_mode(self, mode: u16) -> u32 {
        self as u32 | u32::from(mode)
    }
}

/// The object that an inode number refers to.
#[derive(Debug, Clone)]
pub(crate) enum Inode {
    /// The directory that lists the mounts.
    Root,
    /// A mount or a directory in it; the key is empty or ends with a slash.
    Directory(Path),
    /// One version of a file, or the view of another node's draft.
    File(Path, FileStatus),
    /// A file that is being written.
    Draft(Arc<Draft>),
}

impl Inode {
    /// Returns whether `self` and `other` are the same file system object. For files, this means
    /// the same version of the same file at the same path.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Root, Self::Root) => true,
            (Self::Directory(one), Self::Directory(two)) => one == two,
            (Self::File(one, status), Self::File(two, other)) => {
                one == two
                    && identity::is_unchanged(status, other)
                    && InodeKind::of(status) == InodeKind::of(other)
            }
            (Self::Draft(one), Self::Draft(two)) => Arc::ptr_eq(one, two),
            (Self::Root | Self::Directory(_) | Self::File(..) | Self::Draft(_), _) => false,
        }
    }

    /// Returns the path, or `None` for the root.
    pub(crate) fn path(&self) -> Option<Path> {
        if let Self::Directory(path) = self { Some(path.clone()) } else { self.file_path() }
    }

    /// Returns the path of a file, or `None` for a directory.
    pub(crate) fn file_path(&self) -> Option<Path> {
        match self {
            Self::File(path, _) => Some(path.clone()),
            Self::Draft(draft) => Some(draft.path()),
            Self::Root | Self::Directory(_) => None,
        }
    }

    /// Returns a file's modification time and attributes. Unlike its data, they can change or be
    /// fetched after the inode is created.
    pub(crate) fn mutable_metadata(&self) -> Option<(UnixMillis, &Option<Box<Attributes>>)> {
        match self {
            Self::File(_, status) => Some((status.modified, &status.attributes)),
            Self::Root | Self::Directory(_) | Self::Draft(_) => None,
        }
    }

    /// Returns the preferred inode number. The actual one differs after a collision or a rebind.
    pub(crate) fn number(&self) -> u64 {
        let number = match self {
            Self::Root => return ROOT,
            Self::Directory(path) => {
                let low = FileId::of_uri(&path.to_string()).0 & u128::from(u64::MAX);
                u64::try_from(low).expect("masked to 64 bits")
            }
            // The kernel does not allow an inode to change its type, and listings do not identify
            // types, so each type gets a different number.
            Self::File(path, status) => match InodeKind::of(status) {
                InodeKind::File => directory::inode_number(path, status),
                InodeKind::Symlink => !directory::inode_number(path, status),
                special => directory::inode_number(path, status) ^ special as u64,
            },
            Self::Draft(draft) => draft.number,
        };
        number.max(ROOT + 1)
    }

    /// Appends the inode to a journal record.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Root => out.push(0),
            Self::Directory(path) => {
                out.push(1);
                path.encode(out);
            }
            Self::File(path, status) => {
                out.push(2);
                path.encode(out);
                status.encode(out);
            }
            Self::Draft(draft) => (3_u8, draft.id).encode(out),
        }
    }

    /// Takes an inode from the front of a journal record. A retired draft becomes its version.
    pub(crate) fn decode(input: &mut &[u8], drafts: &RestoredDrafts) -> Option<Self> {
        match u8::decode(input)? {
            0 => Some(Self::Root),
            1 => Path::decode(input).map(Self::Directory),
            2 => Some(Self::File(Path::decode(input)?, FileStatus::decode(input)?)),
            3 => drafts.get(&u64::decode(input)?).map(|draft| match draft.retired_version() {
                Some((path, status)) => Self::File(path, status),
                None => Self::Draft(Arc::clone(draft)),
            }),
            _ => None,
        }
    }
}

/// Returns the error for an inode whose draft was abandoned. It makes the kernel repeat the lookup.
pub(crate) fn abandoned() -> Error {
    Error::stale("the file was kept aside instead of being uploaded")
}

/// Returns the directory that contains a file or directory, or `None` for the root of a mount.
pub(crate) fn parent_directory(path: &Path) -> Option<Path> {
    let key = path.key.as_str();
    let end = key.strip_suffix('/').unwrap_or(key).rfind('/').map_or(0, |slash| slash + 1);
    Key::new(&key[..end])
        .ok()
        .filter(|_| !key.is_empty())
        .map(|it| Path::new(path.mount.clone(), it))
}

/// Returns the parent directory of `path`, and its name there.
pub(crate) fn split_path(path: &Path) -> Option<(Path, &str)> {
    let parent = parent_directory(path)?;
    let name = path.key.as_str()[parent.key.as_str().len()..].trim_end_matches('/');
    Some((parent, name))
}

pub(crate) fn child_path(directory: &Path, name: &str) -> Result<Path> {
    let key = Key::new(&format!("{}{name}", directory.key)).map_err(|_| too_long())?;
    Ok(Path::new(directory.mount.clone(), key))
}
