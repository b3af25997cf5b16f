// SPDX-License-Identifier: Apache-2.0
//! The suite's entry point, and the helpers that its checks use.

use std::{fmt, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use larder_core::{
    Attributes, Clock, ErrorKind, FileStatus, Key, MissingAttributes, RangeSpec, Result,
    RetryPolicy,
};

use crate::{
    Condition, ListRequest, ListStart, NewFile, ReadOutcome, UnderStorage, WritePrecondition,
};

use super::{listing, reading, writing};

/// A store may go on listing what was deleted.
const CLEAN_UP_ROUNDS_MAX: u32 = 10;

/// The optional features that a store supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// The delimiters to list with. The Google and Azure emulators truncate long ones.
    pub delimiters: &'static [&'static str],
    /// How the store handles keys such as `a//b`, `/a`, `a/`, `..`, or `x` alongside `x/y`.
    pub keys: KeyHandling,
    /// Whether content type, user metadata and other attributes are stored.
    pub attributes: bool,
    /// Whether the store refuses to overwrite a file when asked to.
    pub create_only: bool,
}

/// How a store handles keys that a file system cannot represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyHandling {
    /// Every key is a distinct name.
    Raw,
    /// Reads of such keys return `NotFound`, and writes are rejected.
    Rejected,
    /// Some of these keys alias other names, so they are not tested.
    Aliased,
}

impl Capabilities {
    /// The capabilities of an object store.
    pub const OBJECTS: Self = Self {
        delimiters: &["/", "-", "/c"],
        keys: KeyHandling::Raw,
        attributes: true,
        create_only: true,
    };

    /// The capabilities of a local directory.
    pub const FILES: Self =
        Self { keys: KeyHandling::Rejected, attributes: false, ..Self::OBJECTS };
}

/// Runs the suite under `prefix`, which nothing else may use.
///
/// # Errors
/// A description of the first contract violation.
pub async fn run(
    store: Arc<dyn UnderStorage>,
    capabilities: Capabilities,
    prefix: &str,
) -> Result<(), String> {
    let suite = Suite { store, capabilities, prefix: format!("{prefix}/") };
    let checked = async {
        reading::check(&suite).await?;
        listing::check(&suite).await?;
        writing::check(&suite).await
    };
    let checked = checked.await;
    let cleaned = suite.clean_up().await;
    checked.and(cleaned)
}

/// The state shared by all checks.
pub(super) struct Suite {
    pub(super) store: Arc<dyn UnderStorage>,
    pub(super) capabilities: Capabilities,
    pub(super) prefix: String,
}

impl Suite {
    pub(super) fn key(&self, name: &str) -> Key {
        Key::new(&format!("{}{name}", self.prefix)).expect("names in the suite are short")
    }

    /// Writes `bytes` in chunks of odd sizes.
    pub(super) async fn put(&self, name: &str, bytes: &Bytes) -> Result<FileStatus, String> {
        self.put_with(name, bytes, &Attributes::default()).await
    }

    pub(super) async fn put_with(
        &self,
        name: &str,
        bytes: &Bytes,
        attributes: &Attributes,
    ) -> Result<FileStatus, String> {
        let written = self.write(name, bytes, attributes, WritePrecondition::None).await;
        let length = bytes.len() as u64;
        let status = written.map_err(|error| format!("write {name:?}: {error}"))?;
        equal(format!("length returned by write of {name:?}"), status.length, length)?;
        if status
            .attributes
            .as_ref()
            .is_none_or(|reported| reported.missing != MissingAttributes::All)
        {
            return Ok(without_checksums(status));
        }
        let reported =
            self.stat(name).await.map_err(|kind| format!("stat of {name:?}: {kind:?}"))?;
        equal(
            format!("version returned by write of {name:?}"),
            &status.version,
            &reported.version,
        )?;
        Ok(reported)
    }

    /// Writes a file, and again while the store throttles changes of one object.
    pub(super) async fn write(
        &self,
        name: &str,
        bytes: &Bytes,
        attributes: &Attributes,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let key = self.key(name);
        let write = || {
            let chunks = Vec::from_iter(bytes.chunks(70_001).map(|it| Ok(bytes.slice_ref(it))));
            let file = NewFile::new(bytes.len() as u64, stream::iter(chunks).boxed(), attributes);
            self.store.write(&key, NewFile { precondition, ..file })
        };
        RetryPolicy::THROTTLED_WRITE.retry(&Clock::system(), write).await
    }

    /// Reads a range and collects its body.
    pub(super) async fn get(
        &self,
        name: &str,
        span: RangeSpec,
        condition: &Condition,
    ) -> Result<CollectedRead, String> {
        let outcome = self.store.read(&self.key(name), span, condition).await;
        match outcome {
            Err(error) => Ok(CollectedRead::Failed(error.kind())),
            Ok(ReadOutcome::Unchanged { .. }) => Ok(CollectedRead::Unchanged),
            Ok(ReadOutcome::OutOfRange(status)) => {
                Ok(CollectedRead::OutOfRange(without_checksums(status)))
            }
            Ok(ReadOutcome::Content(mut content)) => {
                let mut bytes = BytesMut::new();
                while let Some(chunk) = content.body.next().await {
                    let chunk = chunk.map_err(|error| format!("body of {name:?}: {error}"))?;
                    bytes.extend_from_slice(&chunk);
                }
                let reported = content.range.length();
                equal(format!("bytes in the body of {name:?}"), bytes.len() as u64, reported)?;
                let first = content.range.start;
                let status = without_checksums(content.status);
                Ok(CollectedRead::Bytes { status, first, bytes: bytes.freeze() })
            }
        }
    }

    /// Reads an entire file.
    pub(super) async fn read_all(&self, name: &str) -> Result<Bytes, String> {
        match self.get(name, RangeSpec::All, &Condition::None).await? {
            CollectedRead::Bytes { bytes, .. } => Ok(bytes),
            other => Err(format!("read {name:?}: {other:?} instead of bytes")),
        }
    }

    pub(super) async fn stat(&self, name: &str) -> Result<FileStatus, ErrorKind> {
        let reported = self.store.stat(&self.key(name)).await;
        reported.map(without_checksums).map_err(|error| error.kind())
    }

    /// Deletes everything that the suite wrote.
    async fn clean_up(&self) -> Result<(), String> {
        for _ in 0..CLEAN_UP_ROUNDS_MAX {
            let request = ListRequest {
                prefix: self.prefix.clone(),
                delimiter: None,
                start: ListStart::Beginning,
                max: 1000,
            };
            let page = self.store.list(&request).await.map_err(|error| error.to_string())?;
            if page.entries.is_empty() {
                return Ok(());
            }
            for entry in page.entries {
                let deleted = self.store.delete(&entry.key).await;
                deleted.map_err(|error| format!("delete {}: {error}", entry.key))?;
            }
        }
        Err(format!("{} is still listed after its files were deleted", self.prefix))
    }
}

/// Removes checksums from the metadata, because stores return them only for entire objects, and the
/// version id, which the result of a write omits.
pub(super) fn without_checksums(mut status: FileStatus) -> FileStatus {
    if let Some(reported) = &mut status.attributes {
        reported.passed_on.retain(|(name, _)| !name.starts_with("x-amz-checksum-"));
        (reported.missing, reported.version_id) = (MissingAttributes::Checksums, None);
    }
    status
}

/// The result of a read, with its body collected.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CollectedRead {
    Bytes { status: FileStatus, first: u64, bytes: Bytes },
    Unchanged,
    OutOfRange(FileStatus),
    Failed(ErrorKind),
}

/// Checks that a value equals the expected one.
pub(super) fn equal<T: PartialEq + fmt::Debug>(
    what: impl fmt::Display,
    found: T,
    expected: T,
) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{what}: expected {expected:?}, found {found:?}"))
}

/// Generates pseudorandom bytes from `seed`.
pub(super) fn pattern(length: usize, seed: u64) -> Bytes {
    let random = larder_core::Random::seeded(seed);
    let mut bytes = BytesMut::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random.next().to_le_bytes());
    }
    bytes.truncate(length);
    bytes.freeze()
}
