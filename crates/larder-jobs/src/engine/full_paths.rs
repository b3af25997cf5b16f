// SPDX-License-Identifier: Apache-2.0
//! Makes the full paths in a job's patterns and file list relative to its directory, and rejects
//! those that name a place outside it. This happens once, before the job is recorded, so all nodes
//! select the same files, whatever their mount points.
//!
//! A leading slash also anchors a pattern at the job's directory, so `/lake/a` has two readings.
//! It is anchored if the job's directory contains a directory `lake`, and a full path otherwise.
//! A job that removes files fails where the wrong reading could remove more.

use std::{collections::HashMap, mem};

use larder_core::{Error, MountPoint, Result};
use larder_protocol::wire::job::JobKind;
use larder_ufs::location::redact_credentials;

use crate::{
    Jobs, Namespace,
    engine::{listed_directories::expand_directories, scheduler::Scheduler, start::JobSpec},
    location::{directory::Location, local::canonicalize_existing},
    select::{
        pattern::Pattern,
        spellings::{PathInJob, Spellings, may_be_full_path},
    },
    task::context::user,
};

/// The option that a pattern or a name came from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Include,
    Exclude,
    ListedFile,
}

struct PathResolver {
    locations: Vec<Location>,
    spellings: Spellings,
    removes_files: bool,
    /// Whether the job's directories contain each subdirectory that has been looked up.
    subdirectories: HashMap<String, bool>,
}

/// Returns whether a job removes files from its source or its destination.
pub fn removes_files(work: &JobKind) -> bool {
    match work {
        JobKind::Copy(copy) => copy.moves || copy.removes_extra.is_some(),
        other => matches!(other, JobKind::Remove { .. }),
    }
}

impl Jobs {
    /// Returns the mounts and the FUSE mount point of this node.
    pub fn namespace(&self) -> Namespace {
        Namespace::new(&self.0.filesystem.mounts(), self.0.mountpoint.get().cloned())
    }
}

impl Scheduler {
    /// Returns `spec` without full paths.
    ///
    /// Fails with `Invalid` if one is ambiguous or outside the job.
    pub(crate) async fn resolve_full_paths(&self, uid: u32, mut spec: JobSpec) -> Result<JobSpec> {
        let options = &mut spec.options;
        if options.include.is_empty() && options.exclude.is_empty() && !spec.has_full_paths {
            return Ok(spec);
        }
        let mut resolver = self.path_resolver(uid, &spec.work).await?;
        options.include = resolver.resolve_all(&options.include, Role::Include).await?;
        options.exclude = resolver.resolve_all(&options.exclude, Role::Exclude).await?;
        options.exclude.iter().try_for_each(|it| resolver.refuse_embedded_path(it))?;
        if let Some(files) = spec.files.as_mut().filter(|_| spec.has_full_paths) {
            let paths = resolver.resolve_all(files, Role::ListedFile).await?;
            let keys = paths.iter().map(|path| path.strip_prefix("./").unwrap_or(path));
            *files = keys.filter(|key| !key.is_empty()).map(str::to_owned).collect();
            if files.is_empty() {
                let message = "--files-from names only the job's directory; list the files in it";
                return Err(Error::invalid(message));
            }
            if matches!(spec.work, JobKind::Load { .. }) {
                *files = expand_directories(&resolver.locations[0], mem::take(files)).await?;
            }
        }
        Ok(spec)
    }

    async fn path_resolver(&self, uid: u32, work: &JobKind) -> Result<PathResolver> {
        let mut mount_points = Vec::new();
        if let Some(point) = self.mountpoint.get() {
            for path in [point.path.clone(), canonicalize_existing(&point.path).await] {
                mount_points.push(MountPoint { path, ..point.clone() });
            }
        }
        mount_points.retain(|it| it.path.is_absolute());
        let mut spellings = Spellings::new(self.filesystem.mounts(), mount_points);
        let mut locations = Vec::new();
        let (_, names) = work.command_line();
        for name in names {
            let location = Location::open(name, &self.filesystem, &user(uid), &self.seams)?;
            spellings.add_directory(location.mount(), &location.uri());
            locations.push(location);
        }
        let removes_files = removes_files(work);
        Ok(PathResolver { locations, spellings, removes_files, subdirectories: HashMap::new() })
    }
}

impl PathResolver {
    async fn resolve_all(&mut self, entries: &[String], role: Role) -> Result<Vec<String>> {
        let mut resolved = Vec::with_capacity(entries.len());
        for text in entries {
            if !may_be_full_path(text) {
                resolved.push(text.clone());
            } else if let Some(anchored) = self.as_anchored(text, role).await? {
                resolved.push(anchored);
            } else {
                resolved.extend(self.as_full_path(text, role)?);
            }
        }
        Ok(resolved)
    }

    /// Returns what to record for `text`, if its leading slash stands for the job's directory.
    async fn as_anchored(&mut self, text: &str, role: Role) -> Result<Option<String>> {
        if !text.starts_with('/') {
            return Ok(None);
        }
        // This form has one meaning, even in a retry after the subdirectory is gone.
        let anchored = format!(".{text}");
        let path = self.spellings.normalize(text);
        let in_job = self.spellings.find(&path).next().map(|it| it.prefix);
        let Some(prefix) = in_job.or_else(|| self.spellings.larder_root_of(&path)) else {
            return Ok(Some(if role == Role::ListedFile { anchored } else { text.to_owned() }));
        };
        let is_inside = in_job.is_some();
        let is_above =
            self.locations.iter().any(|it| it.name("").starts_with(&format!("{prefix}/")));
        // Ignore files are full of lines such as `/logs/`, and a mount may have that name.
        let may_mean_job = self.removes_files && (is_inside || is_above);
        if is_one_name(text) && !may_mean_job {
            return Ok(Some(anchored));
        }
        // The filter spares both readings of an exclude that starts with the job's own path.
        let spares_both = self.locations.iter().any(|it| it.name("") == prefix);
        let prefix = prefix.to_owned();
        let is_anchored = self.has_subdirectory(prefix.trim_matches('/')).await?;
        let is_risky = match role {
            Role::Exclude if is_anchored => !spares_both,
            Role::Exclude => is_one_name(text),
            // `rm -r /lake --include /lake/` must not remove the whole mount once an earlier run
            // has removed the subdirectory `lake`.
            Role::Include => is_anchored || is_one_name(&prefix),
            Role::ListedFile => is_anchored,
        };
        if self.removes_files && is_inside && is_risky {
            let relative = self.as_full_path(text, role)?.join("' and '");
            let problem = format!(
                "is ambiguous; write '{relative}' if it is a full path, or '{anchored}' if it \
                 starts at the job's directory"
            );
            return Err(role.error(text, &problem));
        }
        Ok(is_anchored.then_some(anchored))
    }

    /// Returns the relative form of a full path. An exclude gets one for each of its meanings.
    fn as_full_path(&self, text: &str, role: Role) -> Result<Vec<String>> {
        let path = self.spellings.normalize(text);
        if let Some(bucket) = self.spellings.ambiguous_bucket(&path) {
            let problem = format!(
                "is ambiguous: {bucket} is both a mount and a bucket of a store; write it as \
                 /MOUNT/KEY"
            );
            return Err(role.error(text, &problem));
        }
        let mut relative = Vec::new();
        for PathInJob { directory, rest, .. } in self.spellings.find(&path) {
            if rest.split('/').any(|name| name == "..") {
                return Err(role.error(text, "contains `..`; write the path without it"));
            }
            relative.push(match role {
                Role::ListedFile => format!("./{directory}{rest}"),
                _ if rest.is_empty() => format!("./{}**", globset::escape(directory)),
                _ => format!("./{}{rest}", globset::escape(directory)),
            });
            if role != Role::Exclude {
                break;
            }
        }
        if relative.is_empty() {
            let names: Vec<_> = self.locations.iter().map(|it| it.name("")).collect();
            let problem = format!(
                "is not inside {}; remove it, or write it as ./PATH, relative to the job's \
                 directory",
                names.join(" or ")
            );
            return Err(role.error(text, &problem));
        }
        Ok(relative)
    }

    /// Rejects an exclude in which quotes, spaces, braces or a comma hide a full path.
    fn refuse_embedded_path(&self, text: &str) -> Result<()> {
        let is_hidden = |part: &String| {
            let is_uri = may_be_full_path(part) && !part.starts_with('/');
            is_uri || self.spellings.mount_point_of(part).is_some()
        };
        let alternatives = text.strip_prefix('{').and_then(|rest| rest.split('}').next());
        let is_in_braces = alternatives.is_some_and(|it| it.split(',').any(may_be_full_path));
        if (is_in_braces && self.removes_files)
            || Pattern::parse(text)?.corrections().iter().any(is_hidden)
        {
            let problem = "contains a full path; give each by itself, without quotes or braces";
            return Err(Role::Exclude.error(text, problem));
        }
        Ok(())
    }

    async fn has_subdirectory(&mut self, key: &str) -> Result<bool> {
        if let Some(exists) = self.subdirectories.get(key) {
            return Ok(*exists);
        }
        let mut exists = false;
        for location in &self.locations {
            exists = exists || location.has_below(key).await?;
        }
        self.subdirectories.insert(key.to_owned(), exists);
        Ok(exists)
    }
}

impl Role {
    fn error(self, text: &str, problem: &str) -> Error {
        let option = match self {
            Self::Include => "--include",
            Self::Exclude => "--exclude",
            Self::ListedFile => "the --files-from entry",
        };
        // A URL may carry a password or a signature.
        let shown = match text.split_once('?') {
            Some((url, _)) if url.contains("://") => url,
            _ => text,
        };
        Error::invalid(format!("{option} '{}' {problem}", redact_credentials(shown)))
    }
}

/// Returns whether `path` has the form `/name`, `/name/`, `/name/*` or `/name/**`.
fn is_one_name(path: &str) -> bool {
    !path.trim_end_matches('*').trim_matches('/').contains('/')
}
