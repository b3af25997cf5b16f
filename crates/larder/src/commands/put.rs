// SPDX-License-Identifier: Apache-2.0
//! `larder put FILE… TARGET`: uploads local files to a mount.
//!
//! Symbolic links are followed, as with `cp -rL`. Files that cannot be uploaded are reported and do
//! not stop the others.

use std::{
    collections::HashSet,
    fs::Metadata,
    iter::successors,
    os::unix::fs::MetadataExt,
    path::{Path as Directory, PathBuf},
    sync::Arc,
};

use futures::stream;
use indicatif::ProgressBar;
use larder_core::{Clock, Error, ErrorKind, FileStatus, RetryPolicy};
use larder_server::{
    exit::{CliError, CliResult, Exit},
    output::Format,
};
use tokio::io::{AsyncReadExt as _, Take};

use super::batch::{run_batch, target};
use super::{
    follow::JobSubmission, locations::resolve_options, single_file::resolve_target,
    transfer::TransferBar,
};
use larder_control::{
    ControlClient, ControlError, DirectoryIdentity,
    job::{CopySpec, JobKind},
    socket_path,
};

use crate::arguments::Put;

/// Maximum number of directory symlinks followed along one path, the same limit as in a `file://`
/// mount. Without a limit, directories that link to each other would yield practically endless
/// paths.
const LINKS_MAX: usize = 8;

/// The permissions of a file whose store records none.
const DEFAULT_MODE: u32 = 0o644;

/// Explains which directory uploads accept job options.
const REQUIRES_SERVER_ACCESS: &str =
    "apply only to directories that the server can access while running as the same user";

/// A file or directory tree to upload.
struct Upload {
    from: PathBuf,
    to: String,
    /// The directory in which it was found.
    parent: Option<Arc<Ancestor>>,
}

/// A file or a directory that the command line names.
struct Source {
    upload: Upload,
    is_directory: bool,
}

/// A directory and its chain of ancestors, used to detect symlink loops.
struct Ancestor {
    device: u64,
    inode: u64,
    /// How many directories in the chain were entered through a symbolic link.
    links: usize,
    /// The permissions of those who can enter the whole chain. An upload by this command writes no
    /// directories, so the modes of the files must keep the others out.
    mode_mask: u32,
    parent: Option<Arc<Self>>,
}

pub(super) async fn run(state: &Directory, options: &Put, format: Format) -> CliResult {
    let Put { sources, target: to, detach, choose, .. } = options;
    // A single directory is uploaded *as* the target rather than into it, so that the command is
    // idempotent.
    let is_tree = matches!(&sources[..], [one] if one.is_dir());
    let to = &if is_tree { to.clone() } else { resolve_target(state, to).await };
    let found = check_sources(options, to)?;
    if found.iter().any(|it| !it.is_directory || job(state, &it.upload).is_none()) {
        choose.reject_if_set(REQUIRES_SERVER_ACCESS)?;
    }
    let choice = resolve_options(choose)?;
    let files = choose.files()?;
    let mut report = choose.create_report()?;
    let mut client_uploads = Vec::new();
    let mut outcome = Ok(());
    for Source { upload, is_directory } in found {
        let Some((work, seen)) = job(state, &upload).filter(|_| is_directory) else {
            client_uploads.push(Ok(upload));
            continue;
        };
        let seen = Some(seen);
        let missing = "no files to upload";
        let job = JobSubmission { state, work, seen, choose, missing, detach: *detach, format };
        let done = match job.submit(choice.clone(), files.clone()).await {
            // The server sees a different file system, for example in a container.
            Err(ControlError::Error(error)) if error.kind() == ErrorKind::Unsupported => {
                choose.reject_if_set(REQUIRES_SERVER_ACCESS)?;
                client_uploads.push(Ok(upload));
                continue;
            }
            Ok(started) => job.watch(started, report.as_mut()).await,
            Err(refusal) => Err(refusal.into()),
        };
        outcome = outcome.and(done);
    }
    if let Some(report) = report {
        report.finish()?;
    }
    if client_uploads.is_empty() {
        return outcome;
    }
    let state: Arc<Directory> = state.into();
    let uploads = stream::iter(UploadWalker(client_uploads));
    let written = run_batch(format, "no files to upload", uploads, |upload, bar| {
        let state = Arc::clone(&state);
        async move {
            let written = write(&state, &upload, bar).await;
            (upload.to, written)
        }
    });
    outcome.and(written.await)
}

/// Checks that the sources exist and can be uploaded to `to`, and gives each its target.
fn check_sources(options: &Put, to: &str) -> CliResult<Vec<Source>> {
    let Put { sources, recursive, .. } = options;
    if sources.len() > 1 && !to.ends_with('/') {
        let message = format!("to upload several files into {to}, add a trailing slash: {to}/");
        return Err(CliError::usage(message));
    }
    let mut found = Vec::new();
    let mut targets = HashSet::new();
    for source in sources {
        let name = source.file_name().unwrap_or_default();
        let to = target(to, name.to_str().ok_or_else(|| invalid_name(source))?);
        if !targets.insert(to.clone()) {
            let message =
                format!("two of the files would be uploaded to {to}; upload them separately");
            return Err(CliError::usage(message));
        }
        let metadata = std::fs::metadata(source).map_err(|error| unreadable(source, &error))?;
        if metadata.is_dir() && !recursive {
            let shown = source.display();
            let message =
                format!("{shown} is a directory; upload it with `larder put --recursive`");
            return Err(CliError::usage(message));
        }
        let upload = Upload { from: source.clone(), to, parent: None };
        found.push(Source { upload, is_directory: metadata.is_dir() });
    }
    Ok(found)
}

/// Builds a copy job in which the server reads the local directory directly. Returns `None` if the
/// server runs as another user.
fn job(state: &Directory, upload: &Upload) -> Option<(JobKind, DirectoryIdentity)> {
    let runs_as = std::fs::metadata(socket_path(state)).ok()?.uid();
    if runs_as != rustix::process::geteuid().as_raw() {
        return None;
    }
    let seen = DirectoryIdentity::from_path(&upload.from.canonicalize().ok()?).ok()?;
    let from = format!("file://{}/", seen.path.to_str()?.trim_end_matches('/'));
    let to = format!("{}/", upload.to.trim_end_matches('/'));
    Some((JobKind::Copy(CopySpec { from, to, ..CopySpec::default() }), seen))
}

/// The upload has no precondition, so it can be repeated even if the store may have executed it.
const RETRIES: RetryPolicy = RetryPolicy::THROTTLED_WRITE.only_if(Error::is_transient);

/// Uploads one file, and again from its start after a transient failure of the store.
async fn write(state: &Directory, upload: &Upload, bar: ProgressBar) -> CliResult<u64> {
    let clock = Clock::system();
    let mut backoff = RETRIES.backoff();
    let mut file = open(upload).await?;
    let metadata = file.get_ref().metadata().await.map_err(|it| unreadable(&upload.from, &it))?;
    let mode = metadata.mode() & upload.parent.as_ref().map_or(0o777, |it| it.mode_mask);
    let octal = format!("{mode:o}");
    let mut query = vec![("path", upload.to.as_str())];
    query.extend((mode != DEFAULT_MODE).then_some(("mode", octal.as_str())));
    let mut bar = TransferBar::new(state, &upload.to, bar, file.limit());
    loop {
        let length = file.limit();
        let put = ControlClient::connect(state).await?.put::<FileStatus>("/v1/file", &query, file);
        match bar.follow(|report| report.sent_bytes, put).await {
            Ok(_) => return Ok(length),
            Err(ControlError::Error(error)) if backoff.wait(&error, &clock).await => {
                file = open(upload).await?;
            }
            Err(refusal) => return Err(refusal.into()),
        }
    }
}

/// Opens a regular file, limited to its current length.
async fn open(upload: &Upload) -> CliResult<Take<tokio::fs::File>> {
    let failed = |error: std::io::Error| unreadable(&upload.from, &error);
    let irregular = || {
        let shown = upload.from.display();
        let message =
            format!("{shown} is not a regular file; save its content to a file and upload that");
        CliError::usage(message)
    };
    let metadata = tokio::fs::metadata(&upload.from).await.map_err(failed)?;
    if !metadata.is_file() {
        // Opening a pipe could block forever.
        return Err(irregular());
    }
    let mut file = tokio::fs::File::open(&upload.from).await.map_err(failed)?;
    let length = file.metadata().await.map_err(failed)?.len();
    // Files in /proc have content but report a length of zero.
    if length == 0 && file.read(&mut [0]).await.map_err(failed)? > 0 {
        return Err(irregular());
    }
    Ok(file.take(length))
}

fn invalid_name(path: &Directory) -> CliError {
    let message = format!("the name of {} is not valid UTF-8, which keys must be", path.display());
    CliError::usage(message)
}

fn unreadable(path: &Directory, error: &std::io::Error) -> CliError {
    let exit = match error.kind() {
        std::io::ErrorKind::NotFound => Exit::NotFound,
        std::io::ErrorKind::PermissionDenied => Exit::Denied,
        _ => Exit::Failed,
    };
    let shown = path.display();
    let message = match path.read_link() {
        Ok(target) if exit == Exit::NotFound => {
            format!("{shown} is a dangling symbolic link to {}", target.display())
        }
        _ => format!("failed to read {shown}: {error}"),
    };
    CliError::new(exit, message)
}

/// Iterates over all files in and under a stack of pending uploads.
struct UploadWalker(Vec<CliResult<Upload>>);

impl Iterator for UploadWalker {
    type Item = CliResult<Upload>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let next = self.0.pop()?;
            let found = next.as_ref().ok().and_then(|next| std::fs::metadata(&next.from).ok());
            let (Ok(next), Some(metadata)) = (&next, found.filter(Metadata::is_dir)) else {
                // If the file is unreadable, the upload reports why.
                return Some(next);
            };
            if let Err(failure) = self.enter(next, &metadata) {
                return Some(Err(failure));
            }
        }
    }
}

impl UploadWalker {
    fn enter(&mut self, directory: &Upload, metadata: &Metadata) -> CliResult {
        let Upload { from, to, parent } = directory;
        let device = metadata.dev();
        let inode = metadata.ino();
        let refused = |why| CliError::failed(format!("{} {why}", from.display()));
        let mut outer = successors(parent.as_deref(), |inner| inner.parent.as_deref());
        if outer.any(|outer| (outer.device, outer.inode) == (device, inode)) {
            return Err(refused("is a symbolic link to one of its own parent directories"));
        }
        let links =
            parent.as_ref().map_or(0, |parent| parent.links) + usize::from(from.is_symlink());
        if links > LINKS_MAX {
            return Err(refused("is reached through too many symbolic links"));
        }
        let mode_mask = parent.as_ref().map_or(0o777, |parent| parent.mode_mask)
            & (0o700 | ((metadata.mode() & 0o011) * 0o7));
        let ancestor = Ancestor { device, inode, links, mode_mask, parent: parent.clone() };
        let parent = Some(Arc::new(ancestor));
        let failed = |error: std::io::Error| unreadable(from, &error);
        let to = to.trim_end_matches('/');
        for entry in std::fs::read_dir(from).map_err(failed)? {
            self.0.push(entry.map_err(failed).and_then(|entry| {
                let from = entry.path();
                let name = entry.file_name().into_string().map_err(|_| invalid_name(&from))?;
                Ok(Upload { from, to: format!("{to}/{name}"), parent: parent.clone() })
            }));
        }
        Ok(())
    }
}
