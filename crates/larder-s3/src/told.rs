// SPDX-License-Identifier: Apache-2.0
//! What a store is asked once about a bucket.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use larder_client::MountRecord;
use larder_core::MountName;
use tokio::{sync::OnceCell, time::timeout};

use crate::operation::Operation;

/// How long a store may take to tell.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);

/// What stores have answered; `None` inside: that they do not tell.
#[derive(Debug, Default)]
pub(crate) struct Told(Mutex<HashMap<(MountName, &'static str), Answer>>);

type Answer = Arc<OnceCell<Option<String>>>;

impl Told {
    /// `asked` gives `None` where the store gave no answer; then the next client asks again.
    pub(crate) async fn once(
        &self,
        record: &MountRecord,
        operation: Operation,
        asked: impl Future<Output = Option<Option<String>>>,
    ) -> Option<String> {
        let key = (record.name.clone(), operation.name());
        let answer = Arc::clone(
            self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default(),
        );
        let told = answer.get_or_try_init(|| async { asked.await.ok_or(()) });
        timeout(ANSWER_WAIT_MAX, told).await.ok()?.ok()?.clone()
    }
}
