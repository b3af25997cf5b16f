// SPDX-License-Identifier: Apache-2.0
//! Rewrites path arguments to `/mount/key` before a command runs, so that commands also accept
//! `s3://mount/key`, a mount's store URI, and paths under the FUSE mount point.
//!
//! This module selects the arguments that are paths, and `resolver` decides what each path means.
//! An argument that is already valid keeps its meaning.

pub(crate) mod filters;
mod resolver;

use larder_control::StatusDocument;
use larder_core::SnapshotName;
use larder_server::exit::{CliError, CliResult};

use crate::{
    arguments::{Command, Copy, Explain, Free, Load, PathArg, Purge, Sync, Verify},
    cache_arguments::RulesCommand::{Remove, Set},
    job_arguments::JobArgs,
    key_arguments::{KeyArgs, KeysCommand},
    snapshot_arguments::SnapshotCommand,
    table_arguments::LoadArgs,
};
use resolver::{Resolver, ends_with_dots, first_name};
pub(crate) use resolver::{absolute, is_explicitly_local};

/// Rewrites the path arguments of `command`. The `status` callback queries the server. It is called
/// only if an argument is a URI or refers to a location on a Larder FUSE mount.
pub(crate) fn resolve(
    command: &mut Command,
    status: &dyn Fn() -> CliResult<StatusDocument>,
) -> CliResult {
    let resolver = &mut Resolver::new(status, is_destructive(command));
    match command {
        Command::Ls(it) => resolver.larder_path(&mut it.path),
        Command::Cat(it) => resolver.larder_path(&mut it.path),
        Command::Bench(it) => resolver.larder_path(&mut it.path),
        Command::Rm(it) => resolver.larder_path(&mut it.path),
        Command::Stat(PathArg { path })
        | Command::Rules { change: Some(Remove(PathArg { path })) }
        | Command::Purge(Purge { path, .. })
        | Command::Load(LoadArgs { job: Load { path, .. }, .. })
        | Command::Free(Free { path, .. })
        | Command::Explain(Explain { path, .. }) => resolver.larder_path(path),
        Command::Put(it) => {
            // `put --recursive` can copy to a local `file://` directory.
            if it.target.starts_with("file://") {
                let has_slash = it.target.ends_with('/');
                resolver.location(&mut it.target)?;
                if it.recursive && !has_slash {
                    remove_slash(&mut it.target);
                }
            } else {
                resolver.larder_path(&mut it.target)?;
            }
            backup_directory(resolver, &mut it.choose)
        }
        Command::Cp(it) | Command::Mv(it) => copy(resolver, it),
        Command::Sync(it) => {
            resolver.location_pair(&mut it.from, &mut it.to)?;
            backup_directory(resolver, &mut it.choose)
        }
        Command::Verify(Verify { from, to: Some(to), .. }) => resolver.location_pair(from, to),
        Command::Verify(Verify { from: path, .. }) | Command::Check(Load { path, .. }) => {
            resolver.location(path)
        }
        Command::Flush { path } => path.iter_mut().try_for_each(|it| resolver.larder_path(it)),
        Command::Pins(it) => it.release.iter_mut().try_for_each(|it| resolver.larder_path(it)),
        Command::Rules { change: Some(Set(it)) } => resolver.larder_path(&mut it.path),
        Command::Snapshot(it) => snapshot(resolver, it),
        Command::Keys(KeysCommand::Add { key, .. }) => directories(resolver, key, &mut []),
        Command::Keys(KeysCommand::Set(it)) => directories(resolver, &mut it.key, &mut it.revoke),
        Command::Up(_)
        | Command::Stop(_)
        | Command::Status { .. }
        | Command::Top { .. }
        | Command::Locks
        | Command::Reload
        | Command::Advise
        | Command::Restart(_)
        | Command::Keep(_)
        | Command::Csi(_)
        | Command::ImportJournal(_)
        | Command::Jobs(_)
        | Command::Cache(_)
        | Command::Leave
        | Command::Rules { change: None }
        | Command::Forget { .. }
        | Command::Mount(_)
        | Command::Keys(_)
        | Command::Config(_)
        | Command::Doctor(_)
        | Command::Completions { .. }
        | Command::Man { .. } => Ok(()),
    }
}

fn directories(resolver: &mut Resolver, key: &mut KeyArgs, revoked: &mut [String]) -> CliResult {
    for path in key.read.iter_mut().chain(&mut key.write) {
        resolver.larder_path(path)?;
        let mount = first_name(path);
        let namespace = resolver.namespace()?;
        let may_exist = namespace.has_root() || namespace.has_mount(mount);
        if !may_exist && !key.allow_unknown_mounts && !mount.is_empty() {
            return Err(CliError::usage(format!(
                "{path} can match nothing, because there is no mount {mount}; correct it, or add \
                 --allow-unknown-mounts"
            )));
        }
    }
    revoked.iter_mut().try_for_each(|it| resolver.larder_path(it))
}

fn is_destructive(command: &Command) -> bool {
    matches!(
        command,
        Command::Rm(_)
            | Command::Mv(_)
            | Command::Sync(Sync { delete: true, .. })
            | Command::Purge(_)
            | Command::Keys(_)
            | Command::Snapshot(SnapshotCommand::Restore { .. })
    )
}

/// Resolves the arguments of `cp` and `mv`. A bare `name/key` is treated as a Larder path, unless
/// the other argument is explicitly local.
fn copy(resolver: &mut Resolver, options: &mut Copy) -> CliResult {
    let Copy { from, to, recursive, detach, choose, .. } = options;
    // Only a copy with a local side runs a single file as a job, which these options need.
    let is_file_job = !*recursive && (*detach || choose.reject_if_set("").is_err());
    if is_file_job && is_explicitly_local(from) && to.starts_with('/') {
        resolver.larder_path(to)?;
    } else if is_explicitly_local(from) || is_explicitly_local(to) {
        // As with local paths, `cp -r` adds the source's name only after a typed slash, and never
        // for `.`. A slash that resolving has added must not change that.
        let adds_name = to.ends_with('/') && !ends_with_dots(from);
        resolver.location_pair(from, to)?;
        if *recursive && !adds_name {
            remove_slash(to);
        }
    } else {
        resolver.larder_path(from)?;
        resolver.larder_path(to)?;
    }
    backup_directory(resolver, choose)
}

/// Removes one trailing slash, unless it stands for a root or an empty name.
fn remove_slash(path: &mut String) {
    if path.len() > 1 && path.ends_with('/') && !path.ends_with("//") {
        path.pop();
    }
}

fn backup_directory(resolver: &mut Resolver, options: &mut JobArgs) -> CliResult {
    options.backup_dir.iter_mut().try_for_each(|directory| resolver.location(directory))
}

/// Resolves the arguments of a snapshot command. Bare mount names, and bare paths, which are
/// relative to the mount's root, are left unchanged regardless of the working directory.
fn snapshot(resolver: &mut Resolver, command: &mut SnapshotCommand) -> CliResult {
    match command {
        SnapshotCommand::Create { mount, path, .. } => {
            resolver.mount(mount)?;
            resolver.path_in_mount(path, first_name(mount))
        }
        SnapshotCommand::Restore { snapshot, path, .. } => {
            resolver.mount(snapshot)?;
            let first = SnapshotName::encode_user_input(first_name(snapshot));
            resolver.path_in_mount(path, SnapshotName::origin_in(&first).unwrap_or(&first))
        }
        SnapshotCommand::Diff { old, new, .. } => {
            resolver.mount(old)?;
            resolver.mount(new)
        }
        SnapshotCommand::List { mount: name, .. }
        | SnapshotCommand::Show { snapshot: name, .. }
        | SnapshotCommand::Verify { snapshot: name, .. }
        | SnapshotCommand::Remove { snapshot: name, .. } => resolver.mount(name),
    }
}
