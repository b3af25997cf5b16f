// SPDX-License-Identifier: Apache-2.0
//! Dispatches client requests to the worker's components.

use std::{fs::File, path::PathBuf, sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Cause, FileContent, FileStatus, Key, MountName, Path, RangeSpec, Result,
    UnixMillis,
    attribute::{Lookups, StoreDefaults},
    link::{EntryOperation, SymlinkEntry},
    tree::{TreePage, TreeRequest},
};
use larder_protocol::wire::{
    dataset::{RoomRequest, RuleReport},
    message::{
        CacheOutcome, CacheRequest, DiskReport, Explanation, FreeReply, FreeRequest, LeafRequest,
        LeaveReport, ListReply, ListRequest, LoadReply, LoadRequest, OmittedReport, PartReply,
        PartRequest, ReadHead, ReadReply, ReadRequest, RepeatedReads, StatReply, StatRequest,
        WholeFile, WholeFileRequest, WorkerReport,
    },
    move_lock::NameGuard,
    prefetch::{PrefetchRequest, Prefetched},
    rename::Rename,
    service::{
        AdminService, ChangeListener, FreshnessService, KnownMarker, LoadService, MetadataService,
        ReadPermissions, ReadService, StoreService, WriteService,
    },
    table::CachePolicy,
    write::{
        AtomicCreate, CopyRequest, FetchReply, FetchRequest, ForwardReply, ForwardRequest,
        OpenUpload, Removal, UploadRequest, WriteRequest,
    },
    zone::Zone,
};

use super::Worker;
use crate::{Rule, resident::disks};

impl Worker {
    /// Tells the components that keep metadata fresh of a read. One that has not `opened` its file
    /// follows a lookup.
    fn record_read(&self, path: &Path, is_opened: bool, head: &ReadHead) {
        let is_miss =
            head.outcome == CacheOutcome::Miss && head.range.is_some_and(|it| it.start == 0);
        if is_miss {
            self.pin_sweeper.record_fetch(path);
        }
        match is_opened {
            true => self.revalidator.record(path, head.outcome, head.age),
            false if is_miss => self.revalidator.record_miss(path),
            false => {}
        }
    }
}

#[async_trait]
impl ReadService for Worker {
    async fn read(&self, request: ReadRequest) -> Result<ReadReply> {
        self.catch_up.wait().await;
        let path = request.path.clone();
        let is_opened = request.pinned.is_none();
        let reply = self.reader.handle_read(request, &self.trees).await?;
        self.record_read(&path, is_opened, &reply.head);
        Ok(reply)
    }

    fn record_reads(&self, reads: RepeatedReads) {
        self.reader.count_repeated(&reads);
    }

    async fn whole_file(&self, request: WholeFileRequest) -> Result<Option<WholeFile>> {
        self.reader.handle_whole(&request)
    }

    async fn record_whole_file_read(&self, request: WholeFileRequest) -> Result<()> {
        self.reader.count_whole_read(&request, &self.trees)
    }
}

#[async_trait]
impl MetadataService for Worker {
    async fn stat(&self, request: StatRequest) -> Result<StatReply> {
        self.catch_up.wait().await;
        let path = (!request.now).then(|| request.path.clone());
        let reply = self.stats.handle_stat(request).await?;
        if let Some(path) = path {
            self.revalidator.record(&path, reply.outcome, reply.age);
        }
        Ok(reply)
    }

    async fn stat_leaf(&self, request: LeafRequest) -> Result<Option<StatReply>> {
        self.catch_up.wait().await;
        let path = request.path.clone();
        let reply = self.leaves.handle_leaf(request).await?;
        if let Some(leaf) = &reply {
            self.revalidator.record(&path, leaf.outcome, leaf.age);
        }
        Ok(reply)
    }

    async fn part(&self, request: PartRequest) -> Result<Option<PartReply>> {
        self.catch_up.wait().await;
        self.stats.handle_part(request).await
    }

    async fn list(&self, request: ListRequest, lookup_key: Option<&str>) -> Result<ListReply> {
        self.catch_up.wait().await;
        match lookup_key {
            Some(key) => self.lister.handle_lookup(request, key).await,
            None => self.lister.handle_list(request).await,
        }
    }

    fn has_page(&self, request: ListRequest, key: &str) -> bool {
        self.mounts.get(&request.mount).is_ok_and(|it| self.lister.has_page(&it, request, key))
    }

    async fn known_directory(&self, name: &Path) -> Option<Duration> {
        self.catch_up.wait().await;
        self.witnesses.confirm(name).await
    }

    async fn known_marker(&self, marker: &Path) -> KnownMarker {
        self.catch_up.wait().await;
        self.witnesses.known_marker(marker, &self.lister).await
    }

    fn record_listing(&self, request: &ListRequest) {
        self.walks.record(request, self.clock.elapsed());
    }
}

#[async_trait]
impl FreshnessService for Worker {
    fn stale_status(&self, path: &Path) -> Option<FileStatus> {
        self.metadata.bridging_status(path)
    }

    async fn check_listed(&self, path: &Path, status: &FileStatus, span: RangeSpec) -> Result<()> {
        self.plans.check_against_listings(path, status, span).await
    }

    fn lifetime(&self, path: &Path, age: Duration) -> Duration {
        let mount = self.mounts.get(&path.mount).ok();
        mount.and_then(|mount| self.rules.lifetime(&mount, path, age)).unwrap_or_default()
    }

    fn on_replaced(&self, listener: &Arc<dyn ChangeListener>) {
        self.replaced.add_listener(listener);
    }

    async fn expire(&self, mount: &MountName, keys: Vec<Key>) {
        if let Ok(mount) = self.mounts.get(mount) {
            self.publisher.expire(mount, keys).await;
        }
    }

    fn last_expired_by_peer(&self) -> Option<UnixMillis> {
        self.publisher.last_expired_by_peer()
    }
}

#[async_trait]
impl LoadService for Worker {
    async fn load(&self, request: LoadRequest) -> Result<LoadReply> {
        self.pin_sweeper.record_fetch(&request.path);
        let cause = if request.predictor.is_some() { Cause::Prefetch } else { Cause::Job };
        cause.scope(self.loader.handle_load(request)).await
    }

    async fn prefetch(&self, request: PrefetchRequest) -> Result<Option<Prefetched>> {
        Cause::Prefetch.scope(self.loader.handle_prefetch(request)).await
    }

    fn is_unread(&self, fetched: Prefetched) -> bool {
        self.fetcher.unread.overlaps(fetched.content, fetched.range)
    }

    fn cached_bytes(&self, content: FileContent) -> u64 {
        self.pages.presence(content).bytes
    }

    fn cache_capacity(&self) -> u64 {
        self.serving_capacity()
    }

    fn room_for_unread(&self) -> u64 {
        disks::room_for_unread(&self.pages)
    }

    fn room_for_scan(&self, path: &Path, status: &FileStatus) -> Option<u64> {
        self.trees.room_for_scan(&*self.mounts.get(&path.mount).ok()?, path, status)
    }

    fn charge(&self, path: Path, key: &str) {
        self.rules.charge_to(&path, Some(key));
    }

    fn set_read_permissions(&self, permissions: Arc<dyn ReadPermissions>) {
        self.trees.set_permissions(permissions);
    }
}

#[async_trait]
impl WriteService for Worker {
    async fn write(&self, request: WriteRequest) -> Result<FileStatus> {
        self.writer.handle_write(request).await
    }

    async fn upload(&self, request: UploadRequest) -> Result<FileStatus> {
        Box::pin(self.writer.handle_upload(request)).await
    }

    async fn abort_upload(&self, path: Path, upload: String) -> Result<()> {
        self.writer.handle_abort_upload(&path, &upload).await
    }

    async fn begin_upload(
        &self,
        path: Path,
        attributes: Attributes,
        base: Option<FileStatus>,
    ) -> Result<Box<dyn OpenUpload>> {
        self.writer.handle_begin_upload(path, attributes, base).await
    }

    async fn remove(&self, path: Path, removal: Removal) -> Result<()> {
        self.writer.handle_remove(path, removal).await
    }

    async fn copy(&self, request: CopyRequest) -> Result<FileStatus> {
        self.writer.handle_copy(request).await
    }

    async fn can_copy(&self, request: &CopyRequest) -> Result<bool> {
        Ok(self.writer.copy_guard(request).await?.is_some())
    }

    async fn lock_directories(&self, from: &Path, to: &Path) -> Result<NameGuard> {
        self.writer.locks.lock_directories(from, to).await
    }

    async fn announce_rename(&self, step: Rename) -> Result<NameGuard> {
        self.renames.announce(step).await
    }

    async fn atomic_create(&self, path: &Path, length: u64) -> Result<AtomicCreate> {
        Ok(self.mounts.writable_mount(&path.mount)?.atomic_create(&path.key, length).await)
    }

    async fn entry_operation(&self, path: Path, call: EntryOperation) -> Result<Vec<SymlinkEntry>> {
        self.writer.handle_by_name(path, call).await
    }

    async fn forward(&self, request: ForwardRequest) -> Result<ForwardReply> {
        self.forwarder.handle_forward(request).await
    }
}

#[async_trait]
impl StoreService for Worker {
    async fn fetch(&self, request: FetchRequest) -> Result<FetchReply> {
        self.uncached.handle_fetch(request).await
    }

    async fn bulk_stat(&self, path: Path) -> Result<FileStatus> {
        self.uncached.handle_bulk_stat(path).await
    }

    async fn list_tree(&self, mount: &MountName, request: TreeRequest) -> Result<TreePage> {
        let mount = self.mounts.get(mount)?;
        let listed = mount.storage.list_tree(request).await;
        mount.record_result(listed.map_err(larder_ufs::missing_as_outage))
    }

    async fn look_up_attributes(
        &self,
        path: Path,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes> {
        self.uncached.storage(&path.mount)?.look_up_attributes(&path.key, known, lookups).await
    }

    async fn store_defaults(
        &self,
        mount: &MountName,
        source: &Attributes,
    ) -> Result<StoreDefaults> {
        self.uncached.storage(mount)?.defaults(source).await
    }

    async fn bucket_creation_date(&self, mount: &MountName) -> Result<Option<String>> {
        self.mounts.get(mount)?.storage.created().await
    }

    fn omitted_names(&self, mount: &MountName) -> Vec<OmittedReport> {
        self.mounts.get(mount).map(|mount| mount.skipped_names()).unwrap_or_default()
    }
}

#[async_trait]
impl AdminService for Worker {
    async fn free(&self, request: FreeRequest) -> Result<FreeReply> {
        self.evictor.handle_free(request).await
    }

    fn give_up_file(&self, file: &File) -> Result<bool> {
        self.pages.give_up(file)
    }

    async fn explain(&self, request: StatRequest) -> Result<Explanation> {
        self.explainer.handle_explain(&request.path).await
    }

    async fn cached_bytes(
        &self,
        path: &Path,
        status: &FileStatus,
        zone: Option<&str>,
    ) -> Result<u64> {
        let mount = self.mounts.get(&path.mount)?;
        Ok(match zone {
            Some(zone) => self.loader.in_zone(zone, &mount, path)?.cached_bytes(status).await,
            None => self.loader.cached_bytes(&mount, path, status).await,
        })
    }

    async fn cached_bytes_everywhere(
        &self,
        path: &Path,
        status: &FileStatus,
        zone: Option<&str>,
    ) -> Result<u64> {
        self.loader.cached_bytes_everywhere(path, status, zone).await
    }

    fn zones(&self, mount: &MountName) -> Vec<Zone> {
        let peers = self.mounts.get(mount).ok().and_then(|mount| self.router.peers(&mount));
        peers.map(|peers| peers.zones()).unwrap_or_default()
    }

    fn room(&self, request: RoomRequest<'_>) -> Option<(u64, String)> {
        self.room_for(request)
    }

    fn rules(&self) -> Vec<RuleReport> {
        self.rules.current().by_length.iter().map(|it| it.report()).collect()
    }

    fn check_rule(&self, rule: &RuleReport) -> Result<()> {
        self.rules.check_addition(Rule::for_cluster(rule)?)
    }

    fn locate(&self, path: &Path, length: u64) -> Vec<String> {
        let mount = self.mounts.get(&path.mount);
        mount.map(|mount| self.router.locate(&mount, &path.key, length)).unwrap_or_default()
    }

    fn set_cache_policy(&self, policy: CachePolicy) -> Result<()> {
        self.apply_policy(policy)
    }

    async fn cache(&self, request: CacheRequest) -> Result<Vec<DiskReport>> {
        self.directories.handle_cache(request).await
    }

    fn store_error(&self, mount: &MountName) -> Option<String> {
        self.mounts.get(mount).ok()?.storage.last_failure()
    }

    fn cache_directories(&self) -> Vec<PathBuf> {
        self.pages.usage().into_iter().map(|disk| disk.path).collect()
    }

    async fn leave(&self, is_watched: bool) -> Result<LeaveReport> {
        self.handover.handle_leave(is_watched)
    }

    async fn report(&self) -> Result<WorkerReport> {
        Ok(self.reporter.handle_report())
    }
}
