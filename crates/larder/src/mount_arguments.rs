// SPDX-License-Identifier: Apache-2.0
//! Command-line definition of `larder mount`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use larder_server::exit::{CliError, CliResult};

/// Mount a store on a directory, or manage a server's mounts.
///
/// `larder mount URI DIR` starts a server of its own in the background, which ends when DIR is
/// unmounted. The subcommands change the mounts of a running server, on all nodes.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct MountArgs {
    #[command(subcommand)]
    change: Option<MountCommand>,
    /// Location in a store, such as s3://bucket/prefix.
    uri: Option<String>,
    /// Existing, empty directory in which its files appear.
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Options as in fstab, separated by commas: `ro`, `allow_other`, `uid=USER`, `gid=GROUP`,
    /// `write_back`, `cache=SIZE`, `cache=DIR[:SIZE]`, `config=FILE`, and any setting of a mount,
    /// such as `endpoint=URL`, `profile=NAME` or `anonymous`.
    #[arg(short, long, value_name = "LIST")]
    options: Vec<String>,
    /// Ignore unknown options, as `mount -s` does.
    #[arg(short = 's', hide = true)]
    is_sloppy: bool,
    /// Check the options but do not mount, as `mount -f` does.
    #[arg(short = 'f', hide = true)]
    is_fake: bool,
}

/// What `larder mount` is asked to do.
#[derive(Debug)]
pub(crate) enum MountRequest {
    /// Change or list the mounts of a running server.
    Change(MountCommand),
    /// Start a server for one store.
    Standalone(StandaloneArgs),
}

/// The arguments of `larder mount URI DIR`.
#[derive(Debug)]
pub(crate) struct StandaloneArgs {
    pub(crate) uri: String,
    pub(crate) directory: PathBuf,
    pub(crate) options: Vec<String>,
    pub(crate) is_sloppy: bool,
    pub(crate) is_fake: bool,
}

impl MountArgs {
    /// Returns whether these are the arguments of a subcommand.
    pub(crate) fn is_change(&self) -> bool {
        self.change.is_some()
    }

    /// Tells the two forms of the command apart.
    pub(crate) fn into_request(self) -> CliResult<MountRequest> {
        let Self { change, uri, directory, options, is_sloppy, is_fake } = self;
        match (change, uri, directory) {
            (Some(change), None, None) if options.is_empty() => Ok(MountRequest::Change(change)),
            (None, Some(uri), Some(directory)) if uri.contains("://") => {
                let arguments = StandaloneArgs { uri, directory, options, is_sloppy, is_fake };
                Ok(MountRequest::Standalone(arguments))
            }
            _ => Err(CliError::usage(
                "expected a URI and a directory, as in `larder mount s3://bucket ./data`, or one \
                 of the subcommands add, set, remove and list",
            )),
        }
    }
}

/// Manage mounts while Larder runs. Changes apply to all nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum MountCommand {
    /// Test a store on every node, then mount it.
    Add {
        /// Name of the mount, or * for every bucket of a store.
        name: String,
        /// Location in the store, such as s3://bucket/prefix or file:///directory.
        uri: String,
        #[command(flatten)]
        settings: MountSettings,
    },
    /// Change a mount that no running node's configuration defines.
    Set {
        /// Name of the mount.
        name: String,
        /// Point the mount to this location.
        uri: Option<String>,
        #[command(flatten)]
        settings: MountSettings,
        /// Restore the default of a setting. May be repeated.
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
    },
    /// Remove a mount that no running node's configuration defines. Its files stay in the store.
    Remove {
        /// Name of the mount.
        name: String,
        /// Remove it even if files wait for their upload. They stay on local disk.
        #[arg(long)]
        force: bool,
    },
    /// List this node's mounts, and where each is defined.
    List,
}

/// The settings that `mount add` and `mount set` change.
#[derive(Debug, Args)]
pub(crate) struct MountSettings {
    /// Allow files to be written, replaced and removed.
    #[arg(long)]
    pub(crate) writable: bool,
    /// Declare that all nodes see the same files in a directory or at a loopback endpoint.
    #[arg(long)]
    pub(crate) shared: bool,
    /// Give any setting of a mount table, such as freshness=10m. May be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Do not test the store, and do not check for files that wait for their upload.
    #[arg(long)]
    pub(crate) force: bool,
}
