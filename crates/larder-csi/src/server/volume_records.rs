// SPDX-License-Identifier: Apache-2.0
//! The records in the store that say which directories the driver has created.
//!
//! The volume `ROOT/NAMESPACE/NAME` has its record in `ROOT/.volumes/NAMESPACE/NAME`, outside of
//! what a namespace's key may write. The record is written before the directory and removed after
//! it, so any node can complete a call that was interrupted.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use larder_client::{Filesystem, Grant, ReadOptions};
use larder_core::{Attributes, Error, Key, MountPoints, Path, Result, optional};
use larder_protocol::wire::{message::StatRequest, write::WriteRequest};
use serde::{Deserialize, Serialize};

/// No namespace has this name.
const RECORDS: &str = ".volumes";
const FORMAT: u32 = 1;
/// A larger file is no record, and is not read.
const RECORD_BYTES_MAX: u64 = 4_096;

/// The places of a volume in its store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VolumePaths {
    /// Ends with a slash.
    pub(super) directory: Path,
    pub(super) record: Path,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    format: u32,
    pub(super) capacity: u64,
}

impl VolumePaths {
    /// Returns `None` if the driver could not have created `path`.
    pub(super) fn parse(path: &str, points: &MountPoints) -> Option<Self> {
        let Path { mount, key, .. } = path.strip_prefix('/').and(points.resolve(path).ok())?;
        let names = Vec::from_iter(key.as_str().split('/'));
        let [root @ .., namespace, name] = names.as_slice() else { return None };
        if names.iter().any(|it| matches!(*it, "" | "." | ".." | RECORDS)) {
            return None;
        }
        let record = [root, &[RECORDS, namespace, name]].concat().join("/");
        let at = |key: &str| Some(Path::new(mount.clone(), Key::new(key).ok()?));
        Some(Self { directory: at(&format!("{key}/"))?, record: at(&record)? })
    }
}

impl VolumeRecord {
    pub(super) fn new(capacity: u64) -> Self {
        Self { format: FORMAT, capacity }
    }

    /// Asks the store, not the cache.
    ///
    /// Fails with `Unsupported` if the file is not a record.
    pub(super) async fn read(filesystem: &Filesystem, path: &Path) -> Result<Option<Self>> {
        // Otherwise a mount that this node lacks would look like a volume that is gone.
        filesystem.mount(&path.mount)?;
        let grant = Grant::internal();
        let request = StatRequest { now: true, ..StatRequest::new(path.clone()) };
        let Some(reply) = optional(filesystem.stat(&grant, request).await)? else {
            return Ok(None);
        };
        let status = reply.unless_stale(path)?;
        let unknown = || {
            Error::unsupported(format!(
                "{path} is not a volume's record of format {FORMAT}; upgrade Larder, or remove it"
            ))
        };
        if status.length > RECORD_BYTES_MAX {
            return Err(unknown());
        }
        let options = ReadOptions { pinned: Some(status), ..ReadOptions::default() };
        let body = filesystem.read(&grant, path, options).await?.into_stream();
        let chunks: Vec<Bytes> = body.try_collect().await?;
        Self::decode(&chunks.concat()).map(Some).ok_or_else(unknown)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|it: &Self| it.format == FORMAT)
    }

    pub(super) async fn write(&self, filesystem: &Filesystem, path: &Path) -> Result<()> {
        let content = serde_json::to_vec(self).expect("a record has only numbers");
        write_file(filesystem, path, content.into()).await
    }
}

/// Writes a small file, or the marker of a directory.
pub(super) async fn write_file(filesystem: &Filesystem, path: &Path, content: Bytes) -> Result<()> {
    let request = WriteRequest {
        path: path.clone(),
        length: content.len() as u64,
        body: stream::iter([Ok(content)]).boxed(),
        attributes: Attributes::default(),
        only_if: None,
        is_bulk: false,
    };
    filesystem.write(&Grant::internal(), request).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_in_a_namespace_can_be_a_volume() {
        let record = |path| {
            VolumePaths::parse(path, &MountPoints::default()).map(|it| it.record.to_string())
        };
        assert_eq!(record("/lake/a/b/team/pvc-1").unwrap(), "/lake/a/b/.volumes/team/pvc-1");
        assert_eq!(record("/lake/team/pvc-1").unwrap(), "/lake/.volumes/team/pvc-1");
        let others = ["", "train", "lake/a/b", "/", "/lake", "/lake/", "/lake/team", "/lake/team/"];
        let odd = ["/lake/a/..", "/lake/a//b", "/lake/a/b/", "/lake/.volumes/a/b"];
        for path in others.into_iter().chain(odd) {
            assert_eq!(record(path), None, "{path}");
        }
    }

    #[test]
    fn records_of_format_1_open_and_later_ones_do_not() {
        assert_eq!(VolumeRecord::decode(br#"{"format":1,"capacity":7}"#).unwrap().capacity, 7);
        assert!(VolumeRecord::decode(br#"{"format":2,"capacity":7}"#).is_none());
    }
}
