// SPDX-License-Identifier: Apache-2.0
//! Admission control for file system calls. Evaluates the caller's policy for the action that its
//! [`crate::Grant`] selects, checks that the mount is writable, and starts the access log record.

use larder_core::{Error, Key, MountName, Path, Result, request};
use larder_protocol::{mounts::MountRecord, wire::write::Effect};

use super::authorizer::Authorizer;
use crate::{
    Caller,
    access::{AccessRecord, Action, AuthBasis},
    usage::charge_to,
};

impl Authorizer {
    /// Checks up front that the mount is writable, before a bulk write starts.
    ///
    /// Fails with `NotFound` for an unknown mount, `Denied` for a read-only mount.
    pub fn check_writable(&self, mount: &MountName) -> Result<()> {
        self.mounts.with_mount(mount, MountRecord::check_writable)?
    }

    /// Checks that `caller` may perform `action` on a file.
    pub(crate) fn admit(
        &self,
        caller: &Caller,
        action: Action,
        path: &Path,
    ) -> Result<AccessRecord> {
        let mut access = self.decide(caller, action, &path.mount, path.key.as_str())?;
        if action.is_mutation() {
            access.record_result(self.check_direct_write(caller, &path.mount))?;
        }
        Ok(access)
    }

    /// Checks read access to the source of a copy, since a copy exposes its bytes under another
    /// name.
    pub(crate) fn admit_source(&self, caller: &Caller, from: &Path, to: &Path) -> Result<()> {
        let basis = caller.permissions.basis(Action::Read, from.mount.as_str(), from.key.as_str());
        match basis {
            AuthBasis::Policy(access_request) if from != to => {
                self.reauthorize(caller, &access_request)?
            }
            AuthBasis::Policy(_) | AuthBasis::Incidental => {}
        }
        self.check_not_hidden(Action::Read, &from.mount, from.key.name())?;
        self.mounts.with_mount(&from.mount, |_| ())
    }

    /// Checks that Larder may use the mount's own credentials to make changes for this caller.
    ///
    /// Fails with `Denied` if the mount delegates authorization to its store, which can only
    /// authorize forwarded requests.
    pub fn check_direct_write(&self, caller: &Caller, mount: &MountName) -> Result<()> {
        match self.signer(caller, mount.as_str()) {
            Some(_) => Err(Error::denied(format!(
                "mount '{mount}' delegates authorization for this key to its store; use \
                 PutObject to write to it"
            ))),
            None => Ok(()),
        }
    }

    /// Checks that `caller` may list the names under a prefix.
    pub(crate) fn admit_listing(
        &self,
        caller: &Caller,
        mount: &MountName,
        prefix: &str,
    ) -> Result<AccessRecord> {
        self.decide(caller, Action::List, mount, prefix)
    }

    /// Checks access to each file affected by a request that is forwarded to the store.
    pub(crate) fn admit_effect(
        &self,
        caller: &Caller,
        mount: &MountName,
        effect: &Effect,
    ) -> Result<Vec<AccessRecord>> {
        // `effect` describes only part of what the store will do with a forwarded request. So also
        // require that the front end has authorized the request itself, which leaves a permission
        // for this mount.
        if self.identity(caller).is_some() && !caller.permissions.covers_mount(mount.as_str()) {
            return Err(unauthorized(mount));
        }
        let one = |action, key: &str| Ok(vec![self.decide(caller, action, mount, key)?]);
        match effect {
            Effect::None | Effect::Abort { .. } => one(Action::Stat, ""),
            Effect::Read(key) => one(Action::Read, key.as_str()),
            Effect::Attributes(key)
            | Effect::Write(key)
            | Effect::Part { key, .. }
            | Effect::Complete { key, .. } => one(Action::Write, key.as_str()),
            Effect::Copy { key, .. } => {
                let access = one(Action::Remove, key.as_str())?;
                self.check_not_hidden(Action::Copy, mount, key.as_str()).map(|()| access)
            }
            Effect::PartCopy { .. } => one(Action::Write, ""),
            // A change without keys is the start of a multipart upload. Check it as a write.
            Effect::Change(keys) if keys.is_empty() => one(Action::Write, ""),
            Effect::Change(keys) => {
                let keys = keys.iter().map(Key::as_str);
                keys.map(|key| self.decide(caller, Action::Remove, mount, key)).collect()
            }
        }
    }

    /// Makes the access decision for every call, before any lookup.
    ///
    /// Fails with `NotFound` for an unknown mount; `Denied` if permission is missing, or for a
    /// change to a read-only mount.
    fn decide(
        &self,
        caller: &Caller,
        action: Action,
        mount: &MountName,
        key: &str,
    ) -> Result<AccessRecord> {
        let name = key.split('\0').next().unwrap_or_default();
        // A forwarded request is also checked without a key, which must not replace its path.
        if !name.is_empty() || action == Action::List {
            request::note_path(mount.as_str(), &[name]);
        }
        if action != Action::Read {
            charge_to(caller);
        }
        let basis = || caller.permissions.basis(action, mount.as_str(), key);
        let basis = self.identity(caller).map(|identity| (identity, basis()));
        let mut access = match basis {
            // Do not log a lookup that is only a step of an authorized change. The change itself is
            // logged.
            Some((_, AuthBasis::Incidental)) if caller.entry.is_none() => AccessRecord::default(),
            _ => self.begin_access(caller, action, mount, name),
        };
        let count = |_: &Error| self.usage.account(caller, mount.as_str(), name).record_denial();
        if let Some((identity, AuthBasis::Policy(access_request))) = basis {
            let decision = self.evaluate_identity(&identity, caller, &access_request);
            access.enforce(&identity, &access_request, decision).inspect_err(count)?;
        }
        let allowed = self.mounts.with_mount(mount, |mount| match action.is_mutation() {
            true => mount.check_writable(),
            false => Ok(()),
        });
        access.record_result(allowed.and_then(|it| it.inspect_err(count)))?;
        if action != Action::List {
            access.record_result(self.check_not_hidden(action, mount, name))?;
        }
        Ok(access)
    }

    /// Keeps every call from what a store has at the path of an inner mount, and a file from taking
    /// the name of a directory that leads to one.
    fn check_not_hidden(&self, action: Action, mount: &MountName, key: &str) -> Result<()> {
        let Some(points) = self.mounts.nested_points() else { return Ok(()) };
        if let Some(point) = points.hiding(mount, key) {
            let path = mount.join(key);
            let point = mount.join(point);
            return Err(match action.is_mutation() {
                true => Error::invalid(format!("{path} is in the mount {point}, not in {mount}")),
                false => Error::not_found(format!("{path} does not exist")),
            });
        }
        let creates = matches!(action, Action::Write | Action::Copy) && points.hides_some(mount);
        match creates && !points.below(&(mount.join(key) + "/")).is_empty() {
            true => Err(Error::invalid(format!("{} is a directory", mount.join(key)))),
            false => Ok(()),
        }
    }
}

impl Caller {
    /// Returns whether looking up `key` is only a step of an already authorized request, and so
    /// needs no policy check.
    pub(crate) fn is_incidental_lookup(&self, mount: &MountName, key: &str) -> bool {
        matches!(self.permissions.basis(Action::Stat, mount.as_str(), key), AuthBasis::Incidental)
    }
}

pub(crate) fn unauthorized(mount: &MountName) -> Error {
    let mount = mount.as_str().trim_start_matches('/');
    Error::denied(format!("this key was not authorized for this request to /{mount}"))
}
