// SPDX-License-Identifier: Apache-2.0
//! Command-line definition. The doc comments become the `--help` text and the man pages.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use larder_server::{
    global_arguments::{ArgSources, GlobalArgs},
    max_delete::MaxDelete,
    override_arguments::Overrides,
    server_arguments::Up,
};

use crate::{help, job_arguments::JobArgs, stop_arguments::StopArgs};

/// A decentralized cache and data access layer for object stores and file systems.
///
/// `larder up` serves mounts over S3, HTTP and FUSE. Most other commands talk to that server
/// through the control socket in its state directory.
#[derive(Debug, Parser)]
#[command(name = "larder", version, propagate_version = true, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) everywhere: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start the server.
    ///
    /// Serves the mounts over S3, HTTP and FUSE until `larder stop`, SIGTERM or SIGINT.
    Up(Box<Up>),
    Stop(StopArgs),
    /// Show who holds and waits for locks and names, on all nodes.
    ///
    /// Lists the flock and fcntl locks of the programs on a cluster's FUSE mounts, and the names
    /// that are being created, saved, removed or renamed. A node on its own leaves file locks to
    /// the kernel, so use lslocks there.
    Locks,
    /// Apply changes of the configuration file without a restart.
    ///
    /// Prints what was applied, and what needs a restart. Exits with 2 if the file is invalid,
    /// which changes nothing, and with 1 if a change failed. SIGHUP reloads too.
    Reload,
    Restart(crate::commands::RestartArgs),
    Keep(crate::commands::KeepArgs),
    Csi(crate::commands::CsiArgs),
    ImportJournal(crate::import_arguments::ImportJournalArgs),
    /// Show whether all is well, on one screen.
    ///
    /// Prints the overall health and any problems first, then the endpoints, mounts and nodes.
    /// Problems do not change the exit code.
    Status {
        /// Show every problem, mount, node, cache directory and rule, and the oldest uploads.
        #[arg(long, short, conflicts_with = "since")]
        verbose: bool,
        /// Show cluster-wide statistics for this period instead, such as 1h or 7d (at most 31d).
        #[arg(long, value_name = "TIME")]
        since: Option<String>,
    },
    /// Show what causes cache misses, and what slow reads waited for.
    ///
    /// Ranks prefixes, access keys and clients across all nodes.
    Top {
        /// Period to report on, such as 1h or 7d (at most 31d).
        #[arg(long, value_name = "TIME", default_value = "1h")]
        since: String,
    },
    /// Estimate the savings of a smaller or larger cache.
    ///
    /// Covers half, twice and four times the cache size, from reads sampled since startup.
    Advise,
    /// Measure reads of your data, and name what limits them.
    ///
    /// Reads a sample of PATH directly from the store, then cold and warm through the running
    /// server. Says first how much it will fetch. Uses only free cache space for cold reads, and
    /// writes to the store only with `--write`.
    Bench(crate::bench_arguments::BenchArgs),
    /// List a directory, or all mounts with `/`.
    Ls(Ls),
    /// Show a file's metadata.
    ///
    /// Revalidates it with the store if the mount's freshness setting requires that.
    Stat(PathArg),
    /// Print a file to stdout.
    Cat(Cat),
    /// Upload local files to a writable mount.
    ///
    /// `--detach` and the options of jobs need directories that the server sees, as your user.
    Put(Put),
    /// Copy a file, or a directory with `--recursive`.
    ///
    /// Most filters, copy options and job options need `--recursive` or a local path.
    Cp(Copy),
    /// Move a file, or a directory with `--recursive`.
    ///
    /// Most filters, copy options and job options need `--recursive` or a local path.
    Mv(Copy),
    /// Remove a file, or a directory with `--recursive`.
    ///
    /// Filters and job options, except `--dry-run`, need `--recursive`.
    Rm(Remove),
    /// Wait until the store has the files that write-back has queued.
    ///
    /// Exits with 6 if an upload fails, or a file has been set aside since the last flush.
    Flush {
        /// File or directory, as `/mount/key` [default: all that this node has queued].
        path: Option<String>,
    },
    /// Load a file, a directory or a table into the cache.
    Load(crate::table_arguments::LoadArgs),
    /// Copy new and changed files from one directory to another.
    ///
    /// Removes nothing without `--delete`.
    Sync(Sync),
    /// Compare two directories, or verify checksums.
    ///
    /// Compares by name, size and checksum, and by content if those are inconclusive.
    Verify(Verify),
    /// List, watch, pause, resume or stop background jobs.
    Jobs(Jobs),
    /// Evict a file or directory from the cache.
    ///
    /// Files in the store are not affected. Pinned files need --unpin.
    Free(Free),
    /// List, add, drain or resume cache directories.
    #[command(subcommand)]
    Cache(crate::cache_arguments::CacheCommand),
    /// Take this node out of the cluster.
    ///
    /// Hands its cached data over to the other nodes, then shuts it down.
    Leave,
    /// Remove permanently lost nodes from the cluster.
    ///
    /// Key changes and purges then no longer need their confirmation. Live nodes cannot be removed.
    Forget {
        /// Node ID as shown by `larder status`, a prefix of the ID, or the node's address.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Show how much of a file or directory is cached, and why.
    Explain(Explain),
    /// List or release the pins that loads and rules have made.
    Pins(crate::cache_arguments::PinsArgs),
    /// List or change quotas, priorities and other rules by path.
    Rules {
        #[command(subcommand)]
        change: Option<crate::cache_arguments::RulesCommand>,
    },
    /// Manage snapshots: named, read-only versions of a mount.
    #[command(subcommand)]
    Snapshot(crate::snapshot_arguments::SnapshotCommand),
    /// Find corrupt, empty and duplicate files.
    ///
    /// Also finds files that are inconsistent with others in their directory.
    Check(Load),
    Mount(crate::mount_arguments::MountArgs),
    /// Manage named access keys and their policies.
    #[command(subcommand)]
    Keys(crate::key_arguments::KeysCommand),
    /// Erase the cached data and metadata of a path, on all nodes.
    ///
    /// Removes the cached data and metadata of a file or directory, and prints a receipt. Files in
    /// the store are not affected. Exits with 1 if a snapshot keeps copies of them.
    Purge(Purge),
    /// Validate, show, document or import the configuration.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Diagnose problems and suggest fixes.
    ///
    /// Checks this machine, the configuration and the stores; if a server is running, with its
    /// settings and credentials. Exits with 1 if a check fails.
    Doctor(crate::doctor_arguments::DoctorArgs),
    /// Generate shell completions.
    Completions {
        /// Shell to generate completions for.
        shell: clap_complete::Shell,
    },
    /// Generate man pages.
    ///
    /// Writes all pages to a directory, or prints the main page to stdout.
    Man {
        /// Output directory, created if it does not exist.
        directory: Option<PathBuf>,
        /// Print the reference of all commands as Markdown instead.
        #[arg(long, conflicts_with = "directory")]
        markdown: bool,
    },
}

/// Arguments of commands that take a single Larder path.
#[derive(Debug, Args)]
pub(crate) struct PathArg {
    /// Path in a mount, as `/mount/key`.
    pub(crate) path: String,
}

/// Arguments of `purge`.
#[derive(Debug, Args)]
pub(crate) struct Purge {
    /// File or directory, as `/mount/key`.
    pub(crate) path: String,
    /// Succeed even if snapshots keep copies of the files, or can't be checked.
    #[arg(long)]
    pub(crate) ignore_snapshots: bool,
}

/// Arguments of `explain`.
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// File to explain, as `/mount/key`.
    pub(crate) path: String,
    /// Explain permissions instead of caching: show which actions this named key may perform on the
    /// path, and which policy statement decides each action.
    #[arg(long = "as", value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Exit with 1 unless every zone has cached all of it, and no load of it is running.
    #[arg(long, conflicts_with = "key")]
    pub(crate) warm: bool,
    /// Measure only this zone, instead of those of the path's pin or else all. May be repeated.
    #[arg(long = "zone", value_name = "NAME", conflicts_with = "key")]
    pub(crate) zones: Vec<String>,
    /// Source IP address to evaluate the key's policy with.
    #[arg(long, value_name = "IP", requires = "key")]
    pub(crate) from: Option<String>,
}

/// Arguments of `load` and `check`.
#[derive(Debug, Args)]
pub(crate) struct Load {
    /// File or directory, as `/mount/path`.
    pub(crate) path: String,
    /// Start the job and return immediately; track it with `larder jobs`.
    #[arg(long)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: JobArgs,
}

/// Arguments of `sync`.
#[derive(Debug, Args)]
pub(crate) struct Sync {
    /// Source directory or file: `/mount/path`, or a local `./path` or `file:///path`.
    pub(crate) from: String,
    /// Destination: `/mount/path`, or a local `./path` or `file:///path`.
    pub(crate) to: String,
    /// After copying, remove destination files that are not in the source.
    #[arg(long)]
    pub(crate) delete: bool,
    /// Safety limit for --delete. If more files than this would be removed, none are. Give a
    /// percentage of the destination, such as 50%, or a count, such as 100files.
    #[arg(long, value_name = "LIMIT", default_value = "50%", requires = "delete")]
    pub(crate) max_delete: MaxDelete,
    /// Allow --delete even if the source is a snapshot of a past time that may lack files.
    #[arg(long, requires = "delete")]
    pub(crate) trust_history: bool,
    /// Start the job and return immediately; track it with `larder jobs`.
    #[arg(long)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: JobArgs,
}

/// Arguments of `verify`.
#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Directory or file to verify: `/mount/path`, or a local `./path` or `file:///path`.
    pub(crate) from: String,
    /// Directory or file to compare with. If omitted, each file is read and verified against the
    /// checksum reported by its store.
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) choose: JobArgs,
    /// Compare file contents even if the checksums match.
    #[arg(long)]
    pub(crate) read: bool,
    /// Pass the files for which the store has no checksum, if they can be read.
    #[arg(long, conflicts_with = "to")]
    pub(crate) allow_unchecked: bool,
    /// Start the job and return immediately; see the differences with `larder jobs`.
    #[arg(long)]
    pub(crate) detach: bool,
}

/// Arguments of `jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Jobs {
    /// Show only this job, given by its ID or a prefix of the ID.
    pub(crate) id: Option<String>,
    /// Watch the job until it finishes.
    #[arg(long, short, requires = "id")]
    pub(crate) follow: bool,
    /// Retry the job's failed files in a new job, and watch it. May repeat the whole job, and
    /// always does for `sync --delete`.
    #[arg(long, requires = "id")]
    pub(crate) retry_failed: bool,
    /// Write a per-file report of the new job to this file.
    #[arg(long, value_name = "FILE", requires = "retry_failed")]
    pub(crate) report: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) order: Option<JobCommand>,
}

/// Subcommands that change the state of a job.
#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Pause a job: no new files are started until it is resumed.
    Pause(JobIdArg),
    /// Resume a job that was paused, was stopped or could not continue.
    Resume(JobIdArg),
    /// Stop a job, and wait until no node works on it. Completed work is kept.
    Stop(JobIdArg),
}

/// Arguments of commands that take a single job.
#[derive(Debug, Args)]
pub(crate) struct JobIdArg {
    /// Job ID, or a prefix of it.
    pub(crate) id: String,
}

/// Arguments of `ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// Directory to list, as `/mount/directory`; `/` lists the mounts.
    #[arg(default_value = "/")]
    pub(crate) path: String,
    /// List subdirectories recursively.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Also show sizes and modification times.
    #[arg(long, short)]
    pub(crate) long: bool,
}

/// Arguments of `cat`.
#[derive(Debug, Args)]
pub(crate) struct Cat {
    /// File to print, as `/mount/key`.
    pub(crate) path: String,
    /// Byte offset to start at.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub(crate) offset: u64,
    /// Number of bytes to print [default: to the end of the file].
    #[arg(long, value_name = "BYTES")]
    pub(crate) length: Option<u64>,
}

/// Arguments of `put`.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// Local files to upload.
    #[arg(required = true, value_name = "FILE")]
    pub(crate) sources: Vec<PathBuf>,
    /// Destination: `/mount/key`, or `/mount/directory/` to keep the file names.
    pub(crate) target: String,
    /// Upload directories recursively.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Start directory uploads and return immediately; track them with `larder jobs`.
    #[arg(long, requires = "recursive")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: JobArgs,
}

/// Arguments of `cp` and `mv`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Copy {
    /// Source: `/mount/key`, or a local `./path` or `file:///path`.
    pub(crate) from: String,
    /// Destination, in a mount or local. End it with a slash to keep the source's name.
    pub(crate) to: String,
    /// Confirm that all files of a mount are moved. Required without a terminal.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Include all files under the source directory.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Start the job and return immediately; track it with `larder jobs`.
    #[arg(long, requires = "recursive")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: JobArgs,
}

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Confirm that all files of a mount are removed. Required without a terminal.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// File or directory to remove, as `/mount/key`.
    pub(crate) path: String,
    /// Remove all files under the directory.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Start the job and return immediately; track it with `larder jobs`.
    #[arg(long, requires = "recursive")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: JobArgs,
}

/// Arguments of `free`.
#[derive(Debug, Args)]
pub(crate) struct Free {
    /// File or directory to evict, as `/mount/key`.
    pub(crate) path: String,
    /// Evict all files under the directory.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Evict pinned files too, and release the pins at and below PATH.
    #[arg(long)]
    pub(crate) unpin: bool,
    /// Start the job and return immediately; track it with `larder jobs`.
    #[arg(long)]
    pub(crate) detach: bool,
}

/// Validate, show or document the configuration.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration. Reports each error with its line number, and exits with 2 if
    /// there are any.
    Check {
        /// File to check instead of --config.
        file: Option<PathBuf>,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Print each setting and its source: those of the running server or, with overrides or no
    /// server, those that `up` would use.
    Show(Overrides),
    /// Print the settings reference as Markdown, or as JSON with `--json`.
    Docs,
    /// Convert the configuration of Alluxio 2.x. Writes larder.toml, credentials and Hadoop
    /// properties, and lists what was not imported. Exits with 1 if that includes a mount.
    ImportAlluxio(crate::import_arguments::ImportAlluxioArgs),
}

/// Returns the command-line definition for man pages, completions and the command reference.
pub(crate) fn manual() -> clap::Command {
    help::for_manual(Arguments::command())
}

/// Parses a command line. `Err` comes from clap and carries the help, the version or
/// a usage error.
pub(crate) fn parse(words: Vec<OsString>) -> Result<(Arguments, ArgSources), clap::Error> {
    let matches = help::for_terminal(Arguments::command()).try_get_matches_from(words)?;
    let arguments = Arguments::from_arg_matches(&matches)?;
    Ok((arguments, matches.into()))
}
