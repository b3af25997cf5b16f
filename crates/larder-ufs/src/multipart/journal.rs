// SPDX-License-Identifier: Apache-2.0
//! An on-disk journal of the multipart uploads that this process started, so that they can be
//! aborted after a crash. Uploads started by S3 clients are never recorded.
//!
//! Each upload is one file with three newline-separated fields: bucket, upload id and object key.
//! Its name begins with a random number that identifies the process.
//!
//! The scratch objects of a probe in progress are recorded too, so that they can be removed. Such a
//! file has two lines: `probe` and the bucket, then the key.

use std::{
    fs::DirEntry,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::Duration,
};

use larder_core::{Error, Random, Result, RetryPolicy};
use tokio::fs;

/// Retries of an abort that nobody waits for. They outlast an outage of about an hour.
pub(crate) const BACKGROUND_ABORT_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_secs(1), Duration::from_secs(60)).with_retries_max(64);

/// Identifies this process. A process id would not: it is reused, and survives `exec`.
static PROCESS: LazyLock<u64> = LazyLock::new(|| Random::new().next());

/// The journal of multipart uploads to one bucket.
#[derive(Debug)]
pub(crate) struct UploadJournal {
    directory: PathBuf,
    bucket: String,
    /// The start of the names of this process's entries.
    own_prefix: String,
    random: Random,
}

/// A multipart upload recorded in the journal.
#[derive(Debug)]
pub(crate) struct UploadJournalEntry {
    file: PathBuf,
    pub(crate) upload: String,
    pub(crate) name: String,
}

/// A probe recorded in the journal.
#[derive(Debug)]
pub(crate) struct ProbeJournalEntry {
    file: PathBuf,
    /// The key of its scratch object.
    pub(crate) name: String,
}

impl UploadJournal {
    pub(crate) fn new(directory: &Path, bucket: String) -> Self {
        let own_prefix = format!("{:016x}-", *PROCESS);
        Self { directory: directory.to_owned(), bucket, own_prefix, random: Random::new() }
    }

    /// Records an upload. If this fails, the upload must not proceed.
    pub(crate) async fn record(&self, name: &str, upload: &str) -> Result<UploadJournalEntry> {
        let file = self.write(format!("{}\n{upload}\n{name}", self.bucket)).await?;
        Ok(UploadJournalEntry { file, upload: upload.to_owned(), name: name.to_owned() })
    }

    /// Records a probe that is about to create the scratch object `name`.
    pub(crate) async fn record_probe(&self, name: &str) -> Result<ProbeJournalEntry> {
        let file = self.write(self.probe_heading() + name).await?;
        Ok(ProbeJournalEntry { file, name: name.to_owned() })
    }

    fn probe_heading(&self) -> String {
        format!("probe {}\n", self.bucket)
    }

    async fn write(&self, text: String) -> Result<PathBuf> {
        let file = self.directory.join(format!("{}{:016x}", self.own_prefix, self.random.next()));
        let written = async {
            fs::create_dir_all(&self.directory).await?;
            fs::write(&file, text).await
        };
        let failed = |error| {
            Error::unavailable("failed to record the upload in the state directory")
                .with_source(error)
        };
        written.await.map_err(failed)?;
        Ok(file)
    }

    /// Returns the uploads left by an earlier process. The uploads of this process are in flight,
    /// through another mount of the bucket or with this mount's previous settings.
    pub(crate) fn leftovers(&self) -> Vec<UploadJournalEntry> {
        self.files_of_earlier_processes().into_iter().filter_map(|it| self.read(it)).collect()
    }

    /// Returns the probes that an earlier process did not finish.
    pub(crate) fn leftover_probes(&self) -> Vec<ProbeJournalEntry> {
        let read = |file: PathBuf| {
            let text = std::fs::read_to_string(&file).ok()?;
            let name = text.strip_prefix(&self.probe_heading())?.to_owned();
            Some(ProbeJournalEntry { file, name })
        };
        self.files_of_earlier_processes().into_iter().filter_map(read).collect()
    }

    /// An empty file is removed instead. Its process was killed while it wrote the entry.
    fn files_of_earlier_processes(&self) -> Vec<PathBuf> {
        let Ok(files) = std::fs::read_dir(&self.directory) else { return Vec::new() };
        let is_own = |it: &DirEntry| it.file_name().to_string_lossy().starts_with(&self.own_prefix);
        let earlier = files.flatten().filter(|it| !is_own(it)).map(|it| it.path());
        let (empty, entries): (Vec<_>, _) =
            earlier.partition(|it| it.metadata().is_ok_and(|it| it.len() == 0));
        empty.into_iter().for_each(|it| _ = std::fs::remove_file(it));
        entries
    }

    fn read(&self, file: PathBuf) -> Option<UploadJournalEntry> {
        let text = std::fs::read_to_string(&file).ok()?;
        let (upload, name) =
            text.strip_prefix(&self.bucket)?.strip_prefix('\n')?.split_once('\n')?;
        Some(UploadJournalEntry { upload: upload.to_owned(), name: name.to_owned(), file })
    }
}

/// Returns the full object keys of all uploads recorded in `directory`.
pub fn journaled_uploads(directory: &Path) -> Vec<String> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let texts = files.filter_map(|entry| std::fs::read_to_string(entry.path()).ok());
    texts.filter_map(|text| Some(text.splitn(3, '\n').nth(2)?.to_owned())).collect()
}

impl UploadJournalEntry {
    /// Removes the entry after the upload has been completed or aborted.
    pub(crate) async fn remove(&self) {
        if let Err(error) = fs::remove_file(&self.file).await {
            // A leftover entry is harmless: the next start will find that the upload no longer
            // exists.
            tracing::debug!(%error, "failed to remove upload journal entry");
        }
    }
}

impl ProbeJournalEntry {
    /// Removes the entry after the probe has cleaned up.
    pub(crate) async fn remove(&self) {
        if let Err(error) = fs::remove_file(&self.file).await {
            tracing::debug!(%error, "failed to remove the journal entry of a probe");
        }
    }
}

/// Holds the upload journal once it has been enabled.
pub(crate) type JournalCell = std::sync::OnceLock<Arc<UploadJournal>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_form_of_a_probe_entry_is_read_and_is_no_upload() {
        let directory = tempfile::tempdir().expect("a directory");
        let name = ".snapshots-of-larder/probe-00000000000000ab";
        std::fs::write(directory.path().join("1-2"), format!("probe s3/one\n{name}")).unwrap();
        let [one, other] = ["s3/one", "s3/other"]
            .map(|bucket| UploadJournal::new(directory.path(), bucket.into()));
        assert_eq!(one.leftover_probes()[0].name, name);
        assert!(other.leftover_probes().is_empty());
        assert!(one.leftovers().is_empty() && journaled_uploads(directory.path()).is_empty());
    }

    #[test]
    fn an_entry_that_a_kill_has_left_empty_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let entry = directory.path().join("1-2");
        std::fs::write(&entry, "").unwrap();
        assert!(UploadJournal::new(directory.path(), "s3/one".into()).leftovers().is_empty());
        assert!(!entry.exists());
    }

    #[tokio::test]
    async fn unfinished_uploads_are_listed_per_bucket() {
        let directory = tempfile::tempdir().expect("a directory");
        let [one, other] = ["s3/one", "s3/other"]
            .map(|bucket| UploadJournal::new(directory.path(), bucket.into()));
        assert!(one.leftovers().is_empty());
        let ended = one.record("a", "u1").await.expect("written");
        one.record("b\nc", "u2").await.expect("written");
        other.record("d", "u3").await.expect("written");
        ended.remove().await;
        let reopened = UploadJournal::new(directory.path(), "s3/one".into());
        assert!(reopened.leftovers().is_empty(), "this process is still uploading");
        let next_process = UploadJournal { own_prefix: "next-".into(), ..reopened };
        let left: Vec<_> =
            next_process.leftovers().into_iter().map(|it| (it.upload, it.name)).collect();
        assert_eq!(left, [("u2".to_owned(), "b\nc".to_owned())]);
    }
}
