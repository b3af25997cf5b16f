// SPDX-License-Identifier: Apache-2.0
//! Checks that stores are reachable and readable, each with one small request and a timeout.

use std::time::Duration;

use futures::future::join_all;
use larder_core::{Clock, Error, ErrorKind, Key, MountName, StoreKind};
use larder_ufs::{ListRequest, ListStart, environment::Environment, mount::list_buckets};
use larder_worker::OpenedMount;
use tokio::time::timeout;

use crate::{Mount, stores::s3_config};

/// The start of the reason for a test write that the store did not permit.
pub const WRITE_DENIED: &str = "the store denied a test write or delete";
/// A file that no store is expected to have.
const ABSENT_KEY: &str = ".larder-read-probe";
/// Timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a store has to answer when a change is tested.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of probing a store.
#[derive(Debug)]
pub enum ProbeResult {
    /// The listing succeeded.
    Reachable,
    /// A transient failure, or a policy that denies the listing but may allow other paths.
    Unavailable(Error),
    /// A permanent failure, such as a missing bucket, rejected credentials or invalid settings.
    Rejected(Error),
}

/// What a store's permanent failure means at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The start fails.
    Fatal,
    /// It is logged and shown in the status.
    Reported,
}

/// Probes every store and waits for all results.
pub async fn probe(stores: &[OpenedMount]) -> Vec<(MountName, ProbeResult)> {
    join_all(stores.iter().map(async |store| (store.record.name.clone(), probe_store(store).await)))
        .await
}

/// Lists the buckets of the mount `*` once.
pub async fn probe_buckets(mount: &Mount) -> ProbeResult {
    let settings = s3_config(mount);
    let environment = Environment::from_process();
    match timeout(TEST_TIMEOUT, list_buckets(&settings, &environment, Clock::system())).await {
        Ok(Ok(_)) => ProbeResult::Reachable,
        Ok(Err(error)) if error.is_transient() => ProbeResult::Unavailable(error),
        Ok(Err(error)) => ProbeResult::Rejected(error),
        Err(_) => ProbeResult::Unavailable(Error::unavailable("ListBuckets timed out")),
    }
}

/// Probes one store.
pub async fn probe_store(store: &OpenedMount) -> ProbeResult {
    probe_within(store, PROBE_TIMEOUT).await
}

/// Returns whether the store accepts the credentials for a read. Some stores answer a wrong secret
/// and a missing permission alike, but only valid credentials learn that a file is absent.
async fn accepts_reads(store: &OpenedMount, wait: Duration) -> bool {
    let key = Key::new(ABSENT_KEY).expect("the key is valid");
    let reply = timeout(wait, store.storage.foreground().stat(&key)).await;
    reply.is_ok_and(|it| it.err().is_none_or(|error| error.kind() == ErrorKind::NotFound))
}

/// Probes one store, which has `wait` to respond.
pub(crate) async fn probe_within(store: &OpenedMount, wait: Duration) -> ProbeResult {
    let request =
        ListRequest { prefix: String::new(), delimiter: None, start: ListStart::Beginning, max: 1 };
    match timeout(wait, store.storage.foreground().list(&request)).await {
        Err(_) => ProbeResult::Unavailable(Error::unavailable(format!(
            "no response within {} s",
            wait.as_secs()
        ))),
        Ok(Ok(_)) => ProbeResult::Reachable,
        Ok(Err(error)) => match error.kind() {
            ErrorKind::Unsupported if store.record.kind == StoreKind::Site => {
                ProbeResult::Reachable
            }
            // The credentials may be limited to a prefix below the mount's root.
            ErrorKind::Denied if error.is_by_store_policy() => ProbeResult::Unavailable(error),
            ErrorKind::Denied if accepts_reads(store, wait).await => {
                ProbeResult::Unavailable(error.by_store_policy())
            }
            ErrorKind::NotFound
            | ErrorKind::Denied
            | ErrorKind::Invalid
            | ErrorKind::NotADirectory
            | ErrorKind::Unsupported => ProbeResult::Rejected(error),
            ErrorKind::Unavailable
            | ErrorKind::Exhausted
            | ErrorKind::Stale
            | ErrorKind::AlreadyExists
            | ErrorKind::IsADirectory
            | ErrorKind::NotEmpty
            | ErrorKind::Corrupt
            | ErrorKind::Internal => ProbeResult::Unavailable(error),
        },
    }
}
