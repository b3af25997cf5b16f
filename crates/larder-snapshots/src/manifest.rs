// SPDX-License-Identifier: Apache-2.0
//! The manifest format: JSON lines in gzip members, so `zcat` can read the entire file and Larder
//! any part of it.
//!
//! | Member | Lines |
//! |---|---|
//! | blocks | one [`ManifestEntry`] per file, in key order |
//! | index | one: snapshot info, and each block's first key, byte range and SHA-256 |
//! | trailer (fixed length) | one: the byte range and SHA-256 of the index |

use std::{
    io::{Read, Write},
    sync::Arc,
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use larder_core::{
    ByteRange, Error, ErrorKind, FileStatus, Key, RangeSpec, Result, Version, path::SNAPSHOTS,
};
use larder_ufs::{Condition, ReadOutcome, UnderStorage};
use quick_cache::sync::Cache;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{checksum::Checksum, request::SnapshotInfo};

/// Entries per block.
pub(crate) const BLOCK: usize = 1_000;
const CACHED_BLOCKS_MAX: usize = 32;
const MEMBER_MAX: u64 = 256 << 20;
const FORMAT: u32 = 1;
/// The trailer line is padded to this length and stored uncompressed, with 15 bytes of gzip framing
/// before it and 8 after.
const TRAILER_LINE: usize = 200;
const TRAILER: u64 = TRAILER_LINE as u64 + 23;

pub(crate) type Entries<'a> = BoxStream<'a, Result<ManifestEntry>>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    pub(crate) key: Key,
    #[serde(flatten)]
    pub(crate) status: FileStatus,
    /// The version of the file's `--keep` copy, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kept: Option<Version>,
    /// The file's checksum, recorded if the file has a `--keep` copy and its version is not already
    /// an MD5. Earlier releases recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checksum: Option<Checksum>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ManifestBlock {
    pub(crate) range: ByteRange,
    sha256: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ManifestIndex {
    #[serde(rename = "about")]
    pub(crate) info: SnapshotInfo,
    /// Whether Larder created a native snapshot in the store.
    #[serde(rename = "made_own")]
    pub(crate) created_native: bool,
    pub(crate) blocks: Vec<(Key, ManifestBlock)>,
}

#[derive(Serialize, Deserialize)]
struct ManifestTrailer {
    format: u32,
    index: ManifestBlock,
}

#[derive(Debug)]
pub(crate) struct Manifest {
    pub(crate) index: ManifestIndex,
    blocks: Cache<usize, Arc<[ManifestEntry]>>,
}

pub(crate) fn key_of(name: &str) -> Result<Key> {
    Key::new(&format!("{SNAPSHOTS}manifests/{name}.jsonl.gz"))
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain values") + "\n"
}

fn gzip(text: &str, how: Compression) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), how);
    packer
        .write_all(text.as_bytes())
        .and_then(|()| packer.finish())
        .expect("writing to memory cannot fail")
}

/// Compresses `lines` into a gzip member that starts at offset `start`.
pub(crate) fn pack(lines: &[impl Serialize], start: u64) -> (ManifestBlock, Vec<u8>) {
    let bytes = gzip(&lines.iter().map(json).collect::<String>(), Compression::fast());
    let range = ByteRange::new(start, start + bytes.len() as u64);
    (ManifestBlock { range, sha256: sha256(&bytes) }, bytes)
}

pub(crate) fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Option<Vec<T>> {
    let text = std::io::read_to_string(GzDecoder::new(bytes).take(MEMBER_MAX)).ok()?;
    text.lines().map(|line| serde_json::from_str(line).ok()).collect()
}

fn corrupt_manifest(name: &str) -> Error {
    Error::corrupt(format!(
        "the manifest of snapshot {name} was modified or is corrupt; restore the original"
    ))
}

async fn read(store: &dyn UnderStorage, name: &str, span: RangeSpec) -> Result<Vec<u8>> {
    match store.read(&key_of(name)?, span, &Condition::None).await {
        Ok(ReadOutcome::Content(it)) if it.status.length > 0 => {
            Ok(it.body.try_collect::<Vec<_>>().await?.concat())
        }
        Ok(ReadOutcome::OutOfRange(it)) if it.length > 0 => Err(corrupt_manifest(name)),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Err(Error::not_found(format!(
            "snapshot {name} not found; run `larder snapshot list` to see all snapshots"
        ))),
    }
}

impl ManifestBlock {
    async fn lines<T: DeserializeOwned>(
        &self,
        store: &dyn UnderStorage,
        name: &str,
    ) -> Result<Vec<T>> {
        if !(1..=MEMBER_MAX).contains(&self.range.end.saturating_sub(self.range.start)) {
            return Err(corrupt_manifest(name));
        }
        let bytes = read(store, name, RangeSpec::Range(self.range)).await?;
        (sha256(&bytes) == self.sha256)
            .then(|| unpack(&bytes))
            .flatten()
            .ok_or_else(|| corrupt_manifest(name))
    }
}

impl ManifestEntry {
    /// Returns the key of the file's copy, shared by all snapshots that contain this version.
    pub(crate) fn copy_key(&self) -> Result<Key> {
        let sum = sha256(json(&(&self.key, &self.status.version)).as_bytes());
        Key::new(&format!("{SNAPSHOTS}kept/{}/{}", &sum[..2], &sum[2..]))
    }

    pub(crate) fn version_id(&self) -> Option<&str> {
        self.status.attributes.as_ref()?.version_id.as_deref()
    }
}

impl ManifestIndex {
    /// Returns the offset where the blocks end.
    pub(crate) fn end(&self) -> u64 {
        self.blocks.last().map_or(0, |(_, block)| block.range.end)
    }

    /// Encodes the index and trailer, which follow the blocks.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (index, bytes) = pack(&[self], self.end());
        let line = format!("{:>TRAILER_LINE$}", json(&ManifestTrailer { format: FORMAT, index }));
        [bytes, gzip(&line, Compression::none())].concat()
    }
}

impl Manifest {
    pub(crate) async fn open(store: &dyn UnderStorage, name: &str) -> Result<Self> {
        let trailer =
            unpack(&read(store, name, RangeSpec::Last(TRAILER)).await?).and_then(|mut it| it.pop());
        let ManifestTrailer { format, index: member } =
            trailer.ok_or_else(|| corrupt_manifest(name))?;
        if format != FORMAT {
            return Err(Error::unsupported(format!("snapshot {name} needs a newer Larder")));
        }
        let index = member
            .lines::<ManifestIndex>(store, name)
            .await?
            .pop()
            .filter(|it| it.info.name == name);
        let mut index = index.ok_or_else(|| corrupt_manifest(name))?;
        index.info.id = member.sha256;
        Ok(Self { index, blocks: Cache::new(CACHED_BLOCKS_MAX) })
    }

    pub(crate) async fn block(
        &self,
        store: &dyn UnderStorage,
        at: usize,
    ) -> Result<Arc<[ManifestEntry]>> {
        let lines = async {
            self.index.blocks[at].1.lines(store, &self.index.info.name).await.map(Arc::from)
        };
        self.blocks.get_or_insert_async(&at, lines).await
    }

    /// Streams the entries starting at `key`.
    pub(crate) fn entries_from<'a>(
        &'a self,
        store: &'a dyn UnderStorage,
        key: &'a str,
    ) -> Entries<'a> {
        let first =
            self.index.blocks.partition_point(|(first, _)| first.as_str() <= key).saturating_sub(1);
        let blocks =
            stream::iter(first..self.index.blocks.len()).then(move |at| self.block(store, at));
        let entries = blocks.map_ok(move |block| {
            let start = block.partition_point(|it| it.key.as_str() < key);
            stream::iter(start..block.len()).map(move |at| Ok(block[at].clone()))
        });
        entries.try_flatten().boxed()
    }

    pub(crate) async fn get(
        &self,
        store: &dyn UnderStorage,
        key: &Key,
    ) -> Result<Option<ManifestEntry>> {
        Ok(self.entries_from(store, key.as_str()).try_next().await?.filter(|it| it.key == *key))
    }
}
