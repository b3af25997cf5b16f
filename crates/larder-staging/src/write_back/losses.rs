// SPDX-License-Identifier: Apache-2.0
//! The queued changes that were given up. Their programs saw them succeed, so the next flush of
//! their directory fails.
//!
//! Until then, each has a file `NUMBER.lost` with its path in the staging directory, so that a
//! restart does not hide it.

use std::{
    fs,
    path::{Path as LocalPath, PathBuf},
};

use larder_core::{Error, Path, Result};
use parking_lot::Mutex;

/// The file extension of a loss.
pub(crate) const LOSS: &str = "lost";

#[derive(Debug)]
pub(crate) struct Losses(Mutex<Vec<Loss>>);

#[derive(Debug)]
struct Loss {
    path: Path,
    file: PathBuf,
}

impl Losses {
    /// Reads the losses that earlier processes have not reported.
    pub(crate) fn read(directory: &LocalPath) -> Self {
        let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
        let losses = files.filter(|it| it.extension().is_some_and(|it| it == LOSS));
        let read = |file: PathBuf| {
            Some(Loss { path: serde_json::from_slice(&fs::read(&file).ok()?).ok()?, file })
        };
        Self(Mutex::new(losses.filter_map(read).collect()))
    }

    /// Records that the change of `path` in the local file `staged` will not reach the store.
    pub(crate) fn record(&self, staged: &LocalPath, path: &Path) {
        let file = staged.with_extension(LOSS);
        if let Err(error) = fs::write(&file, serde_json::to_vec(path).unwrap_or_default()) {
            tracing::warn!(%path, %error, "failed to record that a queued file was set aside");
        }
        self.0.lock().push(Loss { path: path.clone(), file });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Fails if there are losses at or below `top`, and forgets them.
    pub(super) fn report(&self, top: &Path) -> Result<()> {
        let losses = Vec::from_iter(self.0.lock().extract_if(.., |it| top.covers(&it.path)));
        for Loss { path, file } in &losses {
            if let Err(error) = larder_atomic_file::remove_if_exists(file) {
                tracing::warn!(%path, %error, "failed to record that a loss was reported");
            }
        }
        let files = match losses.as_slice() {
            [] => return Ok(()),
            [only] => only.path.to_string(),
            [first, others @ ..] => format!("{} and {} more", first.path, others.len()),
        };
        Err(Error::unavailable(format!(
            "the queued change of {files} has not reached the store; the log says why, and `larder \
             status --verbose` shows the files that were set aside"
        )))
    }
}
