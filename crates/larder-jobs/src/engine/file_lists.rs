// SPDX-License-Identifier: Apache-2.0
//! Gives each node a job's explicit file list.
//!
//! A list is too large to be replicated with its job, which only holds its digest. A node fetches
//! the list once from any peer that has it, and stores it as the first node did.

use std::time::Duration;

use larder_async_trait::async_trait;
use larder_core::{Error, Result};
use larder_protocol::{
    member::WorkerId,
    wire::job::{FileListRequest, FileListSource, Job},
};

use crate::{
    engine::{jobs::Jobs, scheduler::Scheduler},
    select::file_list::FileList,
};

/// Maximum size of a serialized list, which is more than a request to start a job can hold.
const BYTES_MAX: usize = 2 << 30;
/// How long to wait before the peers are asked for a list again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Scheduler {
    /// Loads a job's explicit file list, if it has one.
    pub(crate) async fn file_list(&self, job: &Job) -> Result<Option<FileList>> {
        if job.options.named_files.is_none() {
            return Ok(None);
        }
        let id = job.id.clone();
        let mut result = self.store.unblock(move |store| store.read_file_list(&id)).await;
        let mut nodes = self.live_peers();
        nodes.sort_by_key(|node| *node != job.node);
        for node in nodes.into_iter().filter(|_| job.options.named_files_digest.is_some()) {
            if result.is_err() {
                result = self.fetch_file_list(node, job).await;
            }
        }
        result.map(Some)
    }

    /// Waits until this node has the file list of a job that another node started. Returns `false`
    /// if the job ends first.
    pub(crate) async fn wait_for_file_list(&self, job: &Job) -> bool {
        let fetched = async {
            while job.node != self.id
                && let Err(error) = self.file_list(job).await
            {
                tracing::warn!(id = job.id, %error, "failed to get the job's file list");
                self.clock().sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = fetched => true,
            () = self.wait_until(&job.id, |tracked| tracked.is_over()) => false,
        }
    }

    async fn fetch_file_list(&self, node: WorkerId, job: &Job) -> Result<FileList> {
        let peers = self.peers.get().ok_or_else(|| Error::unavailable("this node has no peers"))?;
        let mut text = String::new();
        while text.len() < BYTES_MAX {
            let request = FileListRequest { id: job.id.clone(), offset: text.len() as u64 };
            match peers.fetch_file_list(node, &request).await?.as_str() {
                "" => break,
                part => text.push_str(part),
            }
        }
        let id = job.id.clone();
        let digest = job.options.named_files_digest.clone();
        self.store
            .unblock(move |store| {
                let list =
                    FileList::in_given_order(serde_json::from_str(&text).unwrap_or_default())?;
                if Some(list.digest()) != digest {
                    return Err(Error::corrupt(format!("node {node} sent another list")));
                }
                store.write_file_list(&id, &list).map(|()| list)
            })
            .await
    }
}

#[async_trait]
impl FileListSource for Jobs {
    async fn file_list_part(&self, request: FileListRequest) -> Result<String> {
        let FileListRequest { id, offset } = request;
        // Only the id of a known job may become part of a file name.
        self.0.registry.with_job(&id, |_| ()).ok_or_else(|| Error::not_found("unknown job"))?;
        self.0.store.unblock(move |store| store.read_file_list_part(&id, offset)).await
    }
}
