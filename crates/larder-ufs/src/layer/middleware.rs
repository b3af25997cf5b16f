// SPDX-License-Identifier: Apache-2.0
//! The [`Layer`] trait, for store wrappers that override only what they change.
//!
//! Most layers treat all calls alike and only implement [`Layer::once`], plus [`Layer::repeatable`]
//! for calls that can be retried. They override individual operations where needed; everything else
//! is delegated to the inner store.

use std::fmt::Debug;

use larder_async_trait::async_trait;
use larder_core::{Attributes, FileStatus, Key, RangeSpec, Result, Version};

use crate::{
    Condition, ListPage, ListRequest, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition,
};

/// The operations of [`UnderStorage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// [`UnderStorage::stat`]
    Stat,
    /// [`UnderStorage::read`]
    Read,
    /// [`UnderStorage::part`]
    Part,
    /// [`UnderStorage::list`]
    List,
    /// [`UnderStorage::write`]
    Write,
    /// [`UnderStorage::delete`] and [`UnderStorage::delete_version`]
    Delete,
    /// [`UnderStorage::copy`]
    Copy,
}

/// A wrapper around a store. Every `Layer` implements [`UnderStorage`].
pub trait Layer: Send + Sync + Debug {
    /// The type of the wrapped store.
    type Inner: UnderStorage;

    /// Returns the wrapped store.
    fn inner(&self) -> &Self::Inner;

    /// Runs one call to the wrapped store, which concerns `key` or the keys with that prefix.
    fn once<T: Send>(
        &self,
        operation: Operation,
        key: &str,
        call: impl Future<Output = Result<T>> + Send,
    ) -> impl Future<Output = Result<T>> + Send;

    /// Runs a call that can safely be retried. This applies to all operations except writes.
    fn repeatable<T: Send, F: Future<Output = Result<T>> + Send>(
        &self,
        operation: Operation,
        key: &str,
        call: impl Fn() -> F + Send + Sync,
    ) -> impl Future<Output = Result<T>> + Send {
        self.once(operation, key, call())
    }

    /// [`UnderStorage::stat`]
    fn stat(&self, key: &Key) -> impl Future<Output = Result<FileStatus>> + Send {
        async move { self.repeatable(Operation::Stat, key.name(), || self.inner().stat(key)).await }
    }

    /// [`UnderStorage::read`]
    fn read(
        &self,
        key: &Key,
        span: RangeSpec,
        condition: &Condition,
    ) -> impl Future<Output = Result<ReadOutcome>> + Send {
        async move {
            let read = || self.inner().read(key, span, condition);
            self.repeatable(Operation::Read, key.name(), read).await
        }
    }

    /// [`UnderStorage::write`]
    fn write(
        &self,
        key: &Key,
        file: NewFile<'_>,
    ) -> impl Future<Output = Result<FileStatus>> + Send {
        async move { self.once(Operation::Write, key.name(), self.inner().write(key, file)).await }
    }

    /// [`UnderStorage::copy`]
    fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> impl Future<Output = Result<FileStatus>> + Send {
        async move {
            let copy = || self.inner().copy(from, to, attributes, precondition);
            self.repeatable(Operation::Copy, to.name(), copy).await
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<L: Layer> UnderStorage for L {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        Layer::stat(self, key).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        Layer::read(self, key, span, condition).await
    }

    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        self.repeatable(Operation::Part, key.name(), || self.inner().part(key, number)).await
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        self.repeatable(Operation::List, &request.prefix, || self.inner().list(request)).await
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        Layer::write(self, key, file).await
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        self.repeatable(Operation::Delete, key.name(), || self.inner().delete(key)).await
    }

    async fn delete_version(&self, key: &Key, version: &Version) -> Result<()> {
        let delete = || self.inner().delete_version(key, version);
        self.repeatable(Operation::Delete, key.name(), delete).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        Layer::copy(self, from, to, attributes, precondition).await
    }

    fn uri(&self, key: &Key) -> String {
        self.inner().uri(key)
    }
}
