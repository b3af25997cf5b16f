// SPDX-License-Identifier: Apache-2.0
//! Renames a file that the store does not have yet, without a request. Such a rename
//! does not `publish` its file: the upload stays in the queue, or is left to the close.

use std::sync::Arc;

use larder_client::write::Precondition;
use larder_core::{Result, Version, optional};
use larder_staging::{Draft, NewName, name_conflict};

use super::{file::content_type_of, state::Renames};
use crate::{
    names::EntryLocation,
    request::{current_grant, current_request},
};

impl Renames {
    /// The caller holds the draft's operation lock.
    pub(super) async fn rename_locally(
        &self,
        draft: &Arc<Draft>,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
    ) -> Result<()> {
        draft.check_complete()?;
        if let Some(replaced) = self.attributes_at(to).await {
            draft.inherit_encryption(&replaced);
            if let Some(content_type) = content_type_of(&replaced) {
                draft.set_content_type(Some(content_type));
            }
        }
        let replaced = to.drafts.get(&to.file);
        if let Some(replaced) = &replaced {
            draft.inherit_delay(replaced);
        }
        self.context.requests.record_moved(current_request(), None);
        // The replaced draft keeps its record until this one's names it, or a crash would lose it.
        let rename = async {
            let name = match self.stored_version_at(to).await? {
                Some(_) if only_if.is_some() => return Err(name_conflict(&to.file)),
                None if only_if.is_some() => NewName::Unused,
                version => NewName::Replacing(version),
            };
            draft.rename_locally(&current_grant(), to.file.clone(), name, replaced.as_deref())?;
            to.drafts.on_renamed(draft, &from.file);
            Ok(())
        };
        self.replacing(to, rename).await
    }

    /// Asks the store only if the cached lookup finds a file.
    async fn stored_version_at(&self, at: &EntryLocation<'_>) -> Result<Option<Version>> {
        if optional(self.resolver.resolve_stored(at).await)?.is_none() {
            return Ok(None);
        }
        Ok(optional(self.namespace.revalidated_status(&at.file).await)?.map(|it| it.version))
    }
}
