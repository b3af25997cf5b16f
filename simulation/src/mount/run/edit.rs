// SPDX-License-Identifier: Apache-2.0
//! Edits on the second node's mount, which the descriptors of the first must see.

use std::rc::Rc;

use rustix::fs::OFlags;

use super::{Checked, Run};
use crate::{
    kernel::Kernel,
    step::{Call, Content, Name},
};

impl Run {
    /// The races cover the files that are skipped here: unsaved ones, and open links.
    pub(super) fn edit(&mut self, name: Name, offset: Option<usize>, content: Content) -> Checked {
        let files = &self.model.files;
        let is_settled = |at: &usize| {
            !files[*at].is_unsaved
                && !files[*at].is_conditional
                && files.iter().all(|it| it.follows.is_none())
        };
        let Some(at) = self.model.file_at(name).filter(is_settled) else { return Ok(()) };
        let mut other = Kernel::new(Rc::clone(&self.cluster.nodes[1]));
        for call in
            [Call::Open(0, name, OFlags::RDWR), Call::Write(0, offset, content), Call::Close(0)]
        {
            self.cluster
                .run(other.call(call))
                .map_err(|error| format!("{call:?} of the edit: {error}"))?;
        }
        other.evict();
        let file = &mut self.model.files[at];
        let start = offset.unwrap_or(file.data.len());
        file.data.resize(file.data.len().max(start + content.length), 0);
        file.data[start..][..content.length].copy_from_slice(&content.bytes());
        // A `chmod` that is not saved yet may lose against the edit.
        (file.began_empty, file.mode) = (false, None);
        // A descriptor that has not seen the edit when the file is replaced never will.
        let descriptors = self.model.descriptors.into_iter().enumerate();
        descriptors
            .filter(|(_, descriptor)| descriptor.is_some_and(|it| it.file == at))
            .try_for_each(|(fd, _)| self.call(Call::Read(fd)))
    }
}
