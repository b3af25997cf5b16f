// SPDX-License-Identifier: Apache-2.0
//! Keeps a write from being acknowledged and then lost to the removal that ends a move.
//!
//! Some S3 stores ignore the condition of a removal, so a write that lands between the mover's
//! check and its removal is gone. A barrier holds writes back (`move_locks`). The removal is
//! *exposed* if that has not reached every member. The writer then finds it *after* its write:
//!
//! | the mover | the writer learns of the removal from |
//! |---|---|
//! | is reachable | the reply to its change notification |
//! | is out of reach | a *flag* in the store, which a mover writes first while a member is away |
//!
//! The writer waits for the end of the removal, and fails if its file is gone, unless somebody has
//! deleted it meanwhile. A removal that it has not found began later, so that its check sees the
//! write. While all members respond and no such name is moved, this costs no request and no
//! message.
//!
//! Locking: one mutex guards the records, and is held only while they are read or updated.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt,
    future::{join, join_all, ready},
    stream::{self, FuturesUnordered},
};
use larder_core::{
    Attributes, Clock, Error, ErrorKind, FileId, Key, Result, TaskKind, Validator, Version, fence,
    path::SNAPSHOTS,
    request::{Wait, waiting},
};
use larder_protocol::{
    member::WorkerId,
    wire::{
        move_lock::{MoveLock, NameGuard},
        peer::{PeerOperation, PeerResponse},
    },
};
use larder_ufs::{NewFile, UnderStorage};
use parking_lot::Mutex;

use super::{
    deletions::{Deletion, Deletions},
    notifier::Delivery,
};
use crate::{
    mount::{Mount, WorkerMounts},
    peers::PeerRouter,
    resources::Resources,
};

/// How long a mover tells writers of a removal that has ended. A slower write checks anyway.
const RECORD_LIFETIME: Duration = Duration::from_secs(30);
const RECORDS_MAX: usize = 50_000;
/// How long a writer waits for a removal. A mover that has crashed leaves its flag behind.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// This node's exposed removals, and its checks for those of other nodes.
#[derive(Debug)]
pub(crate) struct ExposedRemovals {
    records: Arc<Mutex<Records>>,
    deletions: Deletions,
    id: WorkerId,
    clock: Clock,
    mounts: Arc<WorkerMounts>,
    router: Arc<PeerRouter>,
}

#[derive(Debug, Default)]
struct Records {
    /// The barrier of the last exposed removal of each file, by URI.
    by_file: HashMap<String, MoveLock>,
    /// The removals that have ended, with the time, oldest first.
    ended: VecDeque<(Duration, MoveLock)>,
}

/// Which members hold back their writes for a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Every member does, or none has to.
    All,
    /// All members respond, but some were not asked.
    Responding,
    /// A member is out of reach.
    Partial,
}

/// Protects writes until the removal has ended and this is dropped.
pub(super) struct RemovalBarrier {
    _guard: NameGuard,
    record: Option<RecordGuard>,
    flag: Option<Flag>,
}

/// Starts the lifetime of a record when it is dropped.
struct RecordGuard {
    records: Arc<Mutex<Records>>,
    clock: Clock,
    lock: MoveLock,
}

/// The empty object that says that a file is about to be removed.
struct Flag {
    store: Arc<dyn UnderStorage>,
    key: Key,
    clock: Clock,
}

/// The mover's side.
impl ExposedRemovals {
    pub(super) fn new(resources: &Resources, router: &Arc<PeerRouter>) -> Self {
        Self {
            records: Arc::default(),
            deletions: Deletions::new(&resources.clock),
            id: resources.id,
            clock: resources.clock.clone(),
            mounts: Arc::clone(&resources.mounts),
            router: Arc::clone(router),
        }
    }

    /// Returns the reach of a barrier that was sent to `asked`, of which `granted` have answered.
    pub(super) fn reach(
        &self,
        mount: &Mount,
        key: &Key,
        asked: &[WorkerId],
        granted: &[WorkerId],
    ) -> Reach {
        let peers = self.router.peers(mount).filter(|_| is_at_risk(mount, key));
        match peers {
            Some(_) if granted.len() < asked.len() || self.is_member_away() => Reach::Partial,
            Some(peers) if granted.len() < peers.others().len() => Reach::Responding,
            _ => Reach::All,
        }
    }

    /// Tells the nodes that notify this one of a change to the file of `lock`.
    pub(super) fn record(&self, barrier: &mut RemovalBarrier, lock: MoveLock) {
        self.records.lock().by_file.insert(lock.from.clone(), lock.clone());
        let records = Arc::clone(&self.records);
        barrier.record = Some(RecordGuard { records, clock: self.clock.clone(), lock });
    }

    /// Tells the nodes that can't reach this one.
    pub(super) async fn flag(
        &self,
        barrier: &mut RemovalBarrier,
        mount: &Mount,
        key: &Key,
    ) -> Result<()> {
        let flag = barrier.flag.insert(self.flag_of(mount, key)?);
        let attributes = Attributes::default();
        let file = NewFile::new(0, stream::empty().boxed(), &attributes);
        flag.store.write(&flag.key, file).await.map(drop).map_err(|error| {
            error.context(format!("a move must write below {SNAPSHOTS} while a node is away"))
        })
    }

    /// Returns the reply to a peer that has changed `keys`.
    pub(crate) fn answer_change(&self, mount: &Mount, keys: &[Key]) -> PeerResponse {
        let mut records = self.records.lock();
        records.prune(self.clock.elapsed());
        if records.by_file.is_empty() {
            return PeerResponse::Ack;
        }
        let found = keys.iter().filter_map(|key| records.by_file.get(&mount.record.store_uri(key)));
        PeerResponse::Moves(found.cloned().collect())
    }

    /// Records a request that deletes `keys` whatever they hold, if a writer may ask for it.
    pub(super) fn begin_deletion(&self, mount: &Mount, keys: &[Key]) -> Deletion<'_> {
        let is_needed = |key: &&Key| self.router.peers(mount).is_some() && is_at_risk(mount, key);
        self.deletions.begin(keys.iter().filter(is_needed).map(|it| file_id(mount, it)).collect())
    }

    /// Returns the reply to a peer that asks for a deletion of `key` within the last `age`.
    pub(crate) fn answer_search(&self, mount: &Mount, key: &Key, age: Duration) -> PeerResponse {
        PeerResponse::Deletion { is_found: self.deletions.overlaps(file_id(mount, key), age) }
    }

    fn is_member_away(&self) -> bool {
        self.router.cluster().is_some_and(|peers| {
            !peers.absent().is_empty() || peers.others().into_iter().any(|it| peers.is_silent(it))
        })
    }

    /// The flag is at the top of the outermost mount, so that all names of a file share it.
    fn flag_of(&self, mount: &Mount, key: &Key) -> Result<Flag> {
        let shared = self.mounts.all().filter(|it| it.record.is_shared && it.record.is_writable);
        let containing = shared.filter(|it| mount.record.alias(key, &it.record).is_some());
        let outermost = containing.min_by_key(|it| it.record.uri.len());
        let FileId(hash) = file_id(mount, key);
        Ok(Flag {
            store: outermost.as_deref().unwrap_or(mount).storage.foreground(),
            key: Key::new(&format!("{SNAPSHOTS}moves/{hash:032x}"))?,
            clock: self.clock.clone(),
        })
    }
}

/// The writer's side.
impl ExposedRemovals {
    /// Runs `notify`, which tells the peers of a write of `key` that began `age` ago.
    ///
    /// Fails if an exposed removal may have taken that write.
    pub(super) async fn confirm_write(
        &self,
        mount: &Mount,
        key: &Key,
        age: Duration,
        notify: impl Future<Output = Delivery>,
    ) -> Result<()> {
        if self.router.peers(mount).is_none() || !is_at_risk(mount, key) {
            notify.await;
            return Ok(());
        }
        let began = self.clock.elapsed();
        let check = || Box::pin(self.check_store(mount, key, began.saturating_sub(age)));
        // Not after the notification, to which a program may react by removing the file.
        let is_checked = self.is_member_away();
        let early = async { if is_checked { check().await } else { Ok(()) } };
        let (delivery, checked) = join(notify, early).await;
        checked?;
        let is_slow = age + (self.clock.elapsed() - began) >= RECORD_LIFETIME;
        let is_in_doubt = delivery.is_incomplete || is_slow || self.is_member_away();
        if delivery.removals.is_empty() && (is_checked || !is_in_doubt) {
            return Ok(());
        }
        let waits = delivery.removals.iter().map(|lock| self.wait_for_peer(lock));
        Box::pin(join_all(waits)).await.into_iter().collect::<Result<()>>()?;
        check().await
    }

    /// Waits until the mover has released the barrier of a removal.
    async fn wait_for_peer(&self, lock: &MoveLock) -> Result<()> {
        let deadline = self.clock.elapsed() + REMOVAL_WAIT_MAX;
        while self.clock.elapsed() < deadline {
            let request = PeerOperation::ListMoves { node: self.id };
            let response = self.router.tell_node(lock.node, request).await;
            if matches!(response, Ok(PeerResponse::Moves(locks)) if !locks.contains(lock)) {
                return Ok(());
            }
            waiting(Wait::Peer, self.clock.sleep(POLL_INTERVAL)).await;
        }
        Err(Error::unavailable(format!(
            "node {} is still moving an earlier version of {}; write the file again",
            lock.node, lock.from
        )))
    }

    /// Waits while the store has the flag of `key`. Then fails if the file is gone, although nobody
    /// has deleted it `since` the write began.
    async fn check_store(&self, mount: &Mount, key: &Key, since: Duration) -> Result<()> {
        let flag = self.flag_of(mount, key)?;
        let deadline = self.clock.elapsed() + REMOVAL_WAIT_MAX;
        while exists(&*flag.store, &flag.key).await? == Some(true) {
            if deadline <= self.clock.elapsed() {
                flag.remove().await;
                break;
            }
            waiting(Wait::Peer, self.clock.sleep(POLL_INTERVAL)).await;
        }
        if exists(&*mount.storage.foreground(), key).await? == Some(false)
            && !self.is_deleted(mount, key, since).await
        {
            return Err(Error::unavailable(format!(
                "{} was removed during the write, perhaps by a move on another node; try again",
                mount.record.store_uri(key)
            )));
        }
        Ok(())
    }

    /// Returns whether a node that responds has been deleting `key` at any time `since`.
    async fn is_deleted(&self, mount: &Mount, key: &Key, since: Duration) -> bool {
        let age = self.clock.elapsed().saturating_sub(since);
        let peers = self.router.peers(mount).map(|it| it.reachable()).unwrap_or_default();
        let ask =
            |node| self.router.tell(mount, node, PeerOperation::FindDeletion(key.clone(), age));
        self.deletions.overlaps(file_id(mount, key), age)
            || FuturesUnordered::from_iter(peers.into_iter().map(ask))
                .any(|it| ready(matches!(it, Ok(PeerResponse::Deletion { is_found: true }))))
                .await
    }
}

impl RemovalBarrier {
    pub(super) fn new(guard: NameGuard) -> Self {
        Self { _guard: guard, record: None, flag: None }
    }

    /// Removes the flag, if the store has answered the removal.
    pub(super) async fn end(&mut self, removed: &Result<()>) {
        if !removed.as_ref().is_err_and(Error::is_transient)
            && let Some(flag) = self.flag.take()
        {
            flag.remove().await;
        }
    }
}

impl Drop for RemovalBarrier {
    /// A request that has had no answer may still take effect, so its flag stays for that long.
    fn drop(&mut self) {
        if let Some(flag) = self.flag.take() {
            TaskKind::Release.spawn(async move {
                flag.clock.sleep(fence::REQUEST_DEADLINE).await;
                flag.remove().await;
            });
        }
    }
}

impl Flag {
    async fn remove(&self) {
        if let Err(error) = fence::exempt(self.store.delete(&self.key)).await {
            tracing::debug!(key = %self.key, %error, "cannot remove the flag of a move");
        }
    }
}

impl Drop for RecordGuard {
    fn drop(&mut self) {
        let now = self.clock.elapsed();
        let mut records = self.records.lock();
        records.ended.push_back((now, self.lock.clone()));
        records.prune(now);
    }
}

impl Records {
    fn prune(&mut self, now: Duration) {
        while let Some((ended, lock)) = self.ended.front()
            && (*ended + RECORD_LIFETIME <= now || self.ended.len() > RECORDS_MAX)
        {
            if self.by_file.get(&lock.from) == Some(lock) {
                self.by_file.remove(&lock.from);
            }
            self.ended.pop_front();
        }
    }
}

/// Returns the id that a file has by all of its names.
fn file_id(mount: &Mount, key: &Key) -> FileId {
    FileId::of_uri(&mount.record.store_uri(key))
}

/// Returns whether a move's removal may take a newer version of `key`. A marker has no data.
fn is_at_risk(mount: &Mount, key: &Key) -> bool {
    let some_version = || Validator::new(Version::new("0"), None);
    mount.storage.is_s3()
        && !key.as_str().ends_with('/')
        && !mount.storage.validates(&some_version())
}

/// Returns whether the store has `key`, or `None` if the credentials may only write, or the object
/// is encrypted with a client's key.
async fn exists(store: &dyn UnderStorage, key: &Key) -> Result<Option<bool>> {
    match store.stat(key).await {
        Ok(_) => Ok(Some(true)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(false)),
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Invalid) => Ok(None),
        Err(error) => Err(error),
    }
}
