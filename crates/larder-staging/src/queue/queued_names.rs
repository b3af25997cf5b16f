// SPDX-License-Identifier: Apache-2.0
//! How a change without a draft enters its queue, changes there, and leaves it.
//!
//! A directory's marker reaches the store before anything below it. So while it is queued, the
//! store has no entry of that directory.

use std::sync::Arc;

use larder_client::{Caller, Grant, QueuePermit, UploadScope};
use larder_core::{Attributes, Error, FileStatus, Path, Result, TaskKind, UnixMillis};

use super::{
    entries::{EntryId, QueuePlace},
    name_table::{NameChange, NameRecord, QueuedName},
    retry::FailedAttempt,
    upload_queue::{FOLLOWS_LOST_UPLOAD, Order, Sender},
};
use crate::{
    staging::{Staging, remove},
    writer::user_of,
};

impl Staging {
    /// Makes a change of a name. With `permits`, this returns as soon as the change is recorded,
    /// unless the queue is full. Without, it returns when the store has the change.
    pub async fn change_name(
        self: &Arc<Self>,
        grant: &Grant,
        path: &Path,
        change: NameChange,
        permits: Option<Vec<QueuePermit>>,
    ) -> Result<()> {
        if let Some(permits) = permits {
            return self.acknowledge_name(grant, path, change, permits).await;
        }
        let discards_data = matches!(change, NameChange::RemoveFile(_));
        let order = if discards_data { Order::AfterUploads } else { Order::Any };
        self.wait_in_line(&path.mount, order).await?;
        self.send_name(grant, path, &change, None).await
    }

    async fn acknowledge_name(
        self: &Arc<Self>,
        caller: &Caller,
        path: &Path,
        change: NameChange,
        permits: Vec<QueuePermit>,
    ) -> Result<()> {
        let queue = self.queue_of(&path.mount);
        let place = queue.last_place(false);
        let record = NameRecord {
            path: path.clone(),
            queued: QueuePlace { is_removal: change.is_removal(), ..place },
            change,
            time: UnixMillis::from_system_time(self.now()),
            location: self.location_of(path),
            system: self.boot_id().to_owned(),
            user: user_of(caller),
        };
        {
            let mut names = self.names.0.write();
            if names.contains_key(path) {
                return Err(Error::stale(format!("another change of {path} is queued")));
            }
            let file = self.new_name_record();
            record.write(&file)?;
            let name = QueuedName::new(&queue, record, file);
            name.ticket.keep(permits);
            self.start_sender(names.entry(path.clone()).or_insert(name));
        }
        if self.is_full(&queue) {
            self.wait_for_names(UploadScope::Name(path)).await
        } else {
            Ok(())
        }
    }

    /// Returns whether any change without a draft is queued.
    pub fn has_queued_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// Returns the attributes of `directory` if its marker, or an update of that, is queued.
    pub fn queued_directory(&self, directory: &Path) -> Option<Attributes> {
        match &self.names.0.read().get(directory)?.record.change {
            NameChange::CreateDirectory(attributes) => Some(Attributes::clone(attributes)),
            NameChange::UpdateMetadata(update) => update.shown().attributes.map(|it| *it),
            NameChange::RemoveFile(_) | NameChange::RemoveDirectory => None,
        }
    }

    /// Returns whether the marker of `directory` is queued, so that the store has nothing in it.
    pub fn is_directory_queued(&self, directory: &Path) -> bool {
        self.names.0.read().get(directory).is_some_and(|it| it.record.change.is_creation())
    }

    /// Returns whether the removal of a file or directory is queued.
    pub fn is_removal_queued(&self, path: &Path) -> bool {
        self.names.0.read().get(path).is_some_and(|it| it.record.change.is_removal())
    }

    /// Returns the directories in `directory` whose markers are queued.
    pub fn queued_directories_in(&self, directory: &Path) -> Vec<Path> {
        self.names.entries_of(directory, NameChange::is_creation)
    }

    /// Returns the entries of `directory` whose removal is queued, in order.
    pub fn queued_removals_in(&self, directory: &Path) -> Vec<Path> {
        self.names.entries_of(directory, NameChange::is_removal)
    }

    /// Adds the fields that `amend` writes to a queued marker or update. Returns `false` if there
    /// is none, or it is too late to change it.
    pub fn amend_update(&self, path: &Path, amend: impl FnOnce(&mut Attributes)) -> bool {
        let mut names = self.names.0.write();
        let Some(name) = names.get_mut(path).filter(|it| !it.may_be_applied) else { return false };
        let mut record = name.record.clone();
        match &mut record.change {
            NameChange::CreateDirectory(attributes) => amend(attributes),
            NameChange::UpdateMetadata(update) => amend(&mut update.fields),
            NameChange::RemoveFile(_) | NameChange::RemoveDirectory => return false,
        }
        record.write(&name.file).map(|()| name.record = record).is_ok()
    }

    /// Takes the marker of an empty directory out of the queue. Returns `false` if it is too late.
    pub fn cancel_directory(&self, directory: &Path) -> bool {
        let mut names = self.names.0.write();
        let name = names.get(directory);
        let name = name.filter(|it| !it.may_be_applied && it.record.change.is_creation());
        name.map(|it| remove(&it.file)).is_some() && names.remove(directory).is_some()
    }

    /// Queues the changes of a previous process again. After a reboot they are given up, because
    /// the files that a removal had to wait for are.
    pub(crate) fn restore_names(&self) -> Result<()> {
        for file in self.name_records()? {
            match NameRecord::read(&file) {
                Some(record) if record.system == self.boot_id() && !record.system.is_empty() => {
                    let name = QueuedName::new(&self.queue_of(&record.path.mount), record, file);
                    let name = QueuedName { may_be_applied: true, ..name };
                    self.names.0.write().insert(name.record.path.clone(), name);
                }
                Some(NameRecord { path, .. }) => {
                    tracing::warn!(%path, "the machine went down; discarding a queued change");
                    self.losses.record(&file, &path);
                    remove(&file);
                }
                None => {
                    tracing::warn!("discarding a queued change whose record is unreadable");
                    self.losses.record_unknown(&file);
                    remove(&file);
                }
            }
        }
        Ok(())
    }

    /// Starts to send the restored changes, each under the permits that `permits_of` returns.
    pub fn resume_names(self: &Arc<Self>, permits_of: impl Fn(&Path) -> Vec<QueuePermit>) {
        for (path, name) in self.names.0.read().iter() {
            name.ticket.keep(permits_of(path));
            self.start_sender(name);
        }
    }

    fn start_sender(self: &Arc<Self>, name: &QueuedName) {
        let Some(sender) = name.ticket.sender() else { return };
        let send = Arc::clone(self).send_in_turns(name.record.path.clone(), sender);
        TaskKind::Upload.spawn_on(&self.runtime, send);
    }

    async fn send_in_turns(self: Arc<Self>, path: Path, sender: Sender) {
        while let Some(turn) = sender.next_turn().await
            && let Some((record, was_in_doubt)) = self.names.begin_attempt(&path, sender.id())
        {
            if turn.is_cancelled() {
                return self.end_change(&record, Err(Error::stale(FOLLOWS_LOST_UPLOAD)));
            }
            let sent = async {
                self.wait_for_entries(&record, sender.id()).await?;
                self.apply(&record).await
            };
            let error = match sent.await {
                Err(error) if record.change.is_retried_after(&error) => error,
                ended => return self.end_change(&record, ended),
            };
            tracing::warn!(%path, %error, "a queued change has failed; will retry");
            if let Some(name) = self.names.0.write().get_mut(&path) {
                name.may_be_applied = was_in_doubt || error.is_transient();
            }
            turn.fail(FailedAttempt { path: path.clone(), changes: 0, error });
        }
    }

    /// Has the removal of a directory follow those of its entries, as a hierarchical store needs.
    async fn wait_for_entries(&self, record: &NameRecord, own: EntryId) -> Result<()> {
        let NameRecord { path, change: NameChange::RemoveDirectory, .. } = record else {
            return Ok(());
        };
        let mut below = self.names.select(UploadScope::Prefix(&path.mount, path.key.as_str()));
        below.retain(|it| *it != own);
        self.queue_of(&path.mount).wait_for(&below).await
    }

    /// Ends a change. The calls that wait for it go on when its turn is dropped.
    fn end_change(&self, record: &NameRecord, outcome: Result<Option<FileStatus>>) {
        let path = &record.path;
        let mut names = self.names.0.write();
        let Some(name) = names.remove(path) else { return };
        if let Err(error) = &outcome {
            tracing::warn!(%path, %error, "a queued change cannot be made; discarding it");
            self.losses.record(&name.file, path);
        }
        remove(&name.file);
        drop(names);
        if let NameChange::UpdateMetadata(update) = &record.change {
            self.report_update(path, &update.seen, outcome.unwrap_or_default());
        }
    }
}
