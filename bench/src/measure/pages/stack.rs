// SPDX-License-Identifier: Apache-2.0
//! An in-process client, worker and page store over a directory, wired as in `larder up` but
//! without a front end.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path as DiskPath, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result, bail};
use larder_client::{Caller, FileHandle, Filesystem, FilesystemParts};
use larder_core::{
    ByteSize, Clock, Freshness, Key, MemoryBudget, Metrics, MountName, Path, Random,
};
use larder_pages::{DirectoryOptions, PageStoreOptions};
use larder_protocol::{member::WorkerId, mounts::MountRecord, wire::service::Services};
use larder_ufs::{
    capabilities::CapabilityTable,
    layer::budget::Budgets,
    mount::{StoreConfig, StoreContext, open},
};
use larder_worker::{OpenedMount, Worker};
use tokio::runtime::{Builder, Runtime};

const MOUNT: &str = "bench";
const CAPACITY: ByteSize = ByteSize(16 << 30);
const MEMORY: u64 = 256 << 20;

/// A worker over a directory, and the file system in front of it.
pub(super) struct Stack {
    runtime: Runtime,
    filesystem: Arc<Filesystem>,
    worker: Arc<Worker>,
    cache: PathBuf,
}

impl Stack {
    /// Serves the directory `files`, with metadata and cache under `folder`.
    pub(super) fn start(files: &DiskPath, folder: &DiskPath) -> Result<Self> {
        let metadata = folder.join("meta");
        let cache = folder.join("cache");
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let clock = Clock::system();
        let metrics = Arc::new(Metrics::new());
        let seams = StoreContext {
            clock: clock.clone(),
            random: Arc::new(Random::new()),
            metrics: Arc::clone(&metrics),
            budgets: Budgets::default(),
            capabilities: CapabilityTable::default(),
            memory: MemoryBudget::new(256 << 20),
        };
        let id = WorkerId(1);
        let budget = MemoryBudget::new(MEMORY);
        let name = MountName::new(MOUNT)?;
        let uri = format!("file://{}", files.display());
        let storage = open(&StoreConfig::new(uri.clone()), &name, seams)?;
        // Never revalidate, so that the results do not depend on the length of the run.
        let freshness = Freshness::Immutable;
        let record = MountRecord {
            name,
            uri,
            endpoint: None,
            freshness,
            bucket: None,
            is_freshness_chosen: false,
            kind: Default::default(),
            store_decides: None,
            is_shared: false,
            is_writable: false,
            stale_if_error: None,
            is_requester_paid: false,
            prices: None,
        };
        let mounts = vec![record.clone()];
        let directory = DirectoryOptions { path: cache.clone(), capacity: CAPACITY };
        let guard = runtime.enter();
        let worker = Worker::open(larder_worker::WorkerParts {
            id,
            metadata,
            pages: PageStoreOptions { directories: vec![directory], ..PageStoreOptions::default() },
            stores: vec![OpenedMount { record, storage }],
            rules: Vec::new(),
            budget: budget.clone(),
            clock: clock.clone(),
            metrics: Arc::clone(&metrics),
        })?;
        drop(guard);
        let filesystem = Filesystem::new(FilesystemParts {
            mounts,
            worker: Services::of(&worker),
            rights: Arc::default(),
            budget,
            clock,
            metrics,
        });
        Ok(Self { runtime, filesystem, worker, cache })
    }

    /// Loads a file into the cache completely and opens it.
    pub(super) fn load(&self, key: &str) -> Result<FileHandle> {
        let path = Path::new(MountName::new(MOUNT)?, Key::new(key)?);
        self.runtime.block_on(async {
            let loaded = self.filesystem.load_file(&Caller::larder(), path.clone()).await?;
            if loaded.not_kept_bytes > 0 {
                bail!("{path} was not fully cached");
            }
            Ok(self.filesystem.open(&Caller::larder(), &path).await?)
        })
    }

    /// Reads the same way as a front end's thread.
    pub(super) fn read(&self, handle: &FileHandle, offset: u64, into: &mut [u8]) -> Result<usize> {
        Ok(self.filesystem.read_at(handle, offset, into)?)
    }

    /// Opens the only backing file that is `length` bytes long.
    pub(super) fn backing_file(&self, length: u64) -> Result<File> {
        let mut found = Vec::new();
        for fan in fs::read_dir(self.cache.join("pages"))? {
            for file in fs::read_dir(fan?.path())? {
                let path = file?.path();
                if path.metadata()?.size() == length {
                    found.push(path);
                }
            }
        }
        let [path] = found.as_slice() else {
            bail!("found {} backing files of {length} bytes, expected one", found.len());
        };
        File::open(path).with_context(|| format!("cannot open {}", path.display()))
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        if let Err(error) = self.worker.close() {
            eprintln!("failed to close the worker: {error}");
        }
    }
}
