// SPDX-License-Identifier: Apache-2.0
//! How a new directory or a removal enters its upload queue, changes there, and leaves it.
//!
//! A directory's marker reaches the store before anything below it. So while it is queued, the
//! store has no entry of that directory.

use std::sync::Arc;

use larder_client::{Caller, QueuePermit, UploadScope};
use larder_core::{Attributes, Error, Path, Result, TaskKind, UnixMillis, background::standby};

use super::{
    discard::FOLLOWS_LOST_UPLOAD,
    name_table::{NameChange, NameRecord, QueuedName},
    queue::{EntryId, QueuePlace},
};
use crate::{
    save::BACKGROUND_BACKOFF,
    staging::{Staging, remove},
    writer::user_of,
};

impl Staging {
    /// Queues a change that `caller` makes. Waits for the store only if the queue is full.
    pub async fn queue_name(
        self: &Arc<Self>,
        caller: &Caller,
        path: &Path,
        change: NameChange,
        permits: Vec<QueuePermit>,
    ) -> Result<()> {
        let queue = self.queue_of(&path.mount);
        // A hierarchical store removes a directory only after its entries.
        let place = queue.last_place(matches!(change, NameChange::RemoveDirectory));
        let record = NameRecord {
            path: path.clone(),
            queued: QueuePlace { is_removal: change.is_removal(), ..place },
            change,
            time: UnixMillis::from_system_time(self.now()),
            location: self.location_of(path),
            system: self.boot_id().to_owned(),
            user: user_of(caller),
        };
        let id = {
            let mut names = self.names.0.write();
            if names.contains_key(path) {
                return Err(Error::stale(format!("another change of {path} is queued")));
            }
            let file = self.new_name_record();
            record.write(&file)?;
            let name = QueuedName::new(&queue, record, file);
            name.ticket.keep(permits);
            names.entry(path.clone()).or_insert(name).ticket.id
        };
        self.spawn_change(path.clone(), id);
        if self.is_full(&queue) {
            self.wait_for_names(UploadScope::Name(path)).await
        } else {
            Ok(())
        }
    }

    /// Returns the attributes of `directory` if its marker is queued.
    pub fn queued_directory(&self, directory: &Path) -> Option<Attributes> {
        match &self.names.0.read().get(directory)?.record.change {
            NameChange::CreateDirectory(attributes) => Some(Attributes::clone(attributes)),
            NameChange::RemoveFile(_) | NameChange::RemoveDirectory => None,
        }
    }

    /// Returns whether the marker of `directory` is queued, so that the store has nothing in it.
    pub fn is_directory_queued(&self, directory: &Path) -> bool {
        self.names.0.read().get(directory).is_some_and(|it| !it.record.change.is_removal())
    }

    /// Returns whether the removal of a file or directory is queued.
    pub fn is_removal_queued(&self, path: &Path) -> bool {
        self.names.0.read().get(path).is_some_and(|it| it.record.change.is_removal())
    }

    /// Returns the directories in `directory` whose markers are queued.
    pub fn queued_directories_in(&self, directory: &Path) -> Vec<Path> {
        self.names.entries_of(directory, |change| !change.is_removal())
    }

    /// Returns the entries of `directory` whose removal is queued, in order.
    pub fn queued_removals_in(&self, directory: &Path) -> Vec<Path> {
        self.names.entries_of(directory, NameChange::is_removal)
    }

    /// Changes the attributes of a queued marker, and returns them. Returns `None` if it is too
    /// late to change them.
    pub fn amend_directory(
        &self,
        directory: &Path,
        amend: impl FnOnce(&mut Attributes),
    ) -> Option<Attributes> {
        let mut names = self.names.0.write();
        let name = names.get_mut(directory).filter(|it| !it.may_be_applied)?;
        let mut record = name.record.clone();
        let NameChange::CreateDirectory(attributes) = &mut record.change else { return None };
        amend(attributes);
        let attributes = Attributes::clone(attributes);
        record.write(&name.file).ok()?;
        name.record = record;
        Some(attributes)
    }

    /// Takes the marker of an empty directory out of the queue. Returns `false` if it is too late.
    pub fn cancel_directory(&self, directory: &Path) -> bool {
        let mut names = self.names.0.write();
        let name = names.get(directory);
        let name = name.filter(|it| !it.may_be_applied && !it.record.change.is_removal());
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
            self.spawn_change(path.clone(), name.ticket.id);
        }
    }

    fn spawn_change(self: &Arc<Self>, path: Path, id: EntryId) {
        TaskKind::Upload.spawn_on(&self.runtime, Arc::clone(self).send_change(path, id));
    }

    /// Sends a change in its turn, until it has ended.
    async fn send_change(self: Arc<Self>, path: Path, id: EntryId) {
        let queue = self.queue_of(&path.mount);
        let mut failures = 0;
        while let Some(turn) = queue.wait_for_turn(id).await
            && let Some((record, was_in_doubt)) = self.names.begin_attempt(&path, id)
        {
            if turn.is_cancelled() {
                return self.end_change(&path, &Err(Error::stale(FOLLOWS_LOST_UPLOAD)));
            }
            let applied = self.apply(&record).await;
            let error = match applied {
                Err(error) if record.change.is_retried_after(&error) => error,
                ended => return self.end_change(&path, &ended),
            };
            tracing::warn!(%path, %error, "a queued change has failed; will retry");
            if let Some(name) = self.names.0.write().get_mut(&path) {
                name.may_be_applied = was_in_doubt || error.is_transient();
                name.failure = Some(error.to_string());
            }
            turn.finish(path.clone(), &Err(error));
            let delay = BACKGROUND_BACKOFF.base_delay(failures);
            standby(self.filesystem.clock().timeout(delay, queue.wait_for_demand(id))).await;
            failures += 1;
        }
    }

    fn end_change(&self, path: &Path, outcome: &Result<()>) {
        let mut names = self.names.0.write();
        let Some(name) = names.remove(path) else { return };
        if let Err(error) = outcome {
            tracing::warn!(%path, %error, "a queued change cannot be made; discarding it");
            self.losses.record(&name.file, path);
        }
        remove(&name.file);
    }
}
