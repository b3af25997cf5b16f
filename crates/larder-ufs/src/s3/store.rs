// SPDX-License-Identifier: Apache-2.0
//! The S3 implementation of `UnderStorage`, which delegates each operation to its module.

use std::sync::{Arc, OnceLock, Weak, atomic::AtomicBool};

use larder_async_trait::async_trait;
use larder_core::{Attributes, Clock, FileStatus, Key, MemoryBudget, RangeSpec, Result, Version};

use crate::{
    Condition, Content, ListPage, ListRequest, NewFile, PartInfo, ReadOutcome, UnderStorage,
    WritePrecondition,
    capabilities::{CapabilityTable, MissingCapability, StoreCapabilities},
    environment::Environment,
    key_locks::KeyLocks,
    layer::{budget::BudgetShare, meter::Meter},
    multipart::journal,
    settings::S3Config,
    skipped::SkippedNames,
};

use super::{
    attributes::AttributeMemory,
    client::BucketClient,
    encryption::EncryptionVerdicts,
    endpoint::{BucketEndpoint, S3Root},
    preconditions::ProbeAttempts,
    transcoding::GzipHints,
};

/// The shared dependencies of the S3 adapter.
#[derive(Debug, Clone)]
pub(crate) struct S3StoreContext {
    /// The time source.
    pub(crate) clock: Clock,
    /// Counts the additional requests of operations that need more than one.
    pub(crate) meter: Meter,
    /// Records listed names that cannot be represented.
    pub(crate) skipped: SkippedNames,
    /// The memory budget for buffering upload parts.
    pub(crate) memory: MemoryBudget,
    /// The detected capabilities of all stores.
    pub(crate) capabilities: CapabilityTable,
}

/// One bucket of an S3 store.
#[derive(Debug)]
pub(crate) struct S3Store {
    pub(super) client: Arc<BucketClient>,
    pub(super) meter: Meter,
    pub(super) skipped: SkippedNames,
    pub(super) memory: MemoryBudget,
    /// The mount's share of the request budget, used to admit upload parts. Set after construction.
    pub(super) share: OnceLock<BudgetShare>,
    pub(super) capabilities: StoreCapabilities,
    pub(super) gzip_hints: GzipHints,
    pub(super) attribute_memory: AttributeMemory,
    pub(super) probe_attempts: ProbeAttempts,
    pub(crate) locks: KeyLocks,
    pub(super) encryption_verdicts: EncryptionVerdicts,
    /// Whether `If-Match` is sent without quotes, while no probe has tested it.
    pub(super) unquotes_etags: AtomicBool,
    /// Whether the store is known to support upload checksums.
    pub(super) supports_checksums: AtomicBool,
    /// The journal of multipart uploads that Larder itself started.
    pub(super) journal: journal::JournalCell,
    pub(super) opened_with: OpenedWith,
    is_executable: bool,
    /// The store itself, for probes, which outlive the write that starts them.
    pub(super) this: Weak<Self>,
}

/// What a store was opened with.
#[derive(Debug)]
pub(super) struct OpenedWith {
    pub(super) settings: S3Config,
    pub(super) environment: Environment,
}

impl S3Store {
    /// Validates the settings and creates the store without sending any request.
    pub(crate) fn new(
        root: S3Root,
        settings: &S3Config,
        environment: &Environment,
        context: S3StoreContext,
    ) -> Result<Arc<Self>> {
        let endpoint = BucketEndpoint::new(root, settings)?;
        let S3StoreContext { clock, meter, skipped, memory, capabilities } = context;
        let capabilities = capabilities.for_bucket(endpoint.authority(), &endpoint.bucket);
        let mut client =
            BucketClient::new(endpoint, capabilities.clone(), settings, environment, clock)?;
        client.meter = Some(meter.clone());
        let gzip_hints = GzipHints::default();
        let is_executable = settings.executable;
        let owned_by = |this: Weak<Self>| {
            client.encryption_check = Some(this);
            Arc::new(client)
        };
        Ok(Arc::new_cyclic(|this| Self {
            client: owned_by(Weak::clone(this)),
            meter,
            skipped,
            memory,
            share: OnceLock::new(),
            capabilities,
            gzip_hints,
            attribute_memory: AttributeMemory::default(),
            probe_attempts: ProbeAttempts::default(),
            locks: KeyLocks::default(),
            encryption_verdicts: EncryptionVerdicts::default(),
            unquotes_etags: AtomicBool::new(false),
            // Assume that AWS supports checksums. For a custom endpoint, support must be detected
            // first.
            supports_checksums: AtomicBool::new(settings.endpoint.is_none()),
            journal: journal::JournalCell::new(),
            opened_with: OpenedWith {
                settings: settings.clone(),
                environment: environment.clone(),
            },
            is_executable,
            this: this.clone(),
        }))
    }

    /// Sets the share of the request budget that admits this store's requests.
    pub(crate) fn set_share(&self, share: BudgetShare) {
        // Each store has one share, so later calls are ignored.
        let _ = self.share.set(share);
    }

    /// Returns the `Date` header of the last successful response, or zero if there is none.
    pub(crate) fn latest_date(&self) -> larder_core::UnixMillis {
        self.client.latest_date()
    }

    /// Sets the execute bits from the mount's `executable` setting, since objects have no mode.
    pub(super) fn with_execute_bits(&self, status: FileStatus) -> FileStatus {
        FileStatus { execute_bits: if self.is_executable { 0o7 } else { 0 }, ..status }
    }

    /// Returns whether the store is AWS S3, whose behaviour needs no probing.
    pub(super) fn is_amazon(&self) -> bool {
        self.client.endpoint.is_amazon()
    }

    /// Returns whether the store is known to lack `capability`.
    pub(crate) fn lacks(&self, capability: MissingCapability) -> bool {
        self.capabilities.is_missing(capability)
    }

    /// Returns the scheme and authority of the endpoint.
    pub(crate) fn authority(&self) -> &str {
        self.client.endpoint.authority()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl UnderStorage for S3Store {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        self.head(key).await.map(|status| self.with_execute_bits(status))
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let read = Box::pin(self.get(key, span, condition)).await?;
        Ok(match read {
            ReadOutcome::Content(content) => {
                let status = self.with_execute_bits(content.status);
                ReadOutcome::Content(Content { status, ..content })
            }
            ReadOutcome::OutOfRange(status) => {
                ReadOutcome::OutOfRange(self.with_execute_bits(status))
            }
            ReadOutcome::Unchanged { .. } => read,
        })
    }

    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        let part = self.head_part(key, number).await?;
        Ok(part.map(|(status, part)| (self.with_execute_bits(status), part)))
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let mut page = self.list_page(request).await?;
        if self.is_executable {
            page.entries.iter_mut().for_each(|entry| entry.status.execute_bits = 0o7);
        }
        Ok(page)
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        self.put(key, file).await.map(|status| self.with_execute_bits(status))
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        Box::pin(self.remove_empty_directories(key)).await?;
        self.remove(key, http::HeaderMap::new()).await
    }

    async fn delete_version(&self, key: &Key, version: &Version) -> Result<()> {
        self.remove_version(key, version).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        self.copy_object(from, to, attributes, precondition)
            .await
            .map(|status| self.with_execute_bits(status))
    }

    fn uri(&self, key: &Key) -> String {
        self.client.endpoint.uri(key)
    }
}
