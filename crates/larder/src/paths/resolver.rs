// SPDX-License-Identifier: Apache-2.0
//! Resolves a single path argument to a Larder path or a local path.
//!
//! The mount point is recognized from the kernel's mount table, without following symbolic links.
//! A plain `/mount/key` therefore costs no request, and touches no file system that could hang.

use std::{
    env,
    path::{Component, Path, PathBuf},
};

use larder_control::StatusDocument;
use larder_jobs::Namespace;
use larder_server::{
    exit::{CliError, CliResult},
    machine::larder_mount_point,
    output,
};

pub(super) const FILE: &str = "file://";

/// Resolves the path arguments of one command line.
pub(super) struct Resolver<'a> {
    status: &'a dyn Fn() -> CliResult<StatusDocument>,
    /// Fetched on first use.
    namespace: Option<Namespace>,
    /// Whether the command removes data or grants rights, so that it refuses an ambiguous path.
    is_destructive: bool,
    /// Whether a bare name has been read as relative to the working directory.
    has_relative_name: bool,
    /// The error to report if one argument is relative while another is a bare mount name.
    bare_mount: Option<String>,
}

/// Returns whether a path is explicitly local, meaning that it starts with `file://` or with a `.`
/// or `..` component. A bare `mount/key` is not, because some commands treat it as a Larder path.
pub(crate) fn is_explicitly_local(text: &str) -> bool {
    text.starts_with(FILE) || matches!(text.split('/').next(), Some("." | ".."))
}

impl<'a> Resolver<'a> {
    pub(super) fn new(
        status: &'a dyn Fn() -> CliResult<StatusDocument>,
        is_destructive: bool,
    ) -> Self {
        Self { status, namespace: None, is_destructive, has_relative_name: false, bare_mount: None }
    }

    /// Resolves an argument that can only be a Larder path.
    pub(super) fn larder_path(&mut self, text: &mut String) -> CliResult {
        let path = if text.starts_with('/') {
            self.absolute(text)?
        } else if is_explicitly_local(text) {
            Some(self.explicitly_local(text)?)
        } else if is_uri(text) {
            Some(self.namespace()?.path_of_uri(text)?)
        } else {
            self.bare(text)?
        };
        replace(text, path);
        Ok(())
    }

    /// Resolves an argument that is local unless it starts with a slash. A local path under the
    /// mount point becomes a Larder path, because jobs cannot write through the FUSE mount.
    pub(super) fn location(&mut self, text: &mut String) -> CliResult {
        if !is_local(text) {
            return self.larder_path(text);
        }
        // A bare name that does not exist may be meant as a mount, so the command refuses it.
        if is_explicitly_local(text) || Path::new(text).exists() {
            let path = self.job_path(text)?;
            replace(text, path);
        }
        Ok(())
    }

    /// Resolves a job's source and destination.
    pub(super) fn location_pair(&mut self, from: &mut String, to: &mut String) -> CliResult {
        if !is_local(from) || !is_local(to) {
            self.location(from)?;
            return self.location(to);
        }
        let paths = [self.job_path(from)?, self.job_path(to)?];
        // Next to a Larder path, `cp` would mistake a bare local name for a mount.
        let stays_bare =
            |text: &str, path: &Option<String>| path.is_none() && !is_explicitly_local(text);
        if !stays_bare(from, &paths[0]) && !stays_bare(to, &paths[1]) {
            let [source, target] = paths;
            replace(from, source);
            replace(to, target);
        }
        Ok(())
    }

    /// Resolves an argument that names a mount or a snapshot. A bare name is never relative.
    pub(super) fn mount(&mut self, text: &mut String) -> CliResult {
        if is_local(text) && !is_explicitly_local(text) { Ok(()) } else { self.larder_path(text) }
    }

    /// Resolves an argument that names a path within `mount`. A URI, or an absolute or explicitly
    /// relative path under the FUSE mount point, is converted to a Larder path. Any other argument
    /// is left as it is, relative to the mount's root.
    pub(super) fn path_in_mount(&mut self, text: &mut String, mount: &str) -> CliResult {
        let is_explicit = is_explicitly_local(text);
        if !is_explicit && is_local(text) {
            return self.check_bare_key(text, mount);
        }
        // If the working directory is unknown, it may be a removed directory of the mount.
        let is_outside = env::current_dir().is_ok_and(|it| larder_mount_point(&it).is_none());
        if is_explicit && is_outside && !is_uri(text) && self.under_mount_point(text)?.is_none() {
            return Ok(());
        }
        let mut path = text.clone();
        self.larder_path(&mut path)?;
        if first_name(&path) == mount {
            *text = path;
        } else if !text.starts_with('/') {
            return Err(CliError::usage(format!("{path} is not in the mount {mount}")));
        }
        Ok(())
    }

    /// A bare key is relative to the root of `mount`. Warns, or fails if the command removes data,
    /// when it also names something else in a working directory under the mount point.
    fn check_bare_key(&mut self, text: &str, mount: &str) -> CliResult {
        if text.is_empty() || self.under_mount_point(".")?.is_none() {
            return Ok(());
        }
        let from_root = format!("/{mount}/{text}");
        let Some(relative) = self.under_mount_point(text)? else { return Ok(()) };
        if Path::new(&relative) == Path::new(&from_root)
            || Path::new(text).symlink_metadata().is_err()
        {
            return Ok(());
        }
        let other = format!("./{text} for the path in the working directory");
        if self.is_destructive {
            let message = format!("{text} is ambiguous; write {from_root}, or {other}");
            return Err(CliError::usage(message));
        }
        output::warning(format!("{text} refers to {from_root}; write {other}"));
        Ok(())
    }

    /// Returns the Larder path of a job's local location, with a trailing slash if it is a
    /// directory. The mount point itself stays local, and the server explains why it refuses it.
    fn job_path(&mut self, text: &str) -> CliResult<Option<String>> {
        let path = self.under_mount_point(text)?.filter(|it| it != "/");
        let is_directory = || Path::new(text.strip_prefix(FILE).unwrap_or(text)).is_dir();
        Ok(path.map(|it| if !it.ends_with('/') && is_directory() { it + "/" } else { it }))
    }

    /// `/name/…` always refers to the mount `name` if there is one.
    fn absolute(&mut self, text: &str) -> CliResult<Option<String>> {
        if larder_mount_point(text.as_ref()).is_none() {
            return Ok(None);
        }
        let name = first_name(text);
        if !self.namespace()?.has_mount(name) {
            return self.under_mount_point(text);
        }
        if let Ok(Some(other)) = self.under_mount_point(text)
            && Path::new(&other) != Path::new(text)
            && self.namespace()?.has_mount(first_name(&other))
        {
            if self.is_destructive {
                return Err(CliError::usage(format!(
                    "{text} is ambiguous; write s3:/{text} for the mount {name}, or {other} for \
                     the path under the mount point"
                )));
            }
            warn(text, name, &other);
        }
        Ok(None)
    }

    fn explicitly_local(&mut self, text: &str) -> CliResult<String> {
        match self.under_mount_point(text)? {
            Some(path) => Ok(path),
            None if text.starts_with(FILE) => Ok(self.namespace()?.path_of_uri(text)?),
            None => Err(CliError::usage(format!(
                "{text} is not under Larder's mount point; write the path as /MOUNT/KEY"
            ))),
        }
    }

    /// Resolves a bare `name/…` argument. It refers to the mount `name` if that mount exists.
    /// Otherwise it is relative to the working directory, if that is under the FUSE mount point.
    /// It always is on a mount point that shows a single mount, whose name the user may not know.
    fn bare(&mut self, text: &str) -> CliResult<Option<String>> {
        if text.is_empty() || self.under_mount_point(".")?.is_none_or(|here| here == "/") {
            return Ok(None);
        }
        let name = first_name(text);
        let relative = self.under_mount_point(text)?;
        let namespace = self.namespace()?;
        let lists_mounts = namespace.mount_point.as_ref().is_some_and(|it| it.root.is_none());
        let path = if lists_mounts && namespace.has_mount(name) {
            let relative = relative.unwrap_or_default();
            let ambiguous = format!(
                "{text} is ambiguous; write /{text} for the mount {name}, or {relative} for the \
                 path in the working directory"
            );
            if Path::new(name).symlink_metadata().is_ok() {
                if self.is_destructive {
                    return Err(CliError::usage(ambiguous));
                }
                warn(text, name, &relative);
            }
            self.bare_mount = Some(ambiguous);
            None
        } else {
            self.has_relative_name = true;
            relative
        };
        match &self.bare_mount {
            Some(message) if self.has_relative_name => Err(CliError::usage(message)),
            _ => Ok(path),
        }
    }

    /// Returns the Larder path of a local path, if it is under this server's mount point.
    fn under_mount_point(&mut self, text: &str) -> CliResult<Option<String>> {
        let Some(local) = absolute(text.strip_prefix(FILE).unwrap_or(text)) else {
            return Ok(None);
        };
        let Some(point) = larder_mount_point(&local) else { return Ok(None) };
        let Some(own) = self.namespace()?.mount_point.as_ref().filter(|it| it.path == point) else {
            return Ok(None);
        };
        let invalid = |why| CliError::usage(format!("{text} {why}"));
        let below = local.strip_prefix(&point).unwrap_or(&local);
        // The name before `..` may be a symbolic link, so removing both could change the meaning.
        if below.components().any(|part| part == Component::ParentDir) {
            return Err(invalid("has `..` after a directory name; write the path without it"));
        }
        let below = below.to_str().ok_or_else(|| invalid("is not a valid UTF-8 path"))?;
        let is_directory = !below.is_empty() && (text.ends_with('/') || ends_with_dots(text));
        Ok(Some(own.larder_path(below) + if is_directory { "/" } else { "" }))
    }

    pub(super) fn namespace(&mut self) -> CliResult<&Namespace> {
        let namespace = match self.namespace.take() {
            Some(namespace) => namespace,
            None => {
                let status = (self.status)()?;
                Namespace::new(&status.mounts, status.mount_point())
            }
        };
        Ok(self.namespace.insert(namespace))
    }
}

/// Makes the path `text` absolute without accessing it. Leading `..` components can be resolved
/// exactly, because the working directory's path contains no symbolic links.
pub(crate) fn absolute(text: &str) -> Option<PathBuf> {
    let mut path = if text.starts_with('/') { PathBuf::new() } else { env::current_dir().ok()? };
    let mut parts = Path::new(text).components().filter(|it| *it != Component::CurDir).peekable();
    while parts.next_if_eq(&Component::ParentDir).is_some() {
        path.pop();
    }
    path.extend(parts);
    Some(path)
}

/// Returns whether a job reads `text` as a local path.
fn is_local(text: &str) -> bool {
    let is_store_uri = || is_uri(text) && !text.starts_with(FILE) && !Path::new(text).exists();
    !text.starts_with('/') && !is_store_uri()
}

fn is_uri(text: &str) -> bool {
    let scheme = text.split_once("://").map_or("", |(scheme, _)| scheme);
    !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

pub(super) fn ends_with_dots(text: &str) -> bool {
    matches!(text.trim_end_matches('/').rsplit('/').next(), Some("." | ".."))
}

pub(super) fn first_name(text: &str) -> &str {
    text.trim_start_matches('/').split('/').next().unwrap_or_default()
}

fn replace(text: &mut String, path: Option<String>) {
    if let Some(path) = path {
        *text = path;
    }
}

fn warn(text: &str, mount: &str, other: &str) {
    output::warning(format!(
        "{text} refers to the mount {mount}; for the path under the mount point, \
         write {other}"
    ));
}
