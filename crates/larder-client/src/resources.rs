// SPDX-License-Identifier: Apache-2.0
//! The worker, the mounts and the process-wide services from which the components are built.

use std::sync::Arc;

use larder_core::{Clock, MemoryBudget, Metrics};
use larder_protocol::wire::service::Services;
use larder_rights::AccessControl;

use crate::{corrupt_parquet::CorruptParquetFiles, mount_table::MountTable};

/// The state that several components share. Components do not hold this struct: each constructor
/// clones the fields it needs.
#[derive(Debug, Clone)]
pub(crate) struct Resources {
    pub(crate) worker: Services,
    pub(crate) mounts: Arc<MountTable>,
    pub(crate) rights: Arc<AccessControl>,
    pub(crate) corrupt_parquet: Arc<CorruptParquetFiles>,
    pub(crate) budget: MemoryBudget,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
}
