// SPDX-License-Identifier: Apache-2.0
//! Prefetches model files (safetensors, GGUF) on parallel streams, as [`ModelPlanner`] decides.
//!
//! A handle starts to report its reads at its first cache miss, so warm reads cost nothing. All
//! handles of a file version share one [`OpenModel`], because loaders read the header and the
//! tensors through different descriptors. Its loads are cancelled when the last handle is dropped.
//!
//! The header parser is injected, for the reason given in [`crate::corrupt_parquet`].
//!
//! The table of files and each planner have a lock. Neither is held while another is taken.

mod header;
mod loader;
mod planner;

use std::{
    collections::HashMap,
    ops::ControlFlow,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use larder_core::{ByteRange, ContentId, FileStatus, Path, TaskKind};
use larder_protocol::wire::service::{AdminService, ReadService};
use parking_lot::Mutex;
use tokio::{runtime, sync::Notify, task::AbortHandle};

use self::planner::ModelPlanner;
use super::Prefetcher;
use crate::{resources::Resources, worker_link::WorkerLink};

/// For a smaller file, ordinary read-ahead is about as fast.
const LENGTH_MIN: u64 = 32 << 20;
/// Maximum number of files tracked at a time.
const FILES_MAX: usize = 1024;
/// The number of bytes that show a file's format.
const MAGIC_LENGTH: usize = 24;

/// Takes a file's first bytes and its length. Returns `Break` with the name and offset of each
/// tensor, `Continue` with the number of bytes that it needs, or why the file is not a model.
pub(crate) type HeaderParser =
    fn(&[u8], u64) -> Result<ControlFlow<Vec<(String, u64)>, u64>, &'static str>;

/// The open files that are, or may be, models.
#[derive(Debug)]
pub(crate) struct OpenModels {
    parser: OnceLock<HeaderParser>,
    prefetcher: Arc<Prefetcher>,
    worker: Arc<WorkerLink<dyn ReadService>>,
    admin: Arc<dyn AdminService>,
    files: Mutex<HashMap<ContentId, Weak<OpenModel>>>,
}

/// A handle's share in the prefetch of a file.
#[derive(Debug)]
pub(crate) struct OpenModel {
    file: Arc<ModelFile>,
    task: AbortHandle,
}

/// The state that a file's readers share with its background task.
#[derive(Debug)]
struct ModelFile {
    path: Path,
    status: FileStatus,
    parser: HeaderParser,
    planner: Mutex<ModelPlanner>,
    /// Whether the name or the first bytes indicate a model.
    is_likely: AtomicBool,
    /// Set if the file is not a model or prefetching it has failed. Ordinary read-ahead applies.
    is_ended: AtomicBool,
    /// Whether the file has unread prefetched data, and so competes for the cache.
    has_unread: AtomicBool,
    /// Wakes the background task.
    changed: Notify,
}

impl OpenModels {
    pub(crate) fn new(resources: &Resources, prefetcher: &Arc<Prefetcher>) -> Arc<Self> {
        Arc::new(Self {
            parser: OnceLock::new(),
            prefetcher: Arc::clone(prefetcher),
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            admin: Arc::clone(&resources.worker.admin),
            files: Mutex::default(),
        })
    }

    pub(crate) fn set_parser(&self, parser: HeaderParser) {
        self.parser.get_or_init(|| parser);
    }

    /// Returns the limit on the read-ahead of a file that is not tracked yet. Its first reads
    /// arrive together, before any bytes are known, so only the name can show that it is a model.
    pub(crate) fn first_read_ahead_max(path: &Path, length: u64, range: ByteRange) -> u64 {
        let is_likely = length >= LENGTH_MIN && is_model_name(path);
        if is_likely { ModelPlanner::read_ahead_max(range) } else { u64::MAX }
    }

    /// Starts tracking a file, or joins its other readers. Returns `None` if it is not tracked.
    pub(crate) fn join(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        content: ContentId,
        path: &Path,
        status: &FileStatus,
    ) -> Option<Arc<OpenModel>> {
        let parser = *self.parser.get().filter(|_| status.length >= LENGTH_MIN)?;
        let mut files = self.files.lock();
        if let Some(model) = files.get(&content).and_then(Weak::upgrade) {
            return Some(model);
        }
        files.retain(|_, model| model.strong_count() > 0);
        if files.len() >= FILES_MAX {
            return None;
        }
        let file = Arc::new(ModelFile {
            path: path.clone(),
            status: status.clone(),
            parser,
            planner: Mutex::new(ModelPlanner::new(status.length)),
            is_likely: is_model_name(path).into(),
            is_ended: false.into(),
            has_unread: false.into(),
            changed: Notify::new(),
        });
        let task = TaskKind::Prefetch
            .spawn_on(runtime, Arc::clone(self).run(Arc::clone(&file)))
            .abort_handle();
        let model = Arc::new(OpenModel { file, task });
        files.insert(content, Arc::downgrade(&model));
        Some(model)
    }

    /// Returns the number and total length of the files that compete with `own` for the cache.
    fn competitors(&self, own: &ModelFile) -> (u64, u64) {
        let files = self.files.lock();
        let others = files.values().filter_map(Weak::upgrade).filter(|other| {
            let file = &*other.file;
            file.has_unread.load(Ordering::Relaxed) && !file.is_ended() && !std::ptr::eq(file, own)
        });
        others.fold((0, 0), |(count, bytes), it| (count + 1, bytes + it.file.status.length))
    }
}

impl OpenModel {
    /// Records a read, and returns the most that it should fetch beyond its end.
    pub(crate) fn record_read(&self, range: ByteRange) -> u64 {
        // Data that is read a second time is not prefetched again.
        let is_new = self.file.update(|planner| planner.record_read(range)).unwrap_or(false);
        let is_planned = is_new && self.file.is_likely.load(Ordering::Relaxed);
        if is_planned { ModelPlanner::read_ahead_max(range) } else { u64::MAX }
    }

    pub(crate) fn record_miss(&self, range: ByteRange) {
        self.file.update(|planner| {
            planner.record_read(range);
            planner.record_miss(range);
        });
    }

    /// Detects the format from the first bytes of the file.
    pub(crate) fn record_first_bytes(&self, bytes: &[u8]) {
        let Some(magic) = bytes.get(..MAGIC_LENGTH) else { return };
        match (self.file.parser)(magic, self.file.status.length) {
            Ok(_) => self.file.is_likely.store(true, Ordering::Relaxed),
            Err(_) => self.file.end(),
        }
    }

    /// Returns whether the whole model is being prefetched.
    pub(crate) fn is_loading(&self) -> bool {
        !self.file.is_ended() && self.file.planner.lock().is_loading()
    }

    pub(crate) fn is_in_slice(&self) -> bool {
        !self.file.is_ended() && self.file.planner.lock().is_in_slice()
    }
}

impl Drop for OpenModel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ModelFile {
    /// Changes the planner and wakes the background task, unless prefetching has ended.
    fn update<T>(&self, change: impl FnOnce(&mut ModelPlanner) -> T) -> Option<T> {
        if self.is_ended() {
            return None;
        }
        let mut planner = self.planner.lock();
        let result = change(&mut planner);
        if planner.is_futile() {
            self.end();
        }
        drop(planner);
        self.changed.notify_one();
        Some(result)
    }

    fn end(&self) {
        self.is_ended.store(true, Ordering::Relaxed);
        self.changed.notify_one();
    }

    fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Relaxed)
    }
}

/// Returns whether a name has a model's extension, or is a SHA-256 digest as in the blob
/// directories of Hugging Face and Ollama.
fn is_model_name(path: &Path) -> bool {
    let name = path.key.name().rsplit('/').next().unwrap_or_default();
    let digest = name.strip_prefix("sha256-").unwrap_or(name);
    name.ends_with(".safetensors")
        || name.ends_with(".gguf")
        || (digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
