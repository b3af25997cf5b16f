// SPDX-License-Identifier: Apache-2.0
//! Implements the store trait for a local directory by running each operation on a blocking thread.

use std::{path::PathBuf, sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Clock, Error, FileStatus, Key, Random, RangeSpec, Result, Version, fence,
    link::{EntryOperation, SymlinkEntry},
    tree::{TreePage, TreeRequest},
};

use crate::{
    Condition, ListPage, ListRequest, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition, skipped::SkippedNames,
};

use super::{
    list::Lister, own::OwnDirectories, read, root::LocalRoot, thread_pool::ThreadPool, write,
};

/// Timeout for one file system call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The dependencies of a local store.
#[derive(Debug)]
pub(crate) struct LocalStoreContext {
    /// The time source.
    pub(crate) clock: Clock,
    /// Generates the names of temporary files.
    pub(crate) random: Arc<Random>,
    /// Records the names that cannot be exposed.
    pub(crate) skipped: SkippedNames,
    /// Larder's own directories, which are hidden from the store.
    pub(crate) own: OwnDirectories,
}

/// A backing store in a local directory.
#[derive(Debug, Clone)]
pub(crate) struct LocalStore {
    pub(super) root: Arc<LocalRoot>,
    pub(super) clock: Clock,
    lister: Arc<Lister>,
    thread_pool: Arc<ThreadPool>,
}

impl LocalStore {
    /// Creates a store rooted at `directory`, which need not exist yet.
    pub(crate) fn new(directory: PathBuf, context: LocalStoreContext) -> Self {
        let LocalStoreContext { clock, random, skipped, own } = context;
        let mut root = LocalRoot::new(directory);
        (root.own, root.skipped) = (own, skipped);
        (root.clock, root.random) = (clock.clone(), random);
        let root = Arc::new(root);
        let thread_pool = ThreadPool::new(clock.clone());
        Self { root, clock, lister: Arc::default(), thread_pool }
    }

    /// Runs a link or rename operation on `key`, without following it if it is a link.
    pub(crate) async fn namespace_call(
        &self,
        key: Key,
        call: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>> {
        self.run_blocking(move |root| super::links::call(root, &key, &call)).await
    }

    /// Returns the owner, ACLs and extended attributes of a file or directory.
    pub(crate) async fn native_attributes(&self, key: &Key) -> Result<Attributes> {
        let key = key.clone();
        self.run_short(move |root| super::native::of_key(root, &key)).await
    }

    /// Lists one page of a tree for a job.
    pub(crate) async fn list_tree(&self, request: TreeRequest) -> Result<TreePage> {
        let lister = Arc::clone(&self.lister);
        self.run_blocking(move |root| super::tree_listing::page(&lister, root, request)).await
    }

    /// Runs blocking `work` that is usually short on the store's thread pool.
    pub(super) async fn run_short<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalRoot) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let root = Arc::clone(&self.root);
        let thread_pool = Arc::clone(&self.thread_pool);
        with_timeout(&self.clock, thread_pool.run(move || work(&root))).await
    }

    /// Runs `work` on a blocking thread, with a timeout.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalRoot) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let root = Arc::clone(&self.root);
        let work = fence::inherit_blocking(move || work(&root));
        with_timeout(&self.clock, larder_core::unblock(work)).await?
    }
}

/// Waits for `work`, for at most `CALL_TIMEOUT`.
pub(super) async fn with_timeout<T>(
    clock: &Clock,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let late = || Error::unavailable("file system call timed out; check the disk or file server");
    clock.timeout(CALL_TIMEOUT, work).await.ok_or_else(late)?
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl UnderStorage for LocalStore {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        let key = key.clone();
        self.run_short(move |root| Ok(root.open_file(&key)?.status())).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        read::read(self, key, span, condition).await
    }

    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        if number == 0 {
            return Err(Error::invalid("part numbers start at 1"));
        }
        self.stat(key).await?;
        Ok(None)
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let lister = Arc::clone(&self.lister);
        let request = request.clone();
        self.run_blocking(move |root| lister.page(&root.open()?, &request)).await
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        write::write(self, key, file).await
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        let key = key.clone();
        self.run_blocking(move |root| write::delete(root, &key)).await
    }

    async fn delete_version(&self, key: &Key, _version: &Version) -> Result<()> {
        self.delete(key).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let from = from.clone();
        let to = to.clone();
        let attributes = attributes.cloned();
        let precondition = write::OwnedPrecondition::of(precondition);
        self.run_blocking(move |root| {
            write::copy(root, &from, &to, attributes.as_ref(), precondition.get())
        })
        .await
    }

    fn uri(&self, key: &Key) -> String {
        self.root.uri(key.as_str())
    }
}
