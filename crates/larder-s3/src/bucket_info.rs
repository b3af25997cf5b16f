// SPDX-License-Identifier: Apache-2.0
//! Caches bucket properties (region, creation date) that are fetched from the store only once.

use std::{collections::HashMap, sync::Arc, time::Duration};

use larder_client::MountRecord;
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::timeout};

use crate::operation::Operation;

/// Timeout for fetching a property from the store.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Cached properties by store location and operation. A cached `None` means that the store
/// does not provide the property.
#[derive(Debug, Default)]
pub(crate) struct BucketInfoCache(Mutex<HashMap<(String, &'static str), CachedProperty>>);

type CachedProperty = Arc<OnceCell<Option<String>>>;

impl BucketInfoCache {
    /// Returns the cached property, or awaits `fetch` to get it. If `fetch` returns `None` (no
    /// reply from the store), nothing is cached and the next request retries.
    pub(crate) async fn get_or_fetch(
        &self,
        record: &MountRecord,
        operation: Operation,
        fetch: impl Future<Output = Option<Option<String>>>,
    ) -> Option<String> {
        let key = (record.location_id(), operation.name());
        let cell = Arc::clone(self.0.lock().entry(key).or_default());
        let value = cell.get_or_try_init(|| async { fetch.await.ok_or(()) });
        timeout(FETCH_TIMEOUT, value).await.ok()?.ok()?.clone()
    }
}
