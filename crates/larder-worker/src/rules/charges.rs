// SPDX-License-Identifier: Apache-2.0
//! Tracks which access key is charged for caching each file.

use std::{sync::Arc, time::Duration};

use larder_core::{FixedCache, Path};

const FILES_MAX: usize = 16_384;

/// For each file, the access key it is charged to and when that entry was last used.
#[derive(Debug, Default)]
pub(crate) struct QuotaCharges(pub(super) FixedCache<Path, (Arc<str>, Duration), FILES_MAX>);
