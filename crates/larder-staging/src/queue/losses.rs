// SPDX-License-Identifier: Apache-2.0
//! The changes that were given up: files that were set aside, and queued changes that can't be
//! made. Their programs may not have noticed, so the next barrier that covers one fails.
//!
//! A restart must not hide a loss until then. The note of a file that was set aside says whether it
//! has been reported. Any other loss has a file `NUMBER.lost` with its path.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path as LocalPath, PathBuf},
};

use larder_atomic_file::remove_if_exists;
use larder_client::filesystem::{Barrier, BarrierKind};
use larder_core::{Error, Path, Result};
use parking_lot::Mutex;

use crate::kept_note::{KeptNote, NOTE, is_kept_file_removed};

/// The file extension of a loss.
pub(crate) const LOSS: &str = "lost";

#[derive(Debug)]
pub(crate) struct Losses(Mutex<Vec<Loss>>);

#[derive(Debug)]
struct Loss {
    /// `None` if it is unknown. Every barrier then covers the loss.
    path: Option<Path>,
    /// The note or the `.lost` file.
    file: PathBuf,
    /// Whether its program was told that the change had succeeded.
    was_acknowledged: bool,
    /// The barriers that have met it, and after which it still counts.
    met: BTreeSet<BarrierKind>,
}

impl Losses {
    /// Reads the losses that no barrier has reported.
    pub(crate) fn read(directory: &LocalPath) -> Self {
        let files = fs::read_dir(directory).into_iter().flatten().flatten();
        Self(Mutex::new(files.filter_map(|it| Loss::read(it.path())).collect()))
    }

    /// Records that the change of `path` in the local file `staged` will not reach the store.
    pub(crate) fn record(&self, staged: &LocalPath, path: &Path) {
        self.write(staged, Some(path.clone()));
    }

    /// Like [`Self::record`], for a change whose path is unreadable.
    pub(crate) fn record_unknown(&self, staged: &LocalPath) {
        self.write(staged, None);
    }

    /// Like [`Self::record`], for a file that was set aside with the `note` in `file`.
    pub(crate) fn record_kept(&self, file: PathBuf, note: KeptNote) {
        self.insert(Loss::kept(file, note));
    }

    fn write(&self, staged: &LocalPath, path: Option<Path>) {
        let file = staged.with_extension(LOSS);
        if let Err(error) = fs::write(&file, serde_json::to_vec(&path).unwrap_or_default()) {
            tracing::warn!(%error, "failed to record that a change was given up");
        }
        self.insert(Loss::new(path, file));
    }

    fn insert(&self, loss: Loss) {
        let mut losses = self.0.lock();
        losses.retain(|it| it.file != loss.file);
        losses.push(loss);
    }

    /// Returns the paths of the losses, where known.
    pub(crate) fn paths(&self) -> Vec<Option<Path>> {
        let mut losses = self.0.lock();
        losses.retain(|it| !it.is_resolved());
        losses.iter().map(|it| it.path.clone()).collect()
    }

    /// Fails if there are losses that `barrier` must report, and records that it has.
    pub(super) fn report(&self, barrier: &Barrier) -> Result<()> {
        let is_covered = |loss: &Loss| loss.path.as_ref().is_none_or(|it| barrier.covers(it, None));
        let mut reported = Vec::new();
        self.0.lock().retain_mut(|loss| {
            if !is_covered(loss) {
                return true;
            }
            if loss.is_resolved() {
                return false;
            }
            reported.extend(loss.tell(barrier.kind).then(|| loss.path.clone()));
            barrier.kind != BarrierKind::Flush
        });
        failure(&reported)
    }

    /// Like [`Self::report`], for the losses that have left no file behind.
    pub(super) fn report_unkept(&self) -> Result<()> {
        let mut losses = self.0.lock();
        let unkept = Vec::from_iter(losses.extract_if(.., |it| !it.has_note()));
        unkept.iter().for_each(Loss::record_report);
        failure(&Vec::from_iter(unkept.into_iter().map(|it| it.path)))
    }
}

impl Loss {
    fn new(path: Option<Path>, file: PathBuf) -> Self {
        Self { path, file, was_acknowledged: true, met: BTreeSet::new() }
    }

    fn kept(file: PathBuf, note: KeptNote) -> Self {
        Self { was_acknowledged: note.was_queued, ..Self::new(Some(note.origin.path), file) }
    }

    fn read(file: PathBuf) -> Option<Self> {
        match file.extension()?.to_str()? {
            LOSS => Some(Self::new(serde_json::from_slice(&fs::read(&file).ok()?).ok(), file)),
            NOTE => {
                KeptNote::read(&file).filter(|it| it.is_unreported).map(|it| Self::kept(file, it))
            }
            _ => None,
        }
    }

    fn has_note(&self) -> bool {
        self.file.extension().is_some_and(|it| it == NOTE)
    }

    /// Returns whether the file that was set aside is gone, because somebody has dealt with it.
    fn is_resolved(&self) -> bool {
        self.has_note() && is_kept_file_removed(&self.file)
    }

    /// Returns whether a barrier of this kind fails because of the loss.
    fn tell(&mut self, kind: BarrierKind) -> bool {
        match kind {
            BarrierKind::Flush => {
                self.record_report();
                true
            }
            BarrierKind::PeerFlush(_) => self.met.insert(kind),
            BarrierKind::Marker(node) => {
                let is_known = self.met.contains(&BarrierKind::PeerFlush(node));
                self.was_acknowledged && !is_known && self.met.insert(kind)
            }
            BarrierKind::Removal => false,
            BarrierKind::Stop => {
                self.met.insert(kind);
                false
            }
            BarrierKind::Exit => !self.met.contains(&BarrierKind::Stop),
        }
    }

    fn record_report(&self) {
        let recorded: io::Result<()> = match self.has_note() {
            true => KeptNote::read(&self.file)
                .map_or(Ok(()), |it| KeptNote { is_unreported: false, ..it }.write(&self.file)),
            false => remove_if_exists(&self.file),
        };
        if let Err(error) = recorded {
            tracing::warn!(%error, "failed to record that a loss was reported");
        }
    }
}

/// Fails unless the list of lost `paths` is empty.
fn failure(paths: &[Option<Path>]) -> Result<()> {
    let Some((first, others)) = paths.split_first() else { return Ok(()) };
    let first = first.as_ref().map_or_else(|| "a file".to_owned(), Path::to_string);
    let more =
        if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Err(Error::unavailable(format!(
        "the change of {first}{more} has not reached the store; the log says why, and `larder \
         status --verbose` shows the files that were set aside"
    ))
    .permanent())
}
