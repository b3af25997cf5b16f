// SPDX-License-Identifier: Apache-2.0
//! Tracks the user on whose behalf a draft is uploaded.
//!
//! A file can stay open for days, and an upload can be pending across a restart. So every change
//! and every upload is authorized when it happens. An upload uses the permissions of the user who
//! last modified the draft, regardless of who closes it. The draft's record stores that user.

use larder_client::{
    Caller, FrontEndKind, Grant, Principal,
    rights::{AccessRequest, Scope, action::PUT},
};
use larder_core::{Path, Result};

use crate::{draft::Draft, staging::Staging};

impl Draft {
    /// Authorizes `writer` to modify the draft, and attributes the next upload to them.
    ///
    /// Fails with `Denied` if `writer` may not write to the draft's current path.
    pub fn authorize_writer(&self, writer: &Caller) -> Result<()> {
        let filesystem = &self.staging.filesystem;
        if filesystem.identity(writer).is_some() {
            filesystem.authorizer().reauthorize(writer, &upload_to(&self.path()))?;
        }
        // Assigning the same user would journal the draft twice for each write.
        let mut state = self.lock();
        if state.user != user_of(writer) {
            state.user = user_of(writer);
        }
        Ok(())
    }

    /// Returns whether the user who last modified the draft has lost permission to upload it.
    pub fn is_revoked(&self) -> bool {
        let authorizer = self.staging.filesystem.authorizer();
        !authorizer.evaluate(&self.writer(), &upload_to(&self.path())).allowed
    }

    /// Returns the grant for uploading the draft.
    pub fn writer(&self) -> Grant {
        self.staging.grant_of(self.lock().user)
    }
}

impl Staging {
    /// Returns the grant for uploading a draft that `user` modified last.
    pub(crate) fn grant_of(&self, user: Option<u32>) -> Grant {
        match (&self.key, user) {
            (Some(key), _) => Grant::deferred(self.filesystem.key_caller(key)),
            (None, Some(user)) => {
                Grant::deferred(Caller::new(FrontEndKind::Mount, Principal::User(user)))
            }
            (None, None) => Grant::internal(),
        }
    }
}

fn upload_to(path: &Path) -> AccessRequest<'_> {
    AccessRequest { action: PUT, mount: path.mount.as_str(), scope: Scope::File(path.key.as_str()) }
}

pub(crate) fn user_of(caller: &Caller) -> Option<u32> {
    match caller.principal {
        Principal::User(user) => Some(user),
        Principal::Anonymous | Principal::Key(_) | Principal::Restricted(..) => None,
    }
}
