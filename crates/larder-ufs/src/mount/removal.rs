// SPDX-License-Identifier: Apache-2.0
//! The one removal of a file, which every route calls.
//!
//! A removal that names a version sends it to the store as a precondition. Unless the store is
//! known to enforce the precondition, the file is also checked just before, under the lock of its
//! key.

use larder_core::{Error, ErrorKind, Key, RemovalCondition, Result, Validator};

use super::store::MountedStore;
use crate::{
    priority::{Priority, Urgency},
    s3::PreconditionKind,
};

impl MountedStore {
    /// Removes a file. A missing file is not an error.
    ///
    /// Fails with `Stale` if the condition does not hold; otherwise see
    /// [`crate::UnderStorage::delete`].
    pub async fn remove(
        &self,
        key: &Key,
        only_if: &RemovalCondition,
        urgency: Urgency,
    ) -> Result<()> {
        let store = self.with_priority(&Priority::new(urgency));
        let (version, _lock) = match only_if {
            RemovalCondition::None => return store.delete(key).await,
            RemovalCondition::JustSeen(version) => (version, None),
            RemovalCondition::Unchanged(expected) if self.validates(expected) => {
                (&expected.version, None)
            }
            RemovalCondition::Unchanged(expected) => {
                let lock = self.lock(key).await;
                match store.stat(key).await {
                    Ok(now) if expected.matches(&now) => (&expected.version, Some(lock)),
                    Ok(_) => return Err(Error::stale("the file has changed and was not removed")),
                    Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
        };
        match version.is_known() {
            true => store.delete_version(key, version).await,
            false => store.delete(key).await,
        }
    }

    /// Returns whether the precondition of the request covers all of `expected`. Only in S3 can a
    /// version return, so only there the time adds anything.
    pub fn validates(&self, expected: &Validator) -> bool {
        let is_enforced = match &self.s3 {
            Some(s3) => {
                expected.modified.is_none()
                    && s3.known_enforcement(PreconditionKind::DeleteVersion) == Some(true)
            }
            None => self.remote.is_some(),
        };
        is_enforced && expected.version.is_known() && !expected.has_attributes()
    }
}
