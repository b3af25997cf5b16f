// SPDX-License-Identifier: Apache-2.0
//! Gives the directories of a copy the owner, mode, ACLs and extended attributes of their sources.
//!
//! A directory that has files is not listed, and its mode protects them. So each file has its
//! parents prepared before it is written, once for each directory.

use larder_core::{
    Attribute, Attributes, Key, Path, Result,
    attribute::{Lookups, StoreDefaults, StoreFamily, field},
    link::EntryOperation,
    optional,
};

use crate::{
    location::directory::{Entry, Location},
    transfer::{
        attributes::{is_root, replacement_mode},
        copier::Copier,
        restore::is_snapshot_of,
    },
};

/// Maximum number of prepared directories that a job remembers.
pub(super) const PREPARED_MAX: usize = 4_096;
const DEFAULT_MODE: u16 = 0o755;

impl Copier {
    /// Prepares the directories in `key`, which is the key of `file` or of its parent. Returns the
    /// attributes that they could not get.
    pub(super) async fn prepare_directories(
        &self,
        file: &Entry,
        key: &str,
    ) -> Result<Vec<Attribute>> {
        let mut lost = Vec::new();
        let is_one_file = key.is_empty() && !self.task.from.name("").ends_with('/');
        if self.carrier.route.from != StoreFamily::Directory
            || self.task.options.is_dry_run
            || is_one_file
        {
            return Ok(lost);
        }
        let ends = key.match_indices('/').map(|(slash, _)| slash + 1);
        for directory in std::iter::once(0).chain(ends).map(|end| &key[..end]) {
            let prepare = async {
                let dropped = self.prepare(file, directory).await?;
                self.carrier.route.check_losses(&dropped).map(|()| lost.extend(dropped))
            };
            self.prepared.get_or_insert_async(directory, prepare).await?;
        }
        Ok(lost)
    }

    async fn source_attributes(&self, file: &Entry, directory: &str) -> Result<Option<Attributes>> {
        let from = &self.task.from;
        if from.is_directory() {
            return attributes(from, directory).await;
        }
        // A restore changes nothing behind a link, and neither does this.
        let is_plain = !is_snapshot_of(from, &self.to)
            || self.refuse_restore_through_link(&self.to, directory).await.is_ok();
        let depth = format!("{}{directory}", from.prefix()).matches('/').count();
        let recorded = from.full_status(file).await?.attributes.filter(|_| is_plain);
        Ok(recorded.and_then(|it| it.parent(depth)))
    }

    async fn prepare(&self, file: &Entry, directory: &str) -> Result<Vec<Attribute>> {
        let Some(source) = self.source_attributes(file, directory).await? else {
            return Ok(Vec::new());
        };
        if !self.to.is_directory() {
            let is_private = !directory.is_empty() && source.is_private_directory();
            return Ok(is_private.then_some(Attribute::Permissions).into_iter().collect());
        }
        let mut mode = mode_of(&source);
        let mut wanted =
            self.carrier.route.carry(source, &StoreDefaults::default(), self.task.clock.now())?;
        let existing = attributes(&self.to, directory).await?;
        let is_restore = is_snapshot_of(&self.task.from, &self.to);
        match existing.as_ref().map(mode_of) {
            // The job's own directory may be shared, like /tmp, so only a new one is changed.
            Some(now) if directory.is_empty() && !is_restore => {
                let is_wider = now & !mode & 0o005 != 0;
                return Ok(is_wider.then_some(Attribute::Permissions).into_iter().collect());
            }
            Some(now) if !is_restore => mode = replacement_mode(now, mode) | (mode & 0o7000),
            None if mode == DEFAULT_MODE && !wanted.needs_check() => return Ok(Vec::new()),
            _ => {}
        }
        // Any other user than root needs these permissions to fill the directory.
        mode |= if is_root() { 0 } else { 0o700 };
        for (name, value) in &mut wanted.attributes.passed_on {
            if name == field::DIRECTORY_MODE {
                *value = format!("{mode:04o}");
            }
        }
        if existing.is_some_and(|it| wanted.missing_in(&it).is_empty()) {
            return Ok(Vec::new());
        }
        let key = Key::new(format!("{}{directory}", self.to.prefix()).trim_end_matches('/'))?;
        let call = EntryOperation::SetDirectory(Box::new(wanted.attributes.clone()));
        self.overlap.ensure_distinct().await?;
        match &self.to {
            Location::Mount { filesystem, caller, directory, .. } => {
                let path = Path::new(directory.mount.clone(), key);
                filesystem.writer().by_name(caller, path, call).await?
            }
            Location::Local { store, .. } => store.namespace_call(key, call).await?,
        };
        wanted.check(&attributes(&self.to, directory).await?.unwrap_or_default())
    }
}

/// Returns the attributes of a local directory, or `None` if it does not exist.
async fn attributes(location: &Location, directory: &str) -> Result<Option<Attributes>> {
    let key = Key::new(&format!("{}{directory}", location.prefix()))?;
    optional(location.look_up_attributes(key, None, Lookups::default()).await)
}

fn mode_of(directory: &Attributes) -> u16 {
    directory.directory_mode().unwrap_or(DEFAULT_MODE)
}
