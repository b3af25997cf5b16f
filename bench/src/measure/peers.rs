// SPDX-License-Identifier: Apache-2.0
//! The mounts that Larder's is compared with. Each caches on local disk, as Larder does.

use std::path::PathBuf;

use anyhow::Result;
use tempfile::TempDir;

use super::{
    plan::Plan,
    remote_store::{BUCKET, RemoteStore},
};
use crate::process::{
    child::Server,
    juicefs::{self, Volume},
    rclone,
    s3fs::S3fs,
};

/// Another FUSE client for S3.
#[derive(Debug)]
pub(super) enum Peer {
    S3fs,
    Rclone,
    JuiceFs(Volume),
}

/// A peer with an empty cache at first. It is stopped on drop, and its cache is removed.
#[derive(Debug)]
pub(super) struct PeerMount {
    pub(super) server: Server,
    /// The directory that shows the bucket.
    pub(super) root: PathBuf,
    _folder: TempDir,
}

impl Peer {
    /// Returns the peers for `store`. JuiceFS is among them if it is installed.
    pub(super) fn all(plan: &Plan, store: &RemoteStore) -> Result<Vec<Self>> {
        let mut peers = vec![Self::S3fs, Self::Rclone];
        if juicefs::is_installed() {
            let volume =
                Volume::import(&store.files, &store.endpoint(), BUCKET, plan.scratch_folder()?)?;
            store.preload(&format!("{}/", juicefs::VOLUME))?;
            peers.push(Self::JuiceFs(volume));
        }
        Ok(peers)
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::S3fs => "s3fs",
            Self::Rclone => "rclone",
            Self::JuiceFs(_) => "JuiceFS",
        }
    }

    pub(super) fn mount(&self, plan: &Plan, store: &RemoteStore) -> Result<PeerMount> {
        let folder = plan.scratch_folder()?;
        let server = match self {
            Self::S3fs => S3fs::start(&store.direct, BUCKET, folder.path())?.server,
            Self::Rclone => {
                let options = ["--vfs-cache-mode=full", "--attr-timeout=1h", "--dir-cache-time=1h"];
                rclone::mount(&store.endpoint(), BUCKET, folder.path(), &options)?
            }
            Self::JuiceFs(volume) => {
                volume.mount(&store.endpoint(), folder.path(), &juicefs::READ_ONLY)?
            }
        };
        Ok(PeerMount { server, root: folder.path().join(self.name()), _folder: folder })
    }
}
