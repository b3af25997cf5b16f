// SPDX-License-Identifier: Apache-2.0
//! Command-line definition of `larder cache`.

use std::path::PathBuf;

use clap::Subcommand;
use larder_core::ByteSize;
use larder_mounts::FreshnessSetting;
use larder_settings::HumanDuration;

/// Manage the cache directories of the running server.
#[derive(Debug, Subcommand)]
pub(crate) enum CacheCommand {
    /// List the cache directories and their state.
    List,
    /// Add a cache directory until the next restart. To keep it, add a `[[cache]]` table to the
    /// configuration.
    Add {
        /// Directory and its maximum size, such as /fast/cache:100GiB.
        #[arg(value_name = "DIR:SIZE")]
        directory: String,
    },
    /// Stop using a cache directory and evict its contents. `larder cache list` shows when it is
    /// drained and safe to remove. Persists across restarts.
    Drain {
        /// Cache directory to drain.
        directory: PathBuf,
    },
    /// Put a drained, failed or full cache directory back into service.
    Resume {
        /// Cache directory to resume.
        directory: PathBuf,
    },
}

/// Arguments of `pins`.
#[derive(Debug, clap::Args)]
pub(crate) struct PinsArgs {
    /// Release the pins at and below this path. The files stay cached until they are evicted.
    #[arg(long, value_name = "PATH")]
    pub(crate) release: Option<String>,
}

/// Manage the rules of the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum RulesCommand {
    /// Set the rule for a directory on all nodes. It keeps the settings that are not named.
    Set(RuleArgs),
    /// Remove a rule that a command has set.
    Remove(crate::arguments::PathArg),
}

/// A rule. Its sizes are for the whole cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct RuleArgs {
    /// The directory. The settings that its rule lacks come from the rules above it.
    pub(crate) path: String,
    /// The most that the cluster caches of its files, apart from replicas in unused space.
    #[arg(long, value_name = "SIZE")]
    pub(crate) quota: Option<ByteSize>,
    /// How much of its files the cluster protects from eviction.
    #[arg(long, value_name = "SIZE")]
    pub(crate) pin: Option<ByteSize>,
    /// Files of a lower priority are evicted first.
    #[arg(long, value_parser = ["low", "normal", "high"])]
    pub(crate) priority: Option<String>,
    /// Drop a file this long after it was cached.
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<HumanDuration>,
    /// Never cache its files.
    #[arg(long)]
    pub(crate) no_cache: bool,
    #[command(flatten)]
    pub(crate) metadata: FreshnessArgs,
    /// Let a close on any node's FUSE mount return before the store has the file.
    #[arg(long)]
    pub(crate) write_back: bool,
    /// Make each close wait for the store, even if write-back is chosen for a directory above.
    #[arg(long, conflicts_with = "write_back")]
    pub(crate) no_write_back: bool,
    /// Give the settings that the rule lacks their defaults, and count its files against no share.
    #[arg(long)]
    pub(crate) no_inherit: bool,
    /// Take a setting out of the rule. May be repeated.
    #[arg(long, value_name = "SETTING")]
    pub(crate) unset: Vec<RuleSetting>,
}

/// A setting of a rule, by the name of its flag.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum RuleSetting {
    Quota,
    Pin,
    Priority,
    Ttl,
    NoCache,
    Freshness,
    StaleIfError,
    #[value(alias = "no-write-back")]
    WriteBack,
    NoInherit,
}

/// The settings of a rule about the metadata of its files.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct FreshnessArgs {
    /// Set the rule that its files are revalidated after this time, such as 1h: never with
    /// `immutable`, and at each open with `always`.
    #[arg(long, value_name = "TIME", help_heading = None::<&str>)]
    pub(crate) freshness: Option<FreshnessSetting>,
    /// Set the rule that its files stay readable this much longer while the store is unreachable.
    #[arg(long, value_name = "TIME", help_heading = None::<&str>)]
    pub(crate) stale_if_error: Option<HumanDuration>,
}
