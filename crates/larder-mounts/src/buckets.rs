// SPDX-License-Identifier: Apache-2.0
//! The `*` mount: mounts every bucket that the credentials can list, and tracks buckets as they are
//! created and deleted.
//!
//! Bucket names are saved in the state directory, so that cached data stays readable if the store
//! is down at the next start.

use std::{
    collections::BTreeMap,
    fs,
    ops::RangeInclusive,
    sync::{Arc, Weak},
    time::Duration,
};

use larder_atomic_file::write_private;
use larder_client::write::{ForwardReply, ForwardRequest};
use larder_core::{Error, Freshness, MountName, Result};
use larder_ufs::{
    environment::Environment,
    mount::{BucketInfo, PassthroughRequest, PassthroughResponse, S3Config, list_buckets},
};
use larder_worker::OpenedMount;
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    task::{JoinSet, block_in_place},
    time::timeout,
};

use crate::{
    FreshnessSetting, Mount, MountSelector,
    definition::StoreOpener,
    stores::s3_config,
    table::{MountTable, Stores},
};

/// The file in the state directory that holds the bucket names.
const SAVED: &str = "buckets";
/// Bounds for the polling interval, which otherwise follows the mount's freshness.
const POLL_INTERVAL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);
/// How long startup waits for the first bucket list.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long startup waits for it while programs are waiting for the FUSE mount.
const URGENT_WAIT_MAX: Duration = Duration::from_millis(200);

/// Runs the `*` mount, if there is one.
pub(crate) struct AllBuckets {
    table: Arc<MountTable>,
    opener: Arc<StoreOpener>,
    /// The task that tracks the buckets, and the channel to it.
    running: Mutex<Option<(JoinSet<()>, mpsc::Sender<BucketRequest>)>>,
}

/// The occasion on which `*` starts to be followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstListing {
    AtStart,
    OnChange,
}

/// Keeps one mount for each bucket of a store.
struct BucketMounts {
    /// The settings shared by all bucket mounts.
    mount: Mount,
    table: Arc<MountTable>,
    opener: Arc<StoreOpener>,
    /// Incoming requests to create or delete buckets.
    changes: mpsc::Receiver<BucketRequest>,
    /// The mounted buckets; `None` before the first list.
    mounted: Option<Stores>,
}

/// A request to create or delete a bucket, and the channel for its reply.
type BucketRequest = (ForwardRequest, oneshot::Sender<Result<ForwardReply>>);

impl AllBuckets {
    /// Creates the service, and makes it receive the requests to create and delete buckets.
    pub(crate) fn new(table: &Arc<MountTable>, opener: &Arc<StoreOpener>) -> Arc<Self> {
        let table = Arc::clone(table);
        let opener = Arc::clone(opener);
        let all = Arc::new(Self { table, opener, running: Mutex::default() });
        let weak = Arc::downgrade(&all);
        let callback = move |request| Box::pin(Self::submit(weak.clone(), request)) as _;
        all.table.filesystem.writer().set_buckets(Box::new(callback));
        all
    }

    /// Mounts all buckets with the settings of `mount`, and tracks them from then on.
    ///
    /// Fails if listing the buckets fails permanently. It is repeated nevertheless.
    pub(crate) async fn follow(&self, mount: &Mount, first: FirstListing) -> Result<()> {
        self.stop().await;
        let (sender, changes) = mpsc::channel(1);
        let table = Arc::clone(&self.table);
        let opener = Arc::clone(&self.opener);
        let mut buckets =
            BucketMounts { mount: mount.clone(), table, opener, changes, mounted: None };
        let state = &self.opener.node.state;
        // Programs on a FUSE mount that outlived the last process are waiting for this one.
        let is_urgent = first == FirstListing::AtStart
            && state.join(SAVED).exists()
            && state.join("keeper.sock").exists();
        let listed =
            buckets.mount_initial(if is_urgent { URGENT_WAIT_MAX } else { FIRST_WAIT_MAX });
        let listed = listed.await;
        let mut task = JoinSet::new();
        task.spawn(buckets.run());
        *self.running.lock().await = Some((task, sender));
        listed
    }

    /// Unmounts all buckets.
    pub(crate) async fn unmount(&self) {
        self.stop().await;
        block_in_place(|| self.table.set_buckets(Stores::new()));
        // The list is only a fallback, and the next one replaces it.
        let _ = fs::remove_file(self.opener.node.state.join(SAVED));
    }

    async fn stop(&self) {
        if let Some((mut task, _)) = self.running.lock().await.take() {
            task.shutdown().await;
        }
    }

    async fn submit(all: Weak<Self>, request: ForwardRequest) -> Result<ForwardReply> {
        let gone =
            || Error::unavailable("the mount * is being changed, or Larder is shutting down");
        let all = all.upgrade().ok_or_else(gone)?;
        let sender = all.running.lock().await.as_ref().map(|(_, sender)| sender.clone());
        let sender = sender.ok_or_else(|| {
            Error::unsupported(
                "creating or deleting buckets requires mounting all buckets of a store: --mount \
                 '*=s3://'",
            )
        })?;
        let (reply_tx, reply_rx) = oneshot::channel();
        sender.send((request, reply_tx)).await.map_err(|_| gone())?;
        reply_rx.await.map_err(|_| gone())?
    }
}

impl BucketMounts {
    /// Mounts the buckets that exist now, or else those that were saved.
    ///
    /// Fails if listing the buckets fails permanently.
    async fn mount_initial(&mut self, wait: Duration) -> Result<()> {
        let error = match timeout(wait, self.list()).await {
            Ok(Ok(buckets)) => {
                self.reconcile(buckets);
                return Ok(());
            }
            Ok(Err(error)) => error,
            Err(_) => Error::unavailable("request timed out"),
        };
        let saved = fs::read_to_string(self.opener.node.state.join(SAVED)).unwrap_or_default();
        let buckets = saved.lines().filter_map(|line| {
            let mut words = line.split(' ').map(str::to_owned);
            Some(BucketInfo { name: words.next()?, region: words.next(), created: None })
        });
        self.reconcile(buckets.collect());
        if !error.is_transient() {
            return Err(error.context("mount *"));
        }
        tracing::warn!(why = %error, "ListBuckets failed; using the cached list");
        Ok(())
    }

    /// Polls the bucket list and handles create and delete requests.
    async fn run(mut self) {
        let every = match self.mount.freshness {
            Some(FreshnessSetting(Freshness::MaxAge(age))) => age,
            Some(FreshnessSetting(Freshness::Always)) => Duration::ZERO,
            Some(FreshnessSetting(Freshness::Immutable)) | None => *POLL_INTERVAL.end(),
        };
        loop {
            let interval = every.clamp(*POLL_INTERVAL.start(), *POLL_INTERVAL.end());
            let wait = self.table.filesystem.clock().sleep(interval);
            let change = tokio::select! {
                () = wait => None,
                change = self.changes.recv() => change,
            };
            let done = match change {
                Some((request, reply_tx)) => Some((self.change(request).await, reply_tx)),
                None => None,
            };
            match self.list().await {
                Ok(buckets) => self.reconcile(buckets),
                Err(error) => tracing::warn!(%error, "ListBuckets failed"),
            }
            // Reply only after the refresh, so that a client can use the bucket it just created.
            if let Some((done, reply_tx)) = done {
                let _ = reply_tx.send(done);
            }
        }
    }

    async fn change(&self, request: ForwardRequest) -> Result<ForwardReply> {
        let ForwardRequest { mount: name, method, query, headers, length, body, signer, .. } =
            request;
        if !self.mount.writable {
            return Err(Error::denied(
                "the buckets are read-only; start Larder with --writable '*', or set writable = \
                 true in their [[mount]]",
            ));
        }
        if self.table.is_defined(&name) {
            return Err(Error::denied(format!(
                "'{name}' is a separately configured mount, not a bucket"
            )));
        }
        let store = self.open(&name, None)?;
        let request = PassthroughRequest {
            name: None,
            method,
            query,
            headers,
            length,
            body,
            trailer: None,
            signer,
        };
        let PassthroughResponse { status, headers, body } = store.storage.forward(request).await?;
        Ok(ForwardReply { status, headers, body })
    }

    async fn list(&self) -> Result<Vec<BucketInfo>> {
        let settings = s3_config(&self.mount);
        list_buckets(&settings, &Environment::from_process(), self.table.filesystem.clock().clone())
            .await
    }

    /// Mounts new buckets and unmounts deleted ones.
    fn reconcile(&mut self, buckets: Vec<BucketInfo>) {
        let mut listed = BTreeMap::new();
        for bucket in buckets {
            match MountName::new(&bucket.name) {
                Ok(name) => drop(listed.insert(name, bucket)),
                Err(error) => tracing::debug!(%error, "failed to mount bucket"),
            }
        }
        if self.mounted.as_ref().is_some_and(|mounted| mounted.keys().eq(listed.keys())) {
            return;
        }
        let mut before = self.mounted.take().unwrap_or_default();
        let mut mounted = Stores::new();
        for (name, bucket) in &listed {
            match before.remove(name).map_or_else(|| self.open_listed(name, bucket), Ok) {
                Ok(store) => drop(mounted.insert(name.clone(), store)),
                Err(error) => tracing::warn!(%error, "failed to mount bucket"),
            }
        }
        before.keys().for_each(|bucket| tracing::info!(%bucket, "unmounting deleted bucket"));
        block_in_place(|| self.table.set_buckets(mounted.clone()));
        self.mounted = Some(mounted);
        let line = |BucketInfo { name, region, .. }: &BucketInfo| match region {
            Some(region) => format!("{name} {region}\n"),
            None => format!("{name}\n"),
        };
        let text: String = listed.values().map(line).collect();
        if let Err(error) = write_private(&self.opener.node.state.join(SAVED), &text) {
            tracing::warn!(%error, "failed to save the bucket list");
        }
    }

    fn open_listed(&self, name: &MountName, listed: &BucketInfo) -> Result<Arc<OpenedMount>> {
        let mut store = self.open(name, listed.region.clone())?;
        if let Some(bucket) = &mut store.record.bucket {
            bucket.created.clone_from(&listed.created);
        }
        self.opener.start_upload_journal(&store);
        Ok(Arc::new(store))
    }

    fn open(&self, name: &MountName, region: Option<String>) -> Result<OpenedMount> {
        let S3Config { endpoint, region: known, .. } =
            s3_config(&self.mount).completed_from(&Environment::from_process());
        // On AWS each bucket has its own region; other stores use one region for all buckets.
        let region = if endpoint.is_none() { region.or(known) } else { known };
        let uri = larder_ufs::location::bucket_uri(name.as_str());
        let mount =
            Mount { name: MountSelector::One(name.clone()), uri, region, ..self.mount.clone() };
        self.opener.open_bucket(name, &mount)
    }
}
