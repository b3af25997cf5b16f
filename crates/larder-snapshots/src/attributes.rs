// SPDX-License-Identifier: Apache-2.0
//! Adds to a manifest entry the attributes that a stat omits: tags, ACL, owner and extended
//! attributes. A local directory that has files has no entry, so they record its attributes. Nor
//! has a symbolic link, so the files that it leads to record it.

use larder_core::{
    Attribute, Attributes, ErrorKind, Key, Result,
    attribute::{Lookups, field},
    link::EntryOperation,
    optional,
};
use larder_ufs::mount::MountedStore;
use quick_cache::sync::Cache;

use crate::{link::RecordedLink, manifest::ManifestEntry, parents};

/// Maximum number of directories whose attributes are remembered.
const DIRECTORIES_MAX: usize = 1_024;

pub(crate) struct AttributeRecorder<'a> {
    store: &'a MountedStore,
    /// The prefix under which the store has the files.
    root: &'a str,
    /// The snapshot's directory, or `None` if the store keeps no modes of directories.
    path: Option<&'a str>,
    /// An object's ACL costs a request even if it is private, so only `--keep` records it.
    records_acl: bool,
    directories: Cache<String, Attributes>,
    private_parents: Cache<String, Vec<(String, String)>>,
    parent_links: Cache<String, Option<RecordedLink>>,
}

impl<'a> AttributeRecorder<'a> {
    pub(crate) fn new(
        store: &'a MountedStore,
        root: &'a str,
        path: Option<&'a str>,
        records_acl: bool,
    ) -> Self {
        Self {
            store,
            root,
            path,
            records_acl,
            directories: Cache::new(DIRECTORIES_MAX),
            private_parents: Cache::new(DIRECTORIES_MAX),
            parent_links: Cache::new(DIRECTORIES_MAX),
        }
    }

    pub(crate) async fn complete(&self, entry: &mut ManifestEntry) -> Result<()> {
        let Some(mut attributes) = entry.status.attributes.clone() else { return Ok(()) };
        let key = entry.key.as_str();
        let tags = attributes.has(Attribute::Tags);
        if !(self.store.is_directory() && key.ends_with('/')) {
            let lookups = Lookups { tags, acl: self.records_acl, is_edit: false, is_bulk: true };
            attributes.absorb(&self.look_up(key, lookups).await?);
        }
        let parents = key.match_indices('/').filter(|_| self.store.is_directory());
        for (depth, (slash, _)) in (1..).zip(parents) {
            let look_up = self.look_up(&key[..=slash], Lookups::default());
            let parent = self.directories.get_or_insert_async(&key[..=slash], look_up).await?;
            let name = |name| format!("{}{depth}:{name}", field::PARENT);
            attributes
                .passed_on
                .extend(parent.passed_on.into_iter().map(|(field, value)| (name(field), value)));
        }
        attributes.passed_on.extend(self.private_parents(key).await?);
        if self.store.is_directory()
            && let Some(link) = self.first_link(key).await?
        {
            link.apply_to(&mut attributes);
        }
        entry.status.attributes = Some(attributes);
        Ok(())
    }

    /// Returns the fields that record the private parents of `key` which have no entry.
    async fn private_parents(&self, key: &str) -> Result<Vec<(String, String)>> {
        let mut fields = Vec::new();
        let Some(path) = self.path else { return Ok(fields) };
        let lists_markers = !self.store.is_directory() && !self.store.has_unlisted_markers();
        let ends = std::iter::once(0).chain(key.match_indices('/').map(|(slash, _)| slash + 1));
        let unlisted = ends.take_while(|end| !lists_markers || *end < path.len().max(1));
        for (depth, end) in unlisted.enumerate() {
            let parent = format!("{}{}", self.root, &key[..end]);
            let record = parents::record(self.store, &parent, depth);
            fields.extend(self.private_parents.get_or_insert_async(&parent, record).await?);
        }
        Ok(fields)
    }

    async fn first_link(&self, key: &str) -> Result<Option<RecordedLink>> {
        for parent in key.match_indices('/').map(|(slash, _)| &key[..slash]) {
            let link = self.parent_links.get_or_insert_async(parent, self.link(parent)).await?;
            if link.is_some() {
                return Ok(link);
            }
        }
        if key.is_empty() || key.ends_with('/') { Ok(None) } else { self.link(key).await }
    }

    async fn link(&self, key: &str) -> Result<Option<RecordedLink>> {
        let stored = Key::from_stored(&format!("{}{key}", self.root))?;
        let found = optional(self.store.namespace_call(stored, EntryOperation::ReadLink).await)?;
        Ok(found.unwrap_or_default().first().map(|link| RecordedLink::new(key, link)))
    }

    async fn look_up(&self, key: &str, lookups: Lookups) -> Result<Attributes> {
        let key = Key::from_stored(&format!("{}{key}", self.root))?;
        match self.store.look_up_attributes(&key, None, lookups).await {
            // A file that is gone by now is reported as changed.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Attributes::default()),
            found => found,
        }
    }
}

/// Returns whether a local file is protected by one of its parents, which its copy does not share.
pub(crate) fn has_private_parent(entry: &ManifestEntry) -> bool {
    let parent = |depth| entry.status.attributes.as_ref()?.parent(depth);
    (1..).map_while(parent).any(|it| it.is_private_directory())
}
