// SPDX-License-Identifier: Apache-2.0
//! The types of the last files that were renamed. An editor that saves moves the file aside and
//! writes a new one of its name, which is to have the same type.
//!
//! One lock, held for a look at a short list.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

use larder_core::Path;

const REMEMBERED: usize = 32;

/// By the names that they had, the last first.
#[derive(Debug, Default)]
pub(crate) struct FormerTypes(Mutex<VecDeque<(Path, String)>>);

impl FormerTypes {
    pub(crate) fn note(&self, path: &Path, kind: &str) {
        let mut types = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        types.truncate(REMEMBERED - 1);
        types.push_front((path.clone(), kind.to_owned()));
    }

    pub(crate) fn take(&self, path: &Path) -> Option<String> {
        let mut types = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = types.iter().position(|(known, _)| known == path)?;
        types.remove(at).map(|(_, kind)| kind)
    }
}
