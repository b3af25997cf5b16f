// SPDX-License-Identifier: Apache-2.0
//! Content verification: compares a file with another file or with the checksum reported by its
//! store. Timestamps and the ledger are not used.

use futures::{TryFutureExt, TryStreamExt};
use larder_client::write::FetchReply;
use larder_core::{ByteRange, Error, Result};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    location::directory::{Entry, Location},
    task::file_task::{SourceUse, Task, counted},
    transfer::{
        checksums::{self, ChecksumVerifier},
        multipart_etag::MultipartEtagVerifier,
    },
};

/// Up to this size, reading a file costs no more than requesting its checksums.
const DIRECT_READ_MAX: u64 = 1 << 20;
/// Bytes to compare at each end of a file.
const SAMPLE: u64 = 256 << 10;

/// Compares a file with its copy, by the checksums of their stores if possible.
///
/// Fails with `Corrupt` if they differ; otherwise the error from reading either one.
pub(crate) async fn compare(
    task: &Task,
    file: &Entry,
    to: &Location,
    copy: Option<&Entry>,
) -> Result<()> {
    let copy = compare_size_and_type(task, file, to, copy).await?;
    // A directory marker has no content to compare. Reading it could also fail, because a local
    // directory has a marker only while it is empty.
    if file.is_marker() || checksums::have_same_etag(&file.status, &copy.status) {
        return Ok(());
    }
    if file.status.length > DIRECT_READ_MAX {
        let (one, other) = tokio::try_join!(task.from.full_status(file), to.full_status(copy))?;
        if checksums::agree(&one, &other) == Some(true) {
            return Ok(());
        }
    }
    compare_bytes(task, file, to, copy).await
}

/// Like [`compare`], but always reads both files.
pub(crate) async fn compare_by_reading(
    task: &Task,
    file: &Entry,
    to: &Location,
    copy: Option<&Entry>,
) -> Result<()> {
    let copy = compare_size_and_type(task, file, to, copy).await?;
    compare_bytes(task, file, to, copy).await
}

/// Returns the destination file if it exists and has the same size and type as the source file.
async fn compare_size_and_type<'a>(
    task: &Task,
    file: &Entry,
    to: &Location,
    copy: Option<&'a Entry>,
) -> Result<&'a Entry> {
    let at = to.name("");
    let Some(copy) = copy else { return Err(Error::corrupt(format!("file is missing in {at}"))) };
    let length = file.status.length;
    let other = copy.status.length;
    if length != other {
        return Err(Error::corrupt(format!("size differs: {length} bytes, but {other} in {at}")));
    }
    let has_link = file.status.is_link() || copy.status.is_link();
    if has_link && task.options.links {
        let (one, other) = tokio::try_join!(task.from.full_status(file), to.full_status(copy))?;
        if one.is_link() != other.is_link() {
            return Err(Error::corrupt(format!(
                "only one of the file and its copy in {at} is a symbolic link"
            )));
        }
    }
    Ok(copy)
}

async fn compare_bytes(task: &Task, file: &Entry, to: &Location, copy: &Entry) -> Result<()> {
    match same_bytes(task, file, to, copy).await? {
        true => Ok(()),
        false => Err(Error::corrupt(format!("content differs in {}", to.name("")))),
    }
}

/// Reads both files and compares their hashes. Each is hashed independently: reads that waited for
/// each other could take all of the store's request slots and deadlock.
pub(crate) async fn same_bytes(
    task: &Task,
    file: &Entry,
    to: &Location,
    copy: &Entry,
) -> Result<bool> {
    let _permit = task.acquire_permit().await;
    let one = task.from.read(file).map_ok(|file| counted_if_only_read(task, file));
    let other = to.read(copy);
    let (one, other) = tokio::try_join!(hash(task, one), hash(task, other))?;
    Ok(one == other)
}

/// Returns whether two large files of equal length have the same first and last bytes.
pub(crate) async fn same_ends(
    task: &Task,
    file: &Entry,
    to: &Location,
    copy: &Entry,
) -> Result<bool> {
    let _permit = task.acquire_permit().await;
    let length = file.status.length;
    for start in [0, length.saturating_sub(SAMPLE)] {
        let range = ByteRange::new(start, length.min(start + SAMPLE));
        let one = task.from.read_part(file, range);
        let other = to.read_part(copy, range);
        let (one, other) = tokio::try_join!(hash(task, one), hash(task, other))?;
        if one != other {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Counts a comparison as progress, unless the job may go on to copy the file.
fn counted_if_only_read(task: &Task, file: FetchReply) -> FetchReply {
    if task.source_use == SourceUse::Read { counted(file, 0) } else { file }
}

async fn hash(task: &Task, read: impl Future<Output = Result<FetchReply>>) -> Result<u128> {
    let mut body = task.throttled(read.await?).body;
    let mut hash = Box::new(Xxh3::new());
    while let Some(bytes) = body.try_next().await? {
        hash.update(&bytes);
    }
    Ok(hash.digest128())
}

/// Returns whether a file has the checksum that `verifier` expects.
pub(crate) async fn has_checksum(
    task: &Task,
    location: &Location,
    file: &Entry,
    verifier: ChecksumVerifier,
) -> Result<bool> {
    let _permit = task.acquire_permit().await;
    read_and_verify(task.throttled(location.read(file).await?), Some(verifier))
        .await
        .map(|it| it == Some(true))
}

/// Returns whether a file has the multipart ETag that `verifier` expects.
pub(super) async fn has_multipart_etag(
    task: &Task,
    location: &Location,
    file: &Entry,
    mut verifier: MultipartEtagVerifier,
) -> Result<bool> {
    let _permit = task.acquire_permit().await;
    let mut body = task.throttled(location.read(file).await?).body;
    while let Some(bytes) = body.try_next().await? {
        verifier.update(&bytes);
    }
    Ok(verifier.verify())
}

/// Reads an entire file. Returns whether it matches the expected checksum, or `None` without one.
pub(crate) async fn read_and_verify(
    mut file: FetchReply,
    mut verifier: Option<ChecksumVerifier>,
) -> Result<Option<bool>> {
    while let Some(bytes) = file.body.try_next().await? {
        verifier.iter_mut().for_each(|verifier| verifier.update(&bytes));
    }
    Ok(verifier.map(ChecksumVerifier::verify))
}
