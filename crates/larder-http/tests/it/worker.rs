// SPDX-License-Identifier: Apache-2.0
//! A mock worker with one readable file, `/lake/a b`, and one whose read fails midway,
//! `/lake/broken`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_async_trait::async_trait;
use larder_client::{
    MountRecord,
    advice::CapacityAdvice,
    message::{
        CacheOutcome, CacheRequest, DiskReport, DiskState, Explanation, FreeReply, FreeRequest,
        LeafRequest, LeaveReport, ListEntry, ListPage, ListReply, ListRequest, MountReport,
        PartReply, PartRequest, ReadHead, ReadReply, ReadRequest, RepeatedReads, RuleReport,
        StatReply, StatRequest, WholeFile, WholeFileRequest, WorkerReport,
    },
};
use larder_core::{Error, FileStatus, Key, Path, Priority, Result, UnixMillis, Version};
use larder_protocol::wire::{
    body::{Chunk, StreamedBytes},
    service::{AdminService, MetadataService, ReadService},
    table::CachePolicy,
};

use crate::null_worker::unsupported;

/// The content of the mock file.
pub(crate) const CONTENT: &[u8] = b"0123456789";

#[derive(Debug)]
pub(crate) struct MockWorker(pub(crate) MountRecord);

fn status() -> FileStatus {
    FileStatus {
        length: CONTENT.len() as u64,
        version: Version::new("v1"),
        modified: UnixMillis(1_700_000_000_000),
        attributes: None,
        execute_bits: 0,
    }
}

fn lookup(path: &Path) -> Result<FileStatus> {
    match path.key.as_str() {
        "a b" | "broken" => Ok(status()),
        "throttled" => Err(Error::exhausted("slow down").with_retry_after(Duration::from_secs(7))),
        "denied" => Err(Error::denied("no rights")),
        _ => Err(Error::not_found(format!("there is no {path}"))),
    }
}

#[async_trait]
impl ReadService for MockWorker {
    async fn read(&self, request: ReadRequest) -> Result<ReadReply> {
        let status = lookup(&request.path)?;
        let range = request.span.resolve(status.length);
        let head =
            ReadHead { live: None, status, age: Duration::ZERO, range, outcome: CacheOutcome::Hit };
        let part = range.map_or(0..0, |range| range.start as usize..range.end as usize);
        let bytes = Bytes::from_static(CONTENT).slice(part);
        let streamed = |bytes| Ok(Chunk::Bytes(StreamedBytes { bytes, lease: None }));
        let body = if request.path.key.as_str() == "broken" {
            // Yield, so that the first bytes are sent before the error occurs.
            let broken = async {
                tokio::task::yield_now().await;
                Err(Error::unavailable("the store went away"))
            };
            stream::iter([streamed(bytes.slice(..4))]).chain(stream::once(broken)).boxed()
        } else {
            stream::iter((!bytes.is_empty()).then(|| streamed(bytes))).boxed()
        };
        Ok(ReadReply { head, body })
    }

    fn record_reads(&self, _reads: RepeatedReads) {}

    async fn whole_file(&self, _: WholeFileRequest) -> Result<Option<WholeFile>> {
        Ok(None)
    }

    async fn record_whole_file_read(&self, _: WholeFileRequest) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl MetadataService for MockWorker {
    async fn stat(&self, request: StatRequest) -> Result<StatReply> {
        let status = lookup(&request.path)?;
        Ok(StatReply { status, age: Duration::from_secs(3), outcome: CacheOutcome::Hit })
    }

    async fn stat_leaf(&self, _request: LeafRequest) -> Result<Option<StatReply>> {
        Ok(None)
    }

    async fn part(&self, _: PartRequest) -> Result<Option<PartReply>> {
        Ok(None)
    }

    async fn list(&self, request: ListRequest, _: Option<&str>) -> Result<ListReply> {
        let key = Key::new("a b")?;
        let entries = if "a b".starts_with(&request.prefix) {
            vec![ListEntry { key, status: status(), storage_class: None }]
        } else {
            Vec::new()
        };
        let page = ListPage { entries, prefixes: Vec::new(), next: None };
        Ok(ListReply { page: Arc::new(page), age: Duration::ZERO })
    }

    fn has_page(&self, _: ListRequest, _: &str) -> bool {
        false
    }
}

#[async_trait]
impl AdminService for MockWorker {
    fn give_up_file(&self, _: &std::fs::File) -> Result<bool> {
        Ok(false)
    }

    async fn free(&self, request: FreeRequest) -> Result<FreeReply> {
        Ok(FreeReply {
            files: 1,
            bytes: if request.recursive { 20 } else { 10 },
            unconfirmed: Vec::new(),
        })
    }

    async fn explain(&self, request: StatRequest) -> Result<Explanation> {
        Ok(Explanation {
            uri: self.0.file_uri(&request.path.key),
            path: request.path,
            owner: "1".into(),
            status: Some(status()),
            age: None,
            freshness: "fresh for 57 s more".into(),
            resident_pages: 1,
            total_pages: 1,
            resident_bytes: 10,
            fetches: 0,
            rule: None,
            holders: Vec::new(),
        })
    }

    fn locate(&self, _: &Path, _: u64) -> Vec<String> {
        Vec::new()
    }

    fn set_cache_policy(&self, _: CachePolicy) -> Result<()> {
        unsupported()
    }

    async fn cache(&self, _: CacheRequest) -> Result<Vec<DiskReport>> {
        unsupported()
    }

    fn cache_directories(&self) -> Vec<std::path::PathBuf> {
        Vec::new()
    }

    async fn leave(&self, _: bool) -> Result<LeaveReport> {
        unsupported()
    }

    async fn report(&self) -> Result<WorkerReport> {
        Ok(WorkerReport {
            id: "1".into(),
            uptime_s: 5,
            capacity_bytes: 1000,
            resident_bytes: 10,
            segments: 1,
            statuses: 1,
            memory_budget_bytes: 8 << 20,
            memory_used_bytes: 4096,
            disks: vec![DiskReport {
                directory: "/secret-disk".into(),
                capacity_bytes: 1000,
                resident_bytes: 10,
                limit_bytes: 1000,
                state: DiskState::Faulty,
                fault: Some("/secret-disk/pages/ab can't be read".into()),
                scrub: None,
            }],
            prefetched_bytes: 0,
            prefetched_unread_bytes: 0,
            mounts: vec![MountReport {
                accesses: 0,
                accesses_waited: 0,
                causes: Vec::new(),
                revalidation: None,
                record: self.0.clone(),
                store_requests: 2,
                store_read_bytes: 10,
                cache_read_bytes: 10,
                streamed_read_bytes: 10,
                loaded_bytes: 0,
                reads: 2,
                reads_hit: 1,
                avoided_requests: 1,
                cost: None,
                cost_avoided: None,
                last_error: Some("secret-host refused".into()),
                failing_since: None,
                omitted: Vec::new(),
            }],
            advice: CapacityAdvice::default(),
            nodes: Vec::new(),
            rules: vec![RuleReport {
                is_cluster_wide: false,
                path: "/lake/secret-file".into(),
                cache: true,
                pin_bytes: Some(1),
                priority: Priority::Normal,
                ttl_s: None,
                quota_bytes: None,
                quota_files: None,
                ..RuleReport::default()
            }],
        })
    }
}
