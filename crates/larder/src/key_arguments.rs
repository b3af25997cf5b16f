// SPDX-License-Identifier: Apache-2.0
//! The command line of `larder keys`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use larder_core::ByteSize;

use crate::config::HumanDuration;

/// What to do with named keys. A change holds on all nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Make a key and print its pair, once, as a profile of a credentials file.
    Add {
        #[command(flatten)]
        key: KeyWish,
        /// Take the pair from this credentials file, such as one that the store knows.
        #[arg(long, value_name = "FILE")]
        credentials: Option<PathBuf>,
    },
    /// Change the policy or the limits of a key.
    Set(KeyWish),
    /// All keys, without their secrets.
    List,
    /// One key with its policy.
    Show {
        /// Its name.
        name: String,
    },
    /// Remove a key, and with it its temporary keys and presigned URLs.
    Remove {
        /// Its name.
        name: String,
    },
    /// Give a key another pair.
    Rotate {
        /// Its name.
        name: String,
        /// How long the former pair goes on working.
        #[arg(long, value_name = "TIME", default_value = "0s")]
        keep: HumanDuration,
        /// Take the pair from this credentials file.
        #[arg(long, value_name = "FILE")]
        credentials: Option<PathBuf>,
    },
    /// Add or change a key for each policy NAME.json in a directory: all of them, or none.
    Apply {
        /// The directory.
        directory: PathBuf,
        /// Remove the keys that have no file.
        #[arg(long)]
        prune: bool,
        /// Only say which keys would be added, set and removed.
        #[arg(long, short = 'n')]
        dry_run: bool,
    },
}

/// What a key shall be. Limits hold for each node; 0 is none.
#[derive(Debug, Args)]
pub(crate) struct KeyWish {
    /// Its name.
    pub(crate) name: String,
    /// What it may, in IAM's JSON. A key without a policy may only what a store allows it.
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// Requests by S3, opens and changes on the mount, at each node; 0: no limit.
    #[arg(long, value_name = "COUNT")]
    pub(crate) requests_per_second: Option<u64>,
    /// The same for bytes read and written.
    #[arg(long, value_name = "SIZE")]
    pub(crate) bytes_per_second: Option<ByteSize>,
    /// How much of each node's cache it may fill.
    #[arg(long, value_name = "SIZE")]
    pub(crate) cache: Option<ByteSize>,
}
