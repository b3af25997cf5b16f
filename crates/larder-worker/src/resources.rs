// SPDX-License-Identifier: Apache-2.0
//! The stores, mounts and process-wide services from which the components are built.

use std::sync::Arc;

use larder_core::{Clock, MemoryBudget, Metrics};
use larder_meta::MetaStore;
use larder_pages::PageStore;
use larder_protocol::member::WorkerId;

use crate::{advisor::CacheSizeAdvisor, listing_cache::Walks, mount::WorkerMounts};

/// The worker's stores, mounts and services. Components do not hold this struct: each constructor
/// clones the fields it needs.
#[derive(Debug, Clone)]
pub(crate) struct Resources {
    pub(crate) id: WorkerId,
    pub(crate) mounts: Arc<WorkerMounts>,
    pub(crate) meta: Arc<MetaStore>,
    pub(crate) pages: Arc<PageStore>,
    pub(crate) advisor: Arc<CacheSizeAdvisor>,
    pub(crate) walks: Arc<Walks>,
    pub(crate) budget: MemoryBudget,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
}
