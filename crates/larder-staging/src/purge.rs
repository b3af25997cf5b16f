// SPDX-License-Identifier: Apache-2.0
//! Purges staged data. Copies made for readers are erased. Written files may be the only copy of
//! their data, so they are reported instead.

use std::{fs, sync::atomic::Ordering};

use larder_core::{Path, Result};
use larder_multipart::uploads_in;

use crate::{
    StagingBacklog,
    backlog::StagingArea,
    journal::renames_in,
    kept::{list_kept, sweep_kept_in},
    queue::{Losses, left_names},
    staging::{failed, label_of, labelled_in, records_in, remove},
};

impl StagingBacklog {
    /// Erases the reader copies whose paths match `covers`. Returns the number of bytes erased, and
    /// the matching written files that remain. Blocks.
    pub fn purge(&self, covers: impl Fn(&Path) -> bool) -> Result<(u64, Vec<String>)> {
        let uploads = uploads_in(&self.uploads).into_iter().map(|upload| upload.path);
        let mut names: Vec<_> = uploads.filter(&covers).map(|it| it.to_string()).collect();
        let mut bytes = 0;
        for area in self.areas() {
            let (erased, written) = area.purge(&covers)?;
            bytes += erased;
            names.extend(written);
        }
        names.sort();
        names.dedup();
        Ok((bytes, names))
    }
}

impl StagingArea {
    fn purge(&self, covers: impl Fn(&Path) -> bool) -> Result<(u64, Vec<String>)> {
        let mut bytes = 0;
        for copy in self.drafts.iter().flat_map(|it| it.staging.copies.below(&covers)) {
            copy.is_purged.store(true, Ordering::SeqCst);
            bytes += copy.file.metadata().map_or(0, |metadata| metadata.len());
            copy.set_length(0)?;
            remove(&label_of(&copy.path));
        }
        if self.drafts.is_none() {
            // The copies of a previous process. Adoption treats a missing one as purged.
            for (data, _) in labelled_in(&self.directory).filter(|(_, path)| covers(path)) {
                bytes += fs::metadata(&data).map_or(0, |metadata| metadata.len());
                larder_atomic_file::remove_if_exists(&data).map_err(|it| failed(&data, it))?;
                remove(&label_of(&data));
            }
        }
        let drafts = self.drafts.iter().flat_map(|it| it.all());
        let mut written: Vec<Path> = drafts
            .filter(|it| matches!(it.source(), crate::DataSource::Staged(_)))
            // A closed file that the store has is already being removed.
            .filter(|it| it.is_open() || !it.is_saved())
            .map(|it| it.path())
            .collect();
        written.extend(records_in(&self.directory).map(|(path, _)| path));
        // A kept file's note contains its name and outlives it, so remove orphaned notes.
        sweep_kept_in(&self.directory);
        written.extend(left_names(&self.directory).filter_map(|it| it.path?.parse().ok()));
        written.extend(Losses::read(&self.directory).paths().into_iter().flatten());
        let kept = list_kept(&self.directory);
        written.extend(kept.iter().filter_map(|it| Some(it.origin.as_ref()?.path.clone())));
        written.extend(renames_in(&self.directory).flat_map(|it| [it.from, it.to]));
        let mut names: Vec<_> =
            written.iter().filter(|it| covers(it)).map(Path::to_string).collect();
        // Also report kept files whose original path is unknown, because any of them could match
        // the purge.
        let unknown = kept.iter().filter(|it| it.origin.is_none());
        names.extend(unknown.map(|it| it.local_path.display().to_string()));
        Ok((bytes, names))
    }
}
