// SPDX-License-Identifier: Apache-2.0
//! Content types of recently renamed files. Editors save by renaming the file and writing a new one
//! under the old name, which should get the same content type.
//!
//! Locking: one mutex guards a short list, and is held only to search or update it.

use std::collections::VecDeque;

use larder_core::Path;
use parking_lot::Mutex;

const CAPACITY: usize = 32;

/// Content types by previous path, most recent first.
#[derive(Debug, Default)]
pub(crate) struct RecentContentTypes(Mutex<VecDeque<(Path, String)>>);

impl RecentContentTypes {
    pub(crate) fn insert(&self, path: &Path, kind: &str) {
        let mut types = self.0.lock();
        types.truncate(CAPACITY - 1);
        types.push_front((path.clone(), kind.to_owned()));
    }

    pub(crate) fn take(&self, path: &Path) -> Option<String> {
        let mut types = self.0.lock();
        let at = types.iter().position(|(known, _)| known == path)?;
        types.remove(at).map(|(_, kind)| kind)
    }
}
