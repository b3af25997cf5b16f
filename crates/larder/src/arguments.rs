// SPDX-License-Identifier: Apache-2.0
//! The command line. The doc comments are the help and the manual page.

use std::path::PathBuf;

use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::{choose::Choose, config::SetBy, exit::Exit, max_delete::MaxDelete};

/// A decentralized cache and data access layer for object stores and file systems.
///
/// `larder up` serves mounts through S3, HTTP and FUSE; the other commands talk to a running
/// larder over the control socket in its state directory.
#[derive(Debug, Parser)]
#[command(name = "larder", version, propagate_version = true, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) everywhere: Everywhere,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options of every command.
#[derive(Debug, Args)]
pub(crate) struct Everywhere {
    /// The configuration file [default: ~/.config/larder/larder.toml, where it exists].
    #[arg(long, global = true, value_name = "FILE", env = "LARDER_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// The state directory [default: ~/.local/state/larder].
    #[arg(long, global = true, value_name = "DIR", env = "LARDER_STATE")]
    pub(crate) state: Option<PathBuf>,
    /// How much is logged: error, warn, info, debug, trace or a filter.
    #[arg(long, global = true, value_name = "LEVEL", env = "LARDER_LOG")]
    pub(crate) log: Option<String>,
    /// Write data as JSON, one value a line. Bytes of files, completions and manual pages stay as
    /// they are.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Serve mounts through S3, HTTP and FUSE until SIGTERM or SIGINT.
    Up(Up),
    /// How the running larder is doing.
    Status {
        /// Show instead how the whole cluster did in this time, such as 1h or 7d; 31d at most.
        #[arg(long, value_name = "TIME")]
        since: Option<String>,
    },
    /// The prefixes, keys and clients that miss the cache most, on all nodes.
    Top {
        /// In this time, such as 1h or 7d; 31d at most.
        #[arg(long, value_name = "TIME", default_value = "1h")]
        since: String,
    },
    /// What half, twice and four times the cache would have saved, estimated from a sample of the
    /// reads since the start.
    Advise,
    /// List a directory; `/` lists the mounts.
    Ls(Ls),
    /// What is known about one file; the store is asked if the mount's freshness rule says so.
    Stat(OnePath),
    /// Write the bytes of one file to stdout.
    Cat(Cat),
    /// Write local files to a mount that is writable.
    Put(Put),
    /// Copy a file or, with `--recursive`, all files below a directory.
    Cp(Copy),
    /// The same, and remove what was copied.
    Mv(Copy),
    /// Remove a file or, with `--recursive`, all files below a directory.
    Rm(Remove),
    /// Make a file, or all files below a directory, resident.
    Load(Load),
    /// Copy what is new or changed in a directory into another one. Removes nothing without
    /// `--delete`.
    Sync(Sync),
    /// Say where two directories differ: names, lengths, checksums, and bytes where those can't
    /// tell.
    Verify(Verify),
    /// Work that goes on by itself: list it, watch it, hold it up, let it go on or end it.
    Jobs(Jobs),
    /// Drop what is resident of a file.
    Free(Free),
    /// The cache directories: list them, add one, drain one, take one back into service.
    #[command(subcommand)]
    Cache(CacheCommand),
    /// Hand over what this node holds to the others of its cluster, then end it.
    Leave,
    /// Remove nodes that are gone for good from the cluster, so that key changes and purges need
    /// their confirmation no more. Refuses a node that is alive.
    Forget {
        /// The identity of a node as `larder status` shows it, its first digits, or its address.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// What the cache holds of one file and why.
    Explain(Explain),
    /// Named versions of a mount.
    #[command(subcommand)]
    Snapshot(crate::snapshot_arguments::SnapshotCommand),
    /// Name files that are broken, empty, twice there, or unlike their neighbours.
    Check(Load),
    /// Named keys, and what each may.
    #[command(subcommand)]
    Keys(crate::key_arguments::KeysCommand),
    /// Remove all that any node holds of a file or a directory, and give a receipt. The store keeps
    /// its files.
    Purge(OnePath),
    /// Check, show or document the configuration.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Look for what would keep larder from working well, and say what to do.
    Doctor(Overrides),
    /// Print completions for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory, or the first one to stdout.
    Man {
        /// The directory; made if missing.
        directory: Option<PathBuf>,
    },
}

/// Arguments of `up`.
#[derive(Debug, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) overrides: Overrides,
    /// Make the directory of the mount and bar it, so that nobody writes there while nothing is
    /// mounted. Needs root; `chattr -i DIR` undoes it.
    #[arg(long)]
    pub(crate) mark_mountpoint: bool,
}

/// Flags that go over the configuration file.
#[derive(Debug, Args)]
pub(crate) struct Overrides {
    /// Mount a store under a name: lake=s3://bucket/prefix or data=file:///directory. May be
    /// repeated; a name that the file has gets this URI.
    #[arg(long, value_name = "NAME=URI")]
    pub(crate) mount: Vec<String>,
    /// Keep pages in this directory, at most so many bytes: /fast/cache:100GiB. May be repeated;
    /// replaces the directories of the file.
    #[arg(long, value_name = "DIR[:SIZE]")]
    pub(crate) cache: Vec<String>,
    /// Where this node answers others of its cluster: an address that they reach, and a port.
    #[arg(long, value_name = "ADDR", env = "LARDER_PEER_LISTEN")]
    pub(crate) peer_listen: Option<String>,
    /// By which address the others reach it, where that is another one.
    #[arg(long, value_name = "HOST:PORT", env = "LARDER_PEER_ADVERTISE")]
    pub(crate) peer_advertise: Option<String>,
    /// Join the cluster of the node at HOST:PORT. May be repeated.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Vec<String>,
    /// The file with the cluster's key.
    #[arg(long, value_name = "FILE", env = "LARDER_CLUSTER_KEY")]
    pub(crate) cluster_key: Option<PathBuf>,
    /// All nodes find the same files in this mount, though it is a directory or an endpoint on this
    /// machine. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) shared: Vec<String>,
    /// Files of this mount may be written, replaced and removed. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) writable: Vec<String>,
    /// Where the S3 face listens [default: 127.0.0.1:9710].
    #[arg(long, value_name = "ADDR", env = "LARDER_S3")]
    pub(crate) s3: Option<String>,
    /// Where the HTTP face listens [default: 127.0.0.1:9711].
    #[arg(long, value_name = "ADDR", env = "LARDER_HTTP")]
    pub(crate) http: Option<String>,
    /// Mount everything below this directory by FUSE.
    #[arg(long, value_name = "DIR", env = "LARDER_FUSE")]
    pub(crate) fuse: Option<PathBuf>,
}

/// A path in Larder's name space.
#[derive(Debug, Args)]
pub(crate) struct OnePath {
    /// `/mount/key`.
    pub(crate) path: String,
}

/// Arguments of `explain`.
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// `/mount/key`.
    pub(crate) path: String,
    /// Say instead what this named key may do there, and which statement decides.
    #[arg(long = "as", value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// The address from which that key asks.
    #[arg(long, value_name = "IP", requires = "key")]
    pub(crate) from: Option<String>,
}

/// Arguments of `load` and `check`.
#[derive(Debug, Args)]
pub(crate) struct Load {
    /// `/mount/key`.
    pub(crate) path: String,
    /// Only begin; `larder jobs` says how far it is.
    #[arg(long)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: Choose,
}

/// Arguments of `sync`.
#[derive(Debug, Args)]
pub(crate) struct Sync {
    /// A directory or a file: `/mount/path`, or of this machine `./path` or `file:///path`.
    pub(crate) from: String,
    /// The same.
    pub(crate) to: String,
    /// In the end remove the files that only the second directory has.
    #[arg(long)]
    pub(crate) delete: bool,
    /// Remove nothing if more files would go than this: a share of the destination such as 50%, or
    /// a count such as 100files.
    #[arg(long, value_name = "LIMIT", default_value = "50%", requires = "delete")]
    pub(crate) max_delete: MaxDelete,
    /// Only begin; `larder jobs` says how far it is.
    #[arg(long)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: Choose,
}

/// Arguments of `verify`.
#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// As for `sync`.
    pub(crate) from: String,
    /// The same. Without it each file is read and compared with the checksum that its store tells.
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) choose: Choose,
    /// Read all bytes, also where checksums agree.
    #[arg(long)]
    pub(crate) read: bool,
    /// Only begin; `larder jobs` says what differs.
    #[arg(long)]
    pub(crate) detach: bool,
}

/// Arguments of `jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Jobs {
    /// Only this one: its name, or the beginning of it.
    pub(crate) id: Option<String>,
    /// Watch it until it has ended.
    #[arg(long, short, requires = "id")]
    pub(crate) follow: bool,
    /// Begin a job for the files that failed in it, and watch that.
    #[arg(long, requires = "id")]
    pub(crate) retry_failed: bool,
    /// Write a line for each file of the new job.
    #[arg(long, value_name = "FILE", requires = "retry_failed")]
    pub(crate) report: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) order: Option<JobOrder>,
}

/// How a job is to go on.
#[derive(Debug, Subcommand)]
pub(crate) enum JobOrder {
    /// Begin no more files until it is resumed.
    Pause(OneJob),
    /// Go on, also after it was stopped or could not go on.
    Resume(OneJob),
    /// End it behind the files under way. What is done stays done.
    Stop(OneJob),
}

/// Names a job.
#[derive(Debug, Args)]
pub(crate) struct OneJob {
    /// Its name, or the beginning of it.
    pub(crate) id: String,
}

/// Arguments of `ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// `/mount/directory`; `/` lists the mounts.
    #[arg(default_value = "/")]
    pub(crate) path: String,
    /// Everything below, not only the next level.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Length and time of modification too.
    #[arg(long, short)]
    pub(crate) long: bool,
}

/// Arguments of `cat`.
#[derive(Debug, Args)]
pub(crate) struct Cat {
    /// `/mount/key`.
    pub(crate) path: String,
    /// The first byte.
    #[arg(long, default_value_t = 0)]
    pub(crate) offset: u64,
    /// How many bytes; all that follow unless given.
    #[arg(long)]
    pub(crate) length: Option<u64>,
}

/// Arguments of `put`.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// Local files.
    #[arg(required = true, value_name = "FILE")]
    pub(crate) sources: Vec<PathBuf>,
    /// `/mount/key`, or `/mount/directory/` to keep the names.
    pub(crate) target: String,
    /// Directories with all that is in them.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Only begin to put directories; `larder jobs` says how far it is.
    #[arg(long, requires = "recursive")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: Choose,
}

/// Arguments of `cp` and `mv`.
#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// `/mount/key`, or a path of this machine: `./path` or `file:///path`.
    pub(crate) from: String,
    /// The same; with a slash at its end the name is kept.
    pub(crate) to: String,
    /// All files below the directory.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Only begin; `larder jobs` says how far it is.
    #[arg(long, requires = "recursive")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: Choose,
}

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Do not ask before all files of a mount are removed.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// `/mount/key`.
    pub(crate) path: String,
    /// All files below the directory.
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Only begin; `larder jobs` says how far it is.
    #[arg(long, requires = "recursive")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) choose: Choose,
}

/// Arguments of `free`.
#[derive(Debug, Args)]
pub(crate) struct Free {
    /// `/mount/key`.
    pub(crate) path: String,
    /// Everything whose key starts with this one.
    #[arg(long, short)]
    pub(crate) recursive: bool,
}

/// What to do with the cache directories of the running larder.
#[derive(Debug, Subcommand)]
pub(crate) enum CacheCommand {
    /// How each is.
    List,
    /// Use one more until the next start; write `[[cache]]` into the configuration to keep it.
    Add {
        /// The directory and what it may hold, such as /fast/cache:100GiB.
        #[arg(value_name = "DIR:SIZE")]
        directory: String,
    },
    /// Put nothing new there and drop what there is; `list` says when it is drained and can be
    /// taken away. Holds over restarts.
    Drain {
        /// The directory.
        directory: PathBuf,
    },
    /// Use it again: it was drained, or its disk failed or was full.
    Resume {
        /// The directory.
        directory: PathBuf,
    },
}

/// What to do with the configuration.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Look for mistakes, name each with its line, and end with 2 if there are any.
    Check {
        /// The file, instead of --config.
        file: Option<PathBuf>,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Print the effective configuration and where each value came from.
    Show(Overrides),
    /// Print the reference of all settings as Markdown, with `--json` as data.
    Docs,
}

/// The command with its exit codes in the help.
pub(crate) fn command() -> clap::Command {
    let table = Exit::table();
    Arguments::command().after_help(table.clone()).mut_subcommands(move |subcommand| {
        let about = subcommand.get_name() == "help";
        if about { subcommand } else { subcommand.after_long_help(table.clone()) }
    })
}

/// The arguments of this process. `Err` is clap's own: help, version or a usage error.
pub(crate) fn parse() -> Result<(Arguments, Origins), clap::Error> {
    let matches = command().try_get_matches()?;
    let arguments = Arguments::from_arg_matches(&matches)?;
    Ok((arguments, Origins(matches)))
}

/// Which arguments came from the environment and which from the command line.
#[derive(Debug)]
pub(crate) struct Origins(ArgMatches);

impl Origins {
    /// Where the argument `id` came from.
    pub(crate) fn of(&self, id: &str) -> SetBy {
        let mut matches = &self.0;
        loop {
            if let Ok(Some(_)) = matches.try_contains_id(id).map(|found| found.then_some(()))
                && matches.value_source(id) == Some(clap::parser::ValueSource::EnvVariable)
            {
                return SetBy::Environment;
            }
            match matches.subcommand() {
                Some((_, inner)) => matches = inner,
                None => return SetBy::Flag,
            }
        }
    }
}
