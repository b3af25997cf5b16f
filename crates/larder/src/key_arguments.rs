// SPDX-License-Identifier: Apache-2.0
//! Command-line definition of `larder keys`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use larder_core::ByteSize;
use larder_settings::HumanDuration;

/// Manage named access keys. Changes apply to all nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Create a key and print its credentials as an AWS profile. The secret is shown only once.
    Add {
        #[command(flatten)]
        key: KeyArgs,
        /// Import the credentials from this file instead of generating them, for example to reuse
        /// credentials of the backing store.
        #[arg(long, value_name = "FILE")]
        credentials: Option<PathBuf>,
    },
    /// Change a key's rights or limits, and keep the rest.
    Set(SetKeyArgs),
    /// List all keys, with their use of the cache, hits, cost and waits in the last day.
    List,
    /// Show a key and its policy.
    Show {
        /// Name of the key.
        name: String,
    },
    /// Remove a key, which also revokes its temporary credentials and presigned URLs.
    Remove {
        /// Name of the key.
        name: String,
    },
    /// Replace a key's credentials.
    Rotate {
        /// Name of the key.
        name: String,
        /// How long the old credentials remain valid.
        #[arg(long, value_name = "TIME", default_value = "0s")]
        keep: HumanDuration,
        /// Import the new credentials from this file instead of generating them.
        #[arg(long, value_name = "FILE")]
        credentials: Option<PathBuf>,
    },
    /// Atomically add or update one key for each policy file NAME.json in a directory.
    Apply {
        /// Directory containing the policy files.
        directory: PathBuf,
        /// Remove keys that have no policy file.
        #[arg(long)]
        prune: bool,
        /// Show which keys would be added, updated and removed, without changing anything.
        #[arg(long, short = 'n')]
        dry_run: bool,
        /// Accept a Deny that names a mount which this node does not have, such as one that comes
        /// later.
        #[arg(long)]
        allow_unknown_mounts: bool,
    },
}

/// Arguments of `keys set`.
#[derive(Debug, Args)]
pub(crate) struct SetKeyArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Keep the key's other directories beside those of --read and --write.
    #[arg(long, conflicts_with_all = ["only", "policy"])]
    pub(crate) add: bool,
    /// Take away all rights but those of --read and --write.
    #[arg(long, requires = "directories")]
    pub(crate) only: bool,
    /// Take away the rights to this directory and those below it, and keep the others. May be
    /// repeated.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["only", "policy"])]
    pub(crate) revoke: Vec<String>,
}

/// A key's policy and limits. Limits apply per node; 0 means unlimited.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("directories").args(["read", "write"]).multiple(true))]
pub(crate) struct KeyArgs {
    /// Name of the key.
    pub(crate) name: String,
    /// IAM policy file (JSON). A key without a policy can only access mounts that delegate
    /// authorization to their store.
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// Accept a Deny or a directory that names a mount which this node does not have, such as one
    /// that comes later.
    #[arg(long)]
    pub(crate) allow_unknown_mounts: bool,
    /// Allow reading and listing below this directory. May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with = "policy")]
    pub(crate) read: Vec<String>,
    /// Like --read, but also allow writing, moving and removing.
    #[arg(long, value_name = "PATH", conflicts_with = "policy")]
    pub(crate) write: Vec<String>,
    /// Maximum S3 requests and FUSE opens and changes per second, per node (0 for no limit).
    #[arg(long, value_name = "COUNT")]
    pub(crate) requests_per_second: Option<u64>,
    /// Maximum bytes read and written per second, per node (0 for no limit).
    #[arg(long, value_name = "SIZE")]
    pub(crate) bytes_per_second: Option<ByteSize>,
    /// The key's share of the whole cluster's cache. What it reads is limited to that, and is
    /// evicted only after the files of callers without a share (0 for none).
    #[arg(long, value_name = "SIZE", conflicts_with = "cache")]
    pub(crate) share: Option<ByteSize>,
    /// Maximum cache space the key may use on each node, not counting files under a rule.
    #[arg(long, value_name = "SIZE")]
    pub(crate) cache: Option<ByteSize>,
}
