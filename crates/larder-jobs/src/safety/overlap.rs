// SPDX-License-Identifier: Apache-2.0
//! Detects locations that overlap despite different names: through two addresses of one server, a
//! bind mount, or another program's mount of a bucket.
//!
//! A job that could remove files changes nothing until its source and its destination are known to
//! be distinct.
//!
//! Only a write can prove an overlap, so the probe writes a scratch file in one location and looks
//! it up in the other. The probe runs just before the job's first modification, so a job that
//! changes nothing writes nothing. It runs only if an overlap is plausible: a sample file of one
//! location (a *witness*) must also exist at the matching path of the other.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, future::try_join_all, stream};
use larder_client::{message::ListStart, write::FetchReply};
use larder_core::{
    Clock, Error, FileStatus, RemovalCondition, Result, StoreKind, TaskKind, Version, fence,
};
use larder_protocol::wire::job::CopySpec;
use tokio::sync::{Mutex, OnceCell};

use crate::{
    location::{
        directory::{Entry, Location},
        local::LocalEntryKind,
        scratch,
    },
    safety::nesting::{Nesting, refuse_backup_nesting, refuse_nesting},
    task::file_task::Task,
};

/// How long to wait for a FUSE file system to show or upload a scratch file. rclone uploads after 5
/// s.
const FUSE_WAIT: Duration = Duration::from_secs(8);
const FUSE_POLL: Duration = Duration::from_millis(500);
const SCRATCH_TEXT: &[u8] = b"Larder checks whether two directories are one. Safe to remove.\n";

/// Checks the locations of one copy for overlap, and keeps the result.
#[derive(Debug)]
pub(crate) struct OverlapGuard {
    task: Task,
    to: Location,
    /// The location of `--backup-dir`, if that is set.
    backup: Option<Location>,
    moves: bool,
    removes_extra: bool,
    checked: OnceCell<()>,
    source: OnceCell<ProbeSide>,
    lock: Mutex<()>,
    /// Why the job must stop.
    failure: OnceLock<String>,
}

/// One of the two locations being compared.
#[derive(Debug)]
struct ProbeSide {
    location: Location,
    /// The location's path without the store's address; ends with a slash.
    path: String,
    /// Keys of a few sample files, longest first.
    witnesses: Vec<String>,
}

impl OverlapGuard {
    /// Creates the guard for a copy from the task's source to `to`.
    pub(crate) fn new(task: Task, to: Location, backup: Option<Location>, spec: &CopySpec) -> Self {
        Self {
            task,
            to,
            backup,
            moves: spec.moves,
            removes_extra: spec.removes_extra.is_some(),
            checked: OnceCell::new(),
            source: OnceCell::new(),
            lock: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    /// Checks that the locations do not overlap. Must precede every modification by a copy; only
    /// the first call does any work.
    pub(crate) async fn ensure_distinct(&self) -> Result<()> {
        self.checked.get_or_try_init(|| self.run(Box::pin(self.check_overlap()))).await?;
        self.result()
    }

    /// Checks that an extra file at the destination is not actually a source file. This detects a
    /// source nested in the destination at a path that its name does not reveal.
    pub(crate) async fn ensure_not_source(&self, to: &Location, extra: &Entry) -> Result<()> {
        if !self.removes_extra || self.task.options.is_dry_run || cannot_alias(&self.task.from, to)
        {
            return Ok(());
        }
        let source = self.source_side().await?;
        let within = source.witnesses.first().and_then(|it| extra.key.strip_suffix(it.as_str()));
        let Some(within) = within.filter(|within| within.ends_with('/')) else { return Ok(()) };
        let check = async {
            let found = source.witnesses.iter().map(|it| exists(to, format!("{within}{it}")));
            if try_join_all(found).await?.contains(&false)
                || !self.probe(to, within, &source.location, "").await?
            {
                return Ok(());
            }
            refuse_nesting(&Nesting::Contains(within.to_owned()), &self.task.from, to, true).await
        };
        self.run(Box::pin(check)).await
    }

    async fn check_overlap(&self) -> Result<()> {
        let to = &self.to;
        let destroys = self.moves || self.removes_extra || self.backup.is_some();
        let from_uri = self.task.from.uri();
        let to_uri = to.uri();
        let looks_nested =
            from_uri != to_uri && (from_uri.starts_with(&to_uri) || to_uri.starts_with(&from_uri));
        let backup = self.backup.as_ref();
        if backup.is_none() && (cannot_alias(&self.task.from, to) || !(destroys || looks_nested)) {
            return Ok(());
        }
        let (source, destination) = tokio::try_join!(self.source_side(), self.side(to))?;
        match self.nesting(source, &destination).await {
            Ok(Some(nesting)) => {
                let from = &source.location;
                let to = &destination.location;
                refuse_nesting(&nesting, from, to, self.removes_extra).await?
            }
            // A non-destructive copy continues if the store rejects the scratch file.
            Err(error) if destroys || error.is_transient() => return Err(error),
            Ok(None) | Err(_) => {}
        }
        let Some(backup) = backup else { return Ok(()) };
        let backup = self.side(backup).await?;
        for other in [source, &destination] {
            if self.nesting(other, &backup).await?.is_some() {
                return Err(refuse_backup_nesting(
                    &backup.location.name(""),
                    &other.location.name(""),
                ));
            }
        }
        Ok(())
    }

    async fn source_side(&self) -> Result<&ProbeSide> {
        self.source.get_or_try_init(|| self.side(&self.task.from)).await
    }

    async fn side(&self, location: &Location) -> Result<ProbeSide> {
        let (location, mut keys) = match &self.task.file_list {
            Some(file_list) if file_list.is_one_file() => {
                let (parent, name) = location.parent()?;
                (parent, vec![name])
            }
            Some(file_list) => {
                (location.clone(), file_list.keys.iter().take(1_000).cloned().collect())
            }
            None => {
                let entries = location.list(&ListStart::Beginning).await?.entries.into_iter();
                (location.clone(), entries.filter(|it| !it.is_marker()).map(|it| it.key).collect())
            }
        };
        keys.sort_by_key(|key| std::cmp::Reverse(key.len()));
        let witnesses = keys.first().into_iter().chain(keys.iter().skip(1).last()).cloned();
        let path =
            location.uri().split_once("://").map_or(String::new(), |(_, rest)| format!("/{rest}"));
        Ok(ProbeSide { path, witnesses: witnesses.collect(), location })
    }

    /// Returns how two locations overlap, if they do. `second` must be writable.
    async fn nesting(&self, first: &ProbeSide, second: &ProbeSide) -> Result<Option<Nesting>> {
        if cannot_alias(&first.location, &second.location) {
            return Ok(None);
        }
        if self.task.file_list.as_ref().is_some_and(|file_list| file_list.is_one_file()) {
            let is_one = first.witnesses == second.witnesses
                && exists(&second.location, first.witnesses.concat()).await?
                && self.probe(&second.location, "", &first.location, "").await?;
            return Ok(is_one.then_some(Nesting::Inside));
        }
        for within in candidates(first, second).await? {
            if self.probe(&second.location, "", &first.location, within).await? {
                return Ok(Some(Nesting::Inside));
            }
        }
        for within in candidates(second, first).await?.into_iter().filter(|it| !it.is_empty()) {
            if self.probe(&second.location, within, &first.location, "").await? {
                return Ok(Some(Nesting::Contains(within.to_owned())));
            }
        }
        Ok(None)
    }

    /// Returns whether two directories, each a location and a path within it, are the same. `first`
    /// must be writable. The probe is spawned so that stopping the job leaves no scratch file.
    async fn probe(
        &self,
        first: &Location,
        first_within: &str,
        second: &Location,
        second_within: &str,
    ) -> Result<bool> {
        let probe = Probe {
            directories: [(first, first_within), (second, second_within)]
                .map(|(location, within)| (location.clone(), within.to_owned())),
            names: [(); 2].map(|()| scratch::name(&self.task.random)),
            // Syncing a read-only location onto itself changes nothing, so in that case the probe
            // may fail to write its scratch file.
            needs_proof: !first_within.is_empty() || self.moves,
            clock: self.task.clock.clone(),
        };
        TaskKind::Probe
            .spawn(fence::inherit(Arc::new(probe).run()))
            .await
            .map_err(Error::from_join)?
    }

    /// Fails if the job's locations were found to overlap.
    pub(crate) fn result(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |why| Err(Error::invalid(why)))
    }

    /// Runs one check at a time, so that no scratch file is left behind when a check stops the job.
    /// Any non-transient error stops the job.
    async fn run(&self, check: impl Future<Output = Result<()>>) -> Result<()> {
        let _guard = self.lock.lock().await;
        self.result()?;
        match check.await {
            Err(error) if !error.is_transient() => {
                self.failure.get_or_init(|| error.to_string());
                self.result()
            }
            outcome => outcome,
        }
    }
}

/// Returns whether the names of two locations are enough to tell how they overlap.
fn cannot_alias(one: &Location, other: &Location) -> bool {
    let is_snapshot = |location: &Location| location.kind() == StoreKind::Snapshot;
    let is_one_mount = one.mount().is_some() && one.mount() == other.mount();
    is_snapshot(one) || is_snapshot(other) || (is_one_mount && !one.is_directory())
}

/// Returns the paths within `outer` where `inner` may be located: suffixes of its own path,
/// including the empty one.
async fn candidates<'a>(outer: &ProbeSide, inner: &'a ProbeSide) -> Result<Vec<&'a str>> {
    let ends = inner.path.match_indices('/').map(|(slash, _)| &inner.path[slash + 1..]);
    let checks = ends.filter(|end| !end.starts_with('/')).map(|within| async move {
        let is_spelled = !within.is_empty() && inner.path == format!("{}{within}", outer.path);
        let found =
            inner.witnesses.iter().map(|it| exists(&outer.location, format!("{within}{it}")));
        let is_candidate = is_spelled || try_join_all(found).await?.contains(&true);
        Ok::<_, Error>(is_candidate.then_some(within))
    });
    Ok(try_join_all(checks).await?.into_iter().flatten().collect())
}

/// Returns whether a location has a file. A name that it rejects counts as missing.
async fn exists(location: &Location, key: String) -> Result<bool> {
    match location.stat(&key).await {
        Err(error) if error.is_transient() => Err(error),
        found => Ok(found.is_ok_and(|entry| entry.is_some())),
    }
}

/// A probe that uses scratch files to test whether two directories are the same.
struct Probe {
    directories: [(Location, String); 2],
    /// The scratch file name for each directory.
    names: [String; 2],
    /// Whether a false negative would lose files.
    needs_proof: bool,
    clock: Clock,
}

impl Probe {
    async fn run(self: Arc<Self>) -> Result<bool> {
        let mut written = Vec::new();
        let outcome = self.write_and_look(&mut written).await;
        for (location, entry) in written {
            if let Err(error) = fence::exempt(location.remove(&entry, RemovalCondition::None)).await
            {
                tracing::warn!(
                    file = location.name(&entry.key),
                    %error,
                    "failed to remove scratch file"
                );
            }
        }
        outcome
    }

    async fn write_and_look<'a>(
        &'a self,
        written: &mut Vec<(&'a Location, Entry)>,
    ) -> Result<bool> {
        let [(first, first_within), (second, within)] = &self.directories;
        let unproven = |error: Error| {
            let one = first.name(first_within);
            let other = second.name(within);
            Error::new(
                error.kind(),
                format!(
                    "{one} and {other} contain files with the same names, and writing a scratch \
                     file to check whether they are the same directory failed: {error}"
                ),
            )
        };
        // Report no overlap for a directory behind a link: a job never modifies anything behind a
        // link in its destination, so no file is at risk.
        if self.is_behind_link(0).await {
            return Ok(false);
        }
        written.push(self.write(0).await.map_err(unproven)?);
        if self.is_visible(0).await? {
            return Ok(true);
        }
        if !first.is_fuse().await && !second.is_fuse().await {
            return Ok(false);
        }
        // A FUSE file system may hide new names and delay its own writes, so also probe in the
        // opposite direction.
        if !self.is_behind_link(1).await {
            match self.write(1).await {
                Ok(file) => written.push(file),
                Err(error) if self.needs_proof && second.is_fuse().await => {
                    return Err(unproven(error));
                }
                Err(_) => {}
            }
        }
        let end = self.clock.elapsed() + FUSE_WAIT;
        while !self.is_visible(1).await? && !self.is_visible(0).await? {
            if self.clock.elapsed() >= end {
                return Ok(false);
            }
            self.clock.sleep(FUSE_POLL).await;
        }
        Ok(true)
    }

    async fn write(&self, side: usize) -> Result<(&Location, Entry)> {
        let (location, within) = &self.directories[side];
        let key = format!("{within}{}", self.names[side]);
        let status = FileStatus {
            length: SCRATCH_TEXT.len() as u64,
            version: Version::unknown(),
            modified: self.clock.now(),
            attributes: None,
            execute_bits: 0,
        };
        let body = stream::iter([Ok(Bytes::from_static(SCRATCH_TEXT))]).boxed();
        let status = location.write(&key, FetchReply { status, body }, None).await?;
        Ok((location, Entry { key, status }))
    }

    async fn is_behind_link(&self, side: usize) -> bool {
        let (location, within) = &self.directories[side];
        matches!(location.inspect(within).await, LocalEntryKind::LinkAbove(_))
    }

    /// Returns whether one side's scratch file is visible on the other side.
    async fn is_visible(&self, side: usize) -> Result<bool> {
        let (location, within) = &self.directories[1 - side];
        let key = format!("{within}{}", self.names[side]);
        if !exists(location, key.clone()).await? {
            return Ok(false);
        }
        // Some servers answer for every name, for example with a fallback page. If a nonexistent
        // name is found too, also require the scratch file's length.
        let has_length = |it: Entry| it.status.length == SCRATCH_TEXT.len() as u64;
        Ok(!exists(location, format!("{key}-never-written")).await?
            || location.stat(&key).await?.is_some_and(has_length))
    }
}
