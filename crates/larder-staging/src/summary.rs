// SPDX-License-Identifier: Apache-2.0
//! What the other nodes of a cluster are told of a draft.

use std::sync::Arc;

use larder_core::{Attributes, UnixMillis, Version};
use serde::{Deserialize, Serialize};

use crate::{
    draft::{Draft, DraftState},
    drafts::Drafts,
    phase::Phase,
};

/// The state of a draft at one moment.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DraftSummary {
    /// See [`Draft::id`].
    pub id: u64,
    /// The URI of its file, without the endpoint.
    pub uri: String,
    /// How it differs from the stored file.
    pub stage: DraftStage,
    /// The stored version that it continues or replaces, unless its name was unused.
    pub base: Option<Version>,
    /// Its length in bytes.
    pub length: u64,
    /// Its modification time.
    pub modified: UnixMillis,
    /// The attributes that its next upload would have.
    pub attributes: Attributes,
}

/// How a draft differs from the stored file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DraftStage {
    /// The store has all its bytes.
    Saved,
    /// It has appends or edits, and the store would lose nothing by an early save.
    Edited,
    /// It is a new file. An early save would show it half-written to the store's other clients.
    New,
    /// It discards stored data, so it must not be saved before its writer has finished.
    Rewritten,
}

impl Draft {
    /// Returns how the draft differs from the stored file, or `None` if it will not be uploaded.
    pub fn current_stage(&self) -> Option<DraftStage> {
        self.lock().stage()
    }

    /// Describes the draft, unless it will not be uploaded.
    pub fn summary(&self) -> Option<DraftSummary> {
        let state = self.lock();
        let mount = self.staging.filesystem.mount(&state.path.mount).ok()?;
        Some(DraftSummary {
            id: self.id,
            uri: mount.store_uri(&state.path.key),
            stage: state.stage()?,
            base: state.target.base().cloned(),
            length: state.stat.length,
            modified: UnixMillis::from_system_time(state.stat.modified),
            attributes: state.upload_attributes(),
        })
    }
}

impl Drafts {
    /// Returns the draft with this id.
    pub fn find(&self, id: u64) -> Option<Arc<Draft>> {
        self.all().into_iter().find(|it| it.id == id)
    }
}

impl DraftState {
    fn stage(&self) -> Option<DraftStage> {
        let is_live = matches!(self.phase, Phase::Creating | Phase::Linked | Phase::Displaced);
        if !is_live || self.is_incomplete() {
            return None;
        }
        if self.bytes.are_saved() {
            return Some(DraftStage::Saved);
        }
        if self.is_truncated() || self.target.has_foreign_base() {
            // A rename may have taken it to a name at which it replaces nothing.
            let stage = self.target.base().map_or(DraftStage::New, |_| DraftStage::Rewritten);
            return (!self.is_interrupted()).then_some(stage);
        }
        // Several nodes may have created one log, and only saves put their lines in order.
        let is_log = self.edits.appended > self.bytes.saved.max(self.edits.inherited);
        Some(if self.target.stored().is_some() || is_log {
            DraftStage::Edited
        } else {
            DraftStage::New
        })
    }
}
