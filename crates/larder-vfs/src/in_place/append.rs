// SPDX-License-Identifier: Apache-2.0
//! Finds the end of a file for `O_APPEND`. The kernel's offset misses what other nodes have added.

use larder_staging::{DataSource, Draft, Succession};

use crate::{changes::WriteArgs, request::Request, vfs::Vfs};

impl Vfs {
    /// Returns whether a write needs [`Self::write_offset`].
    pub(crate) fn may_be_behind(&self, draft: &Draft, args: WriteArgs) -> bool {
        self.is_shared
            && !args.is_writeback
            && (!draft.has_unsaved_data() || (args.is_append && args.offset != draft.stat().length))
    }

    /// Brings `draft` up to date, and returns where to write `bytes`; `None` for its end.
    pub(crate) async fn write_offset(
        &self,
        request: Request,
        draft: &Draft,
        args: WriteArgs,
        bytes: &[u8],
    ) -> Option<u64> {
        if let Some(offset) = self.requests.repeated(request.id) {
            return Some(offset);
        }
        if !self.is_shared || args.is_writeback {
            return Some(args.offset);
        }
        // If this fails, the upload's precondition reports a conflict.
        if !draft.has_unsaved_data() {
            let least = if args.is_append { Succession::Overwritten } else { Succession::Edited };
            _ = self.follow(draft.number, least).await;
        }
        (!args.is_append || (request.id.is_resent() && ends_with(draft, args.offset, bytes)))
            .then_some(args.offset)
    }
}

/// Returns whether a previous process has appended `bytes` at `offset`.
fn ends_with(draft: &Draft, offset: u64, bytes: &[u8]) -> bool {
    let (DataSource::Staged(staged), mut end) = (draft.source(), vec![0; bytes.len() + 1]) else {
        return false;
    };
    draft.has_unsaved_data()
        && staged.read(&mut end, offset).is_ok_and(|count| end[..count] == *bytes)
}
