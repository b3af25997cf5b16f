// SPDX-License-Identifier: Apache-2.0
//! Stands in for the services that a test's mock worker does not implement: it caches nothing and
//! rejects every change. The tests of the front ends include this file too.

use std::{path::PathBuf, sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Error, FileContent, FileStatus, Freshness, Key, MountName, Path, RangeSpec, Result,
    UnixMillis,
    attribute::{Lookups, StoreDefaults},
    link::{EntryOperation, SymlinkEntry},
    tree::{TreePage, TreeRequest},
};
use larder_protocol::wire::{
    message::{
        CacheRequest, DiskReport, Explanation, FreeReply, FreeRequest, LeaveReport, LoadReply,
        LoadRequest, OmittedReport, StatRequest, WorkerReport,
    },
    move_lock::NameGuard,
    prefetch::{PrefetchRequest, Prefetched},
    rename::Rename,
    service::{
        AdminService, ChangeListener, FreshnessService, LoadService, MetadataService,
        ReadPermissions, ReadService, Services, StoreService, WriteService,
    },
    table::CachePolicy,
    write::{
        AtomicCreate, CopyRequest, FetchReply, FetchRequest, ForwardReply, ForwardRequest,
        OpenUpload, Removal, UploadRequest, WriteRequest,
    },
};

/// Knows only how long metadata may be cached.
#[derive(Debug, Default)]
pub(crate) struct NullWorker(pub(crate) Freshness);

/// Returns services in which `mock` serves reads and metadata.
pub(crate) fn services<W: ReadService + MetadataService + 'static>(mock: &Arc<W>) -> Services {
    Services {
        reads: Arc::clone(mock) as _,
        metadata: Arc::clone(mock) as _,
        freshness: Arc::new(NullWorker::default()),
        loads: Arc::new(NullWorker::default()),
        writes: Arc::new(NullWorker::default()),
        stores: Arc::new(NullWorker::default()),
        admin: Arc::new(NullWorker::default()),
    }
}

pub(crate) fn unsupported<T>() -> Result<T> {
    Err(Error::unsupported("not supported by the mock"))
}

/// Implements a service with the methods in braces. Those in brackets fail with `Unsupported`.
macro_rules! implement {
    ($service:ident [$($name:ident($($argument:ty),*) -> $reply:ty;)*] { $($method:tt)* }) => {
        #[async_trait]
        impl $service for NullWorker {
            $(async fn $name(&self, $(_: $argument),*) -> Result<$reply> { unsupported() })*
            $($method)*
        }
    };
}

implement!(FreshnessService [] {
    fn stale_status(&self, _: &Path) -> Option<FileStatus> { None }
    async fn check_listed(&self, _: &Path, _: &FileStatus, _: RangeSpec) -> Result<()> { Ok(()) }
    fn lifetime(&self, _: &Path, age: Duration) -> Duration {
        self.0.lifetime(age).unwrap_or_default()
    }
    fn on_replaced(&self, _: &Arc<dyn ChangeListener>) {}
    async fn expire(&self, _: &MountName, _: Vec<Key>) {}
    fn last_expired_by_peer(&self) -> Option<UnixMillis> { None }
});

implement!(LoadService [] {
    async fn load(&self, _: LoadRequest) -> Result<LoadReply> { Ok(LoadReply::default()) }
    async fn prefetch(&self, _: PrefetchRequest) -> Result<Option<Prefetched>> { Ok(None) }
    fn is_unread(&self, _: Prefetched) -> bool { false }
    fn set_read_permissions(&self, _: Arc<dyn ReadPermissions>) {}
    fn cached_bytes(&self, _: FileContent) -> u64 { 0 }
    fn cache_capacity(&self) -> u64 { 0 }
    fn room_for_unread(&self) -> u64 { 0 }
    fn room_for_scan(&self, _: &Path, _: &FileStatus) -> Option<u64> { None }
    fn charge(&self, _: Path, _: &str) {}
});

implement!(WriteService [
    write(WriteRequest) -> FileStatus;
    upload(UploadRequest) -> FileStatus;
    abort_upload(Path, String) -> ();
    begin_upload(Path, Attributes, Option<FileStatus>) -> Box<dyn OpenUpload>;
    remove(Path, Removal) -> ();
    copy(CopyRequest) -> FileStatus;
    entry_operation(Path, EntryOperation) -> Vec<SymlinkEntry>;
    forward(ForwardRequest) -> ForwardReply;
] {
    async fn can_copy(&self, _: &CopyRequest) -> Result<bool> { Ok(false) }
    async fn lock_directories(&self, _: &Path, _: &Path) -> Result<NameGuard> {
        unsupported()
    }
    async fn announce_rename(&self, _: Rename) -> Result<NameGuard> { unsupported() }
    async fn atomic_create(&self, _: &Path, _: u64) -> Result<AtomicCreate> { unsupported() }
});

implement!(StoreService [
    fetch(FetchRequest) -> FetchReply;
    bulk_stat(Path) -> FileStatus;
] {
    async fn list_tree(&self, _: &MountName, _: TreeRequest) -> Result<TreePage> { unsupported() }
    async fn look_up_attributes(
        &self, _: Path, _: Option<&FileStatus>, _: Lookups,
    ) -> Result<Attributes> { Ok(Attributes::default()) }
    async fn store_defaults(&self, _: &MountName, _: &Attributes) -> Result<StoreDefaults> {
        Ok(StoreDefaults::default())
    }
    async fn bucket_creation_date(&self, _: &MountName) -> Result<Option<String>> { Ok(None) }
    fn omitted_names(&self, _: &MountName) -> Vec<OmittedReport> { Vec::new() }
});

implement!(AdminService [
    free(FreeRequest) -> FreeReply;
    explain(StatRequest) -> Explanation;
    cache(CacheRequest) -> Vec<DiskReport>;
    leave(bool) -> LeaveReport;
    report() -> WorkerReport;
] {
    fn locate(&self, _: &Path, _: u64) -> Vec<String> { Vec::new() }
    fn set_cache_policy(&self, _: CachePolicy) -> Result<()> { unsupported() }
    fn give_up_file(&self, _: &std::fs::File) -> Result<bool> { Ok(false) }

fn cache_directories(&self) -> Vec<PathBuf> { Vec::new() }
});
