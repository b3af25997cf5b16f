// SPDX-License-Identifier: Apache-2.0
//! What has to hold for a write.
//!
//! It is judged when the bytes have come, which the store waits for before it puts the file in its
//! place. For a directory nobody else at this node gets his turn at the file until that is done.
//! That nothing may be there, most stores judge once more, in one step with the change
//! ([`Over::Nothing`]); for those that don't, it has been looked at right before.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Error, ErrorKind, Freshness, Path, Result, Status};
use larder_meta::{Fact, Verdict, judge};
use larder_protocol::wire::write::{ByteStream, Precondition};
use larder_ufs::{
    Over, Print,
    priority::{Priority, Urgency},
};
use tokio::sync::OwnedMutexGuard;

use crate::{Worker, mount::Mount};

/// For so long nobody asks again whether a file is there: who makes one has mostly just asked.
const JUST_ASKED: Duration = Duration::from_secs(1);

/// A turn that was taken on the way; to be dropped when the file is in its place.
pub(super) type TakenTurn = Arc<Mutex<Option<OwnedMutexGuard<()>>>>;

/// What the store is to judge by itself. Versions are for jobs, which can send a file again.
pub(super) fn over(only_if: Option<&Precondition>, urgency: Urgency) -> Over<'_> {
    match only_if {
        Some(Precondition::Absent | Precondition::Unique) => Over::Nothing,
        Some(Precondition::Is(version)) if urgency == Urgency::Bulk => Over::Version(version),
        Some(Precondition::Is(_)) | None => Over::Anything,
    }
}

impl Worker {
    /// `body`, which fails at its end if the condition does not hold.
    pub(super) fn judged(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        body: ByteStream,
        only_if: Option<Precondition>,
    ) -> (ByteStream, TakenTurn) {
        let taken = TakenTurn::default();
        if mount.storage.speaks_s3() && only_if.is_none() {
            return (body, taken);
        }
        let (worker, mount, path) = (self.shared(), Arc::clone(mount), path.clone());
        let turn = Arc::clone(&taken);
        let end = stream::once(async move {
            if !mount.storage.speaks_s3() {
                let guard = mount.turns.take(&path.key).await;
                *turn.lock().unwrap_or_else(PoisonError::into_inner) = Some(guard);
            }
            if let Some(only_if) = only_if {
                // The write holds its place meanwhile, so this must not wait behind other writes.
                worker.judge(&mount, &path, &only_if, Urgency::Foreground).await?;
            }
            Ok(Bytes::new())
        });
        (body.chain(end).boxed(), taken)
    }

    /// # Errors
    /// What [`Precondition`] says, where it does not hold.
    pub(super) async fn judge(
        &self,
        mount: &Mount,
        path: &Path,
        only_if: &Precondition,
        urgency: Urgency,
    ) -> Result<()> {
        let is_known = *only_if == Precondition::Absent && self.was_just_absent(path);
        if is_known || *only_if == Precondition::Unique {
            return Ok(());
        }
        let found = match mount.storage.with(&Priority::new(urgency)).stat(&path.key).await {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?.version),
        };
        match (only_if, found) {
            (Precondition::Absent, None) | (Precondition::Unique, _) => Ok(()),
            (Precondition::Absent, Some(_)) => {
                Err(Error::already_exists(format!("{path} is there")))
            }
            (Precondition::Is(version), Some(found)) if found == *version => Ok(()),
            (Precondition::Is(_), Some(_)) => {
                Err(Error::stale(format!("{path} is another version")))
            }
            (Precondition::Is(_), None) => Err(Error::not_found(format!("there is no {path}"))),
        }
    }

    /// Looks at the source of a copy, for stores take whichever version they have. S3 judges that
    /// by itself and Ceph does not, so they are asked unless that version is the one known here.
    /// In a directory a file with other rights or one more name is still the same.
    ///
    /// # Errors
    /// `Stale` when it has other bytes than `meant`; else those of the store.
    pub(super) async fn judge_source(
        &self,
        mount: &Mount,
        path: &Path,
        meant: &Status,
    ) -> Result<()> {
        let is_meant =
            |fact: Fact| matches!(fact, Fact::Present(it) if it.version == meant.version);
        if mount.storage.speaks_s3() && self.known(path).is_some_and(|it| is_meant(it.fact)) {
            return Ok(());
        }
        let found = mount.storage.foreground().stat(&path.key).await?.version;
        let prints = Print::parse(&found).zip(Print::parse(&meant.version));
        if found == meant.version || prints.is_some_and(|(found, meant)| found.may_equal(&meant)) {
            return Ok(());
        }
        Err(Error::stale(format!("{path} is another version")))
    }

    fn was_just_absent(&self, path: &Path) -> bool {
        self.known(path).is_some_and(|known| {
            let rule = Freshness::MaxAge(JUST_ASKED);
            known.fact == Fact::Absent && judge(&known, rule, self.clock.now()).0 == Verdict::Fresh
        })
    }
}
