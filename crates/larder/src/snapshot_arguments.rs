// SPDX-License-Identifier: Apache-2.0
//! Command-line definition of `larder snapshot`.

use clap::Subcommand;
use larder_core::UnixMillis;

/// Manage snapshots.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Record the current version of every file, and expose the result as the mount MOUNT@NAME.
    Create {
        /// Writable mount or directory to snapshot, or MOUNT@NAME.
        mount: String,
        /// Snapshot name. Must not have been used for this mount before.
        #[arg(default_value = "")]
        name: String,
        /// Snapshot only this directory of the mount.
        #[arg(default_value = "")]
        path: String,
        /// Keep a server-side copy of each file, shared between snapshots. For stores without
        /// versioning.
        #[arg(long)]
        keep: bool,
        /// Create the snapshot although the store keeps no old versions. It then loses each file
        /// that changes.
        #[arg(long, conflicts_with = "keep")]
        no_keep: bool,
        /// Record a versioned S3 bucket as it was at this time, such as 2026-03-10T09:00Z, or
        /// "2026-03-10 09:00" in local time.
        #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "keep")]
        at: Option<UnixMillis>,
        /// With --at, accept that old versions may have expired, and assume that no multipart
        /// upload took more than 24 hours.
        #[arg(long = "trust-history", requires = "at")]
        trusts_history: bool,
        /// Start the job and return immediately; track it with `larder jobs`.
        #[arg(long)]
        detach: bool,
    },
    /// List the snapshots of a mount.
    List {
        /// Name of the mount.
        mount: String,
    },
    /// Show the details of a snapshot.
    Show {
        /// Snapshot to show, as MOUNT@NAME.
        snapshot: String,
    },
    /// Show added, removed and modified files (content or metadata), and changed table columns.
    Diff {
        /// Snapshot to compare from, as MOUNT@NAME.
        old: String,
        /// Snapshot to compare to, as MOUNT@NAME, or MOUNT for its current files.
        new: String,
    },
    /// List the files of a snapshot whose version the store no longer has.
    Verify {
        /// Snapshot to verify, as MOUNT@NAME.
        snapshot: String,
    },
    /// Restore a mount from a snapshot. Only previews the changes unless `--yes` is given.
    Restore {
        /// Snapshot to restore, as MOUNT@NAME.
        snapshot: String,
        /// Restore only this directory or file.
        #[arg(default_value = "")]
        path: String,
        /// Remove files added since the snapshot (only under PATH, if given).
        #[arg(long)]
        delete: bool,
        /// Allow --delete even if the snapshot is of a past time and may lack files.
        #[arg(long, requires = "delete")]
        trust_history: bool,
        /// Apply the changes instead of previewing them.
        #[arg(long)]
        yes: bool,
    },
    /// Remove a snapshot, and any file copies that no other snapshot uses.
    Remove {
        /// Snapshot to remove, as MOUNT@NAME.
        snapshot: String,
        /// Show how many copies would be removed, without removing anything.
        #[arg(long, short = 'n')]
        dry_run: bool,
    },
}

fn parse_time(text: &str) -> Result<UnixMillis, &'static str> {
    let local = |_| {
        text.parse::<jiff::civil::DateTime>()
            .and_then(|it| jiff::tz::TimeZone::system().to_timestamp(it))
    };
    let time = text.parse::<jiff::Timestamp>().or_else(local);
    time.map(|it| UnixMillis(it.as_millisecond()))
        .or(Err("expected a time such as 2026-03-10T09:00Z"))
}
