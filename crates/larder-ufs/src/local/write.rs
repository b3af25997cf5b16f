// SPDX-License-Identifier: Apache-2.0
//! Writing, deleting and copying.
//!
//! A new file is written completely ([`super::temporary`]), synced and renamed over the old one,
//! and then its directory is synced. Readers therefore see either the old or the new content.
//! Directories are created with their first file and removed with their last
//! ([`super::directories`]), or explicitly through the empty marker `d/`. A mode and mtime in the
//! metadata are applied to the file itself.
//!
//! The new file inherits the permissions of the one it replaces ([`super::inherit`]), unless the
//! write names an owner ([`super::native`]). Symbolic links are preserved ([`super::destination`]).
//! If a file has several hard links, only the written name gets the new content; the others keep
//! the old, as with editors.

use std::{
    io::Write,
    os::fd::AsFd,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::StreamExt;
use larder_core::{
    Attribute, Attributes, Error, FileStatus, Key, PosixMetadata, Result, Version,
    attribute::field, fence,
};
use rustix::{
    fs::{
        AtFlags, FileType, Mode, OFlags, Stat, Timespec, Timestamps, UTIME_OMIT, Uid, fchmod,
        fchown, fstat, fsync, futimens, unlinkat,
    },
    io::Errno,
};
use tokio::sync::mpsc;

use crate::{NewFile, WritePrecondition};

use super::{
    acl::real_mode,
    destination::{WriteDestination, split},
    directories::{ATTEMPTS_MAX, DIRECTORY, create_explicit, create_new, prune},
    inherit::ReplacedFile,
    native,
    own::InodeId,
    resolve::OpenRoot,
    root::{Fingerprint, LocalRoot, check_fence, errno_to_error, is_valid_key},
    store::{CALL_TIMEOUT, LocalStore},
    temporary::{TemporaryFile, remove_abandoned_in},
    xattr,
};

/// Maximum number of chunks queued for the disk.
const QUEUE: usize = 4;

/// An owned [`WritePrecondition`] that can be moved to another thread.
pub(super) enum OwnedPrecondition {
    Plain(WritePrecondition<'static>),
    Version(Version),
}

impl OwnedPrecondition {
    pub(super) fn of(precondition: WritePrecondition<'_>) -> Self {
        match precondition {
            WritePrecondition::None => Self::Plain(WritePrecondition::None),
            WritePrecondition::IfAbsent => Self::Plain(WritePrecondition::IfAbsent),
            WritePrecondition::IfVersion(version) => Self::Version(version.clone()),
        }
    }

    pub(super) fn get(&self) -> WritePrecondition<'_> {
        match self {
            Self::Plain(precondition) => *precondition,
            Self::Version(version) => WritePrecondition::IfVersion(version),
        }
    }
}

pub(super) async fn write(store: &LocalStore, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
    let NewFile { length, mut body, attributes, precondition } = file;
    let posix = PosixMetadata::from_attributes(attributes);
    let (sender, receiver) = mpsc::channel::<Bytes>(QUEUE);
    let root = Arc::clone(&store.root);
    let key = key.clone();
    let precondition = OwnedPrecondition::of(precondition);
    let attributes = attributes.clone();
    let mut writer = tokio::task::spawn_blocking(fence::inherit_blocking(move || {
        let precondition = precondition.get();
        if key.as_str().ends_with('/') && length == 0 {
            drain(receiver, &mut std::io::sink(), length)?;
            return make_directory(&root, &key, precondition, &attributes);
        }
        let target = WriteTarget {
            root: &root,
            key: &key,
            source: None,
            attributes: &attributes,
            native: &attributes,
            names_owner: attributes.has(Attribute::Owner),
            is_rename: attributes.field(field::RENAMED).is_some(),
            precondition,
        };
        target.replace(posix, |file| drain(receiver, file, length))
    }));
    let feed = async {
        let mut remaining = length;
        while let Some(chunk) = body.next().await {
            let chunk = chunk?;
            remaining = remaining.checked_sub(chunk.len() as u64).ok_or_else(wrong_length)?;
            // Keep reading until the body ends, because it may be longer than declared. The writer
            // thread does not commit before then.
            if !chunk.is_empty() && sender.send(chunk).await.is_err() {
                // The writer thread failed and closed the channel; it reports the error itself.
                return Ok(());
            }
        }
        // An empty chunk signals a successful end of the body; the file is not renamed without it.
        let done = sender.send(Bytes::new()).await;
        if remaining == 0 || done.is_err() { Ok(()) } else { Err(wrong_length()) }
    };
    let fed: Result<()> = feed.await;
    drop(sender);
    let written = tokio::select! {
        written = &mut writer => written.unwrap_or_else(|error| {
            Err(Error::internal("a file system call was aborted").with_source(error))
        }),
        () = store.clock.sleep(CALL_TIMEOUT) => Err(Error::unavailable(
            "writing the file timed out; check the disk or file server",
        )),
    };
    fed.and(written)
}

fn wrong_length() -> Error {
    Error::invalid("the upload does not match its declared length; nothing was written")
}

/// Writes chunks to `file` until the empty chunk that marks a successful end of the body.
fn drain(mut receiver: mpsc::Receiver<Bytes>, file: &mut impl Write, length: u64) -> Result<()> {
    let mut remaining = length;
    while let Some(chunk) = receiver.blocking_recv() {
        if chunk.is_empty() {
            return if remaining == 0 { Ok(()) } else { Err(wrong_length()) };
        }
        remaining = remaining.checked_sub(chunk.len() as u64).ok_or_else(wrong_length)?;
        fence::check()?;
        file.write_all(&chunk).map_err(|error| write_error(&error))?;
    }
    Err(Error::unavailable("the upload was cancelled; nothing was written"))
}

fn write_error(error: &std::io::Error) -> Error {
    let errno = error.raw_os_error().map_or(Errno::IO, Errno::from_raw_os_error);
    errno_to_error(errno, "the file being written")
}

pub(super) fn delete(root: &LocalRoot, key: &Key) -> Result<()> {
    let root_dir = root.open()?;
    root.temporary_files.remove_abandoned(&root_dir, root.clock.now());
    let (path, what) = match key.as_str().strip_suffix('/') {
        // Deleting the marker of an empty directory removes the directory.
        Some(path) if root.open_file(key).is_ok() => (path, KeyKind::Marker),
        _ => (key.as_str(), KeyKind::File),
    };
    if !is_valid_key(path) {
        return Ok(());
    }
    match remove(&root_dir, path, what) {
        Ok(()) => prune(&root_dir, split(path).0),
        // The file did not exist.
        Err(Errno::NOENT | Errno::NOTDIR | Errno::ISDIR | Errno::XDEV | Errno::LOOP) => {}
        Err(Errno::NOTEMPTY) => {
            let uri = root.uri(key.as_str());
            let message =
                format!("{uri} is not empty; it contains entries that Larder does not list");
            return Err(Error::not_empty(message));
        }
        Err(errno) => return Err(errno_to_error(errno, &root.uri(key.as_str()))),
    }
    Ok(())
}

/// The kind of entry that a key refers to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyKind {
    File,
    Marker,
}

/// Removes `path` if it is of the kind `what` (file or directory marker). An entry of any other
/// kind is left alone.
fn remove(root_dir: &OpenRoot<'_>, path: &str, what: KeyKind) -> std::result::Result<(), Errno> {
    let (parent, name) = split(path);
    let parent = root_dir.resolve(parent, DIRECTORY)?;
    let target_kind = || match root_dir.resolve(path, OFlags::PATH | OFlags::DIRECTORY) {
        Ok(_) => KeyKind::Marker,
        Err(_) => KeyKind::File,
    };
    let unlink = |flags| check_fence().and_then(|()| unlinkat(&parent, name, flags));
    match (ReplacedFile::open_at(&parent, name)?.as_ref().map(ReplacedFile::kind), what) {
        (Some(FileType::Directory), KeyKind::Marker) => {
            let removed = unlink(AtFlags::REMOVEDIR);
            if removed != Err(Errno::NOTEMPTY) {
                return removed;
            }
            remove_abandoned_in(root_dir.resolve(path, DIRECTORY)?, root_dir.root.clock.now());
            unlink(AtFlags::REMOVEDIR)
        }
        (Some(FileType::RegularFile), KeyKind::File) => unlink(AtFlags::empty()),
        (Some(FileType::Symlink), what) if target_kind() == what => unlink(AtFlags::empty()),
        _ => Err(Errno::NOENT),
    }
}

pub(super) fn copy(
    root: &LocalRoot,
    from: &Key,
    to: &Key,
    attributes: Option<&Attributes>,
    precondition: WritePrecondition<'_>,
) -> Result<FileStatus> {
    let source = root.open_file(from)?;
    // A rename, or a caller that names an owner, wants the source as it is.
    let names_owner = attributes.is_some_and(|it| it.has(Attribute::Owner));
    let is_rename = attributes.is_some_and(|it| it.field(field::RENAMED).is_some());
    let attributes = attributes.filter(|_| from == to || !(names_owner || is_rename));
    let posix = attributes.map(PosixMetadata::from_attributes);
    let stored = xattr::read(&source.file, &source.fingerprint);
    let attributes = attributes.unwrap_or(&stored);
    let failed_on = |errno| errno_to_error(errno, &root.uri(from.as_str()));
    let stat = fstat(&source.file).map_err(failed_on)?;
    if from == to {
        let Some(posix) = posix else { return Ok(source.status()) };
        let requested = posix.permissions.map(|it| real_mode(&source.file, it)).transpose();
        let permissions =
            requested.map_err(failed_on)?.filter(|it| u32::from(*it) != stat.st_mode & 0o777);
        let stat = check_fence()
            .and_then(|()| set_time(&source.file, posix.modified))
            .and_then(|()| xattr::replace(&source.file, attributes))
            .and_then(|()| set_permissions(&source.file, permissions))
            .and_then(|()| native::apply(&source.file, attributes))
            .and_then(|()| fstat(&source.file));
        return Ok(xattr::status(&source.file, &Fingerprint::from_stat(&stat.map_err(failed_on)?)));
    }
    if from.as_str().ends_with('/') && to.as_str().ends_with('/') {
        return make_directory(root, to, precondition, attributes);
    }

    let modified = crate::metadata::mtime(&source.fingerprint.status());
    let preserved =
        PosixMetadata { permissions: u16::try_from(stat.st_mode & 0o777).ok(), modified };
    let target = WriteTarget {
        root,
        key: to,
        source: Some((from, &stat)),
        attributes,
        native: &native::read(&source.file).map_err(failed_on)?,
        names_owner,
        is_rename,
        precondition,
    };
    target.replace(posix.unwrap_or(preserved), |file| {
        let mut reader = std::fs::File::from(source.file);
        // `std::io::copy` uses `copy_file_range`, which some file systems implement without moving
        // data.
        let copied = std::io::copy(&mut reader, file).map_err(|error| write_error(&error))?;
        let stat =
            fstat(&reader).map_err(|errno| errno_to_error(errno, &root.uri(from.as_str())))?;
        if copied != source.fingerprint.length
            || !Fingerprint::from_stat(&stat).is_continuation_of(&source.fingerprint)
        {
            let uri = root.uri(from.as_str());
            return Err(Error::stale(format!("{uri} changed while it was being copied")));
        }
        Ok(())
    })
}

/// Creates the directory for a marker.
fn make_directory(
    root: &LocalRoot,
    marker: &Key,
    precondition: WritePrecondition<'_>,
    attributes: &Attributes,
) -> Result<FileStatus> {
    let uri = root.uri(marker.as_str());
    let path = marker.as_str().trim_end_matches('/');
    if !is_valid_key(path) || marker.as_str().len() > path.len() + 1 {
        return Err(Error::invalid(format!("{uri} is not a valid directory name")));
    }
    let root_dir = root.open()?;
    fence::check()?;
    let new = match precondition {
        WritePrecondition::None | WritePrecondition::IfVersion(_) => Ok(()),
        WritePrecondition::IfAbsent => create_new(&root_dir, path),
    };
    let created = new.and_then(|()| create_explicit(&root_dir, path)).and_then(|directory| {
        if precondition == WritePrecondition::IfAbsent {
            super::ownership::initialize(&directory, attributes)?;
        }
        sync_directory(&directory)?;
        fstat(&directory)
    });
    let stat = created.map_err(|errno| match errno {
        Errno::NOTDIR => Error::not_a_directory(format!("a parent of {uri} is a file")),
        errno => errno_to_error(errno, &uri),
    })?;
    Ok(FileStatus { length: 0, ..Fingerprint::from_stat(&stat).status() })
}

/// Sets a file's permissions, if any were requested.
fn set_permissions(file: impl AsFd, requested: Option<u16>) -> std::result::Result<(), Errno> {
    requested.map_or(Ok(()), |requested| fchmod(file, Mode::from_raw_mode(requested.into())))
}

fn set_time(file: impl AsFd, requested: Option<SystemTime>) -> std::result::Result<(), Errno> {
    requested.map_or(Ok(()), |modified| futimens(file, &times(modified)))
}

/// Returns timestamps that set the mtime and leave the atime unchanged.
pub(super) fn times(modified: SystemTime) -> Timestamps {
    let at = |seconds: u64| i64::try_from(seconds).unwrap_or(i64::MAX);
    let modified = match modified.duration_since(UNIX_EPOCH) {
        Ok(since) => Timespec { tv_sec: at(since.as_secs()), tv_nsec: since.subsec_nanos().into() },
        Err(before) => Timespec { tv_sec: -at(before.duration().as_secs()), tv_nsec: 0 },
    };
    let unchanged = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    Timestamps { last_access: unchanged, last_modification: modified }
}

/// A file that is about to be written.
struct WriteTarget<'a> {
    root: &'a LocalRoot,
    key: &'a Key,
    /// The source, if this is a copy.
    source: Option<(&'a Key, &'a Stat)>,
    attributes: &'a Attributes,
    /// The owner, ACL and extended attributes for a new file.
    native: &'a Attributes,
    /// Whether `native` takes precedence over the attributes of a file that the write replaces.
    names_owner: bool,
    is_rename: bool,
    precondition: WritePrecondition<'a>,
}

impl WriteTarget<'_> {
    /// Writes a temporary file with `fill` and moves it to the destination.
    fn replace(
        &self,
        posix: PosixMetadata,
        fill: impl FnOnce(&mut std::fs::File) -> Result<()>,
    ) -> Result<FileStatus> {
        let root_dir = self.root.open()?;
        fence::check()?;
        self.root.temporary_files.remove_abandoned(&root_dir, self.root.clock.now());
        let written = self.begin(posix).and_then(|(mut destination, replaced, mut new)| {
            let done = fill(&mut new.file)
                .and_then(|()| self.finish(&mut destination, &mut new, posix, replaced));
            new.discard(&destination);
            done
        });
        if written.is_err() {
            // The write failed, so remove any empty parent directories that were created only for
            // this file.
            prune(&root_dir, split(self.key.as_str()).0);
        }
        written
    }

    fn begin(
        &self,
        posix: PosixMetadata,
    ) -> Result<(WriteDestination, Option<ReplacedFile>, TemporaryFile)> {
        let mut attempts = 1;
        loop {
            let destination = self.destination()?;
            let replaced = destination.existing_file()?;
            // The file must not be readable by others before it has its final permissions.
            let initial_mode = posix.permissions.unwrap_or(0o666) | 0o200;
            let permissions = if replaced.is_some() { 0o600 } else { initial_mode };
            match TemporaryFile::create(&destination, &self.root.random, permissions) {
                // The parent directory was concurrently removed for being empty, so recreate it and
                // retry.
                Err(Errno::NOENT) if attempts < ATTEMPTS_MAX => attempts += 1,
                Err(errno) => return Err(errno_to_error(errno, &destination.uri)),
                Ok(new) => return Ok((destination, replaced, new)),
            }
        }
    }

    fn finish(
        &self,
        destination: &mut WriteDestination,
        new: &mut TemporaryFile,
        posix: PosixMetadata,
        replaced: Option<ReplacedFile>,
    ) -> Result<FileStatus> {
        let failed_on = |errno| errno_to_error(errno, &self.root.uri(self.key.as_str()));
        // Look the old file up again, because its permissions may have changed during the write.
        let replaced = destination.existing_file()?.or(replaced);
        set_time(&new.file, posix.modified)
            .and_then(|()| self.set_attributes(&new.file, posix.permissions, replaced))
            .and_then(|()| fsync(&new.file))
            .map_err(failed_on)?;
        if let WritePrecondition::IfVersion(version) = self.precondition
            && !destination.existing_file()?.is_some_and(|existing| {
                Fingerprint::from_stat(&existing.stat).matches_version(version)
            })
        {
            return Err(Error::stale(format!(
                "precondition failed: {} has changed",
                destination.uri
            )));
        }
        let mut attempts = 1;
        while let Err(errno) = new.persist(destination, &self.root.random, self.precondition) {
            if errno != Errno::NOENT || attempts == ATTEMPTS_MAX {
                return Err(failed_on(errno));
            }
            attempts += 1;
            *destination = self.destination()?;
        }
        let synced = sync_directory(&destination.directory).and_then(|()| fstat(&new.file));
        Ok(xattr::status(&new.file, &Fingerprint::from_stat(&synced.map_err(failed_on)?)))
    }

    fn set_attributes(
        &self,
        file: &std::fs::File,
        mode: Option<u16>,
        replaced: Option<ReplacedFile>,
    ) -> rustix::io::Result<()> {
        let Self { native: own, names_owner, is_rename, .. } = *self;
        let mut attributes = self.attributes.clone();

        if let Some(replaced) = replaced.as_ref().filter(|_| !is_rename && !names_owner) {
            replaced.pass_on_owners(&mut attributes);
        }
        xattr::write(file, &attributes)?;
        let Some(replaced) = replaced else {
            return set_permissions(file, mode).and_then(|()| native::apply(file, own));
        };
        if is_rename && mode.is_some_and(|it| replaced.would_admit_group(it)) {
            // That mode was meant for the new file's own group and ACL.
            let own = if self.source.is_some() { own } else { &native::read(file)? };
            replaced.apply_to(file, mode, true).and_then(|()| native::apply(file, own))?;
            // Only root can keep the owner.
            return fchown(file, Some(Uid::from_raw(replaced.stat.st_uid)), None).or(Ok(()));
        }
        let is_mode_exact = is_rename || attributes.field(field::EXACT_MODE).is_some();
        replaced.apply_to(file, mode, is_mode_exact)?;
        if names_owner { native::apply(file, own) } else { Ok(()) }
    }

    /// Resolves the destination, and rejects a copy onto the source itself. A move is a copy
    /// followed by a delete, so it would otherwise lose the file.
    fn destination(&self) -> Result<WriteDestination> {
        let destination = WriteDestination::resolve(self.root, self.key)?;
        let Some((from, source)) = self.source else { return Ok(destination) };
        let is_source =
            |replaced: ReplacedFile| InodeId::from(&replaced.stat) == InodeId::from(source);
        if !destination.existing_file()?.is_some_and(is_source) {
            return Ok(destination);
        }
        // The destination resolves to the source file. If it is only a symbolic link or another
        // hard link to it, replace that link with an independent copy.
        let root_dir = self.root.open()?;
        let [from, to] = [
            WriteDestination::resolve_no_follow(&root_dir, from)?,
            WriteDestination::resolve_no_follow(&root_dir, self.key)?,
        ];
        let is_other = from.differs_from(&to).map_err(|errno| errno_to_error(errno, &to.uri))?;
        if is_other && (source.st_nlink > 1 || to.is_link()) {
            return Ok(to);
        }
        Err(Error::already_exists(format!("{} is the same file as {}", to.uri, from.uri)))
    }
}

/// Syncs a directory, ignoring file systems that cannot, such as VirtualBox shared folders and
/// older SMB.
pub(super) fn sync_directory(directory: impl AsFd) -> std::result::Result<(), Errno> {
    match fsync(directory) {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_directory_sync_is_not_an_error() {
        // `fsync` fails on a pipe in the same way as on such a directory.
        let (pipe, _other) = std::io::pipe().expect("a pipe");
        assert_eq!(fsync(&pipe), Err(Errno::INVAL));
        assert_eq!(sync_directory(&pipe), Ok(()));
    }
}
