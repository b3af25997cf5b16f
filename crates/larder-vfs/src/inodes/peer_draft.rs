// SPDX-License-Identifier: Apache-2.0
//! The version of an inode that shows another node's draft.
//!
//! Such an inode is an [`super::Inode::File`], so that the inode table, the open files and the
//! mount journal treat it like a stored version, and it can become one while programs have it open.
//! Its version names the draft and the node that has it.

use larder_coordination::PeerDraft;
use larder_core::{FileStatus, Version};

const PREFIX: &str = "larder-draft:";

/// Identifies a draft on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerDraftId {
    pub(crate) holder: u64,
    pub(crate) draft: u64,
}

impl PeerDraftId {
    /// Returns the draft that `status` describes, or `None` for a stored version.
    pub(crate) fn of(status: &FileStatus) -> Option<Self> {
        let (holder, draft) = status.version.as_str().strip_prefix(PREFIX)?.split_once(':')?;
        Some(Self { holder: holder.parse().ok()?, draft: draft.parse().ok()? })
    }
}

/// Returns the metadata with which an inode shows `draft`.
pub(crate) fn status_of_peer_draft(PeerDraft { holder, report }: &PeerDraft) -> FileStatus {
    let summary = &report.summary;
    FileStatus {
        length: summary.length,
        version: Version::new(format!("{PREFIX}{holder}:{}", summary.id)),
        modified: summary.modified,
        attributes: Some(Box::new(summary.attributes.clone())),
        execute_bits: 0,
    }
}
