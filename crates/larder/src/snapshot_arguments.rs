// SPDX-License-Identifier: Apache-2.0
//! The command line of `larder snapshot`.

use clap::Subcommand;

/// What to do with snapshots.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Write down which version each file has. It is then the mount MOUNT@NAME.
    Create {
        /// A writable mount.
        mount: String,
        /// A name that none of its snapshots has had.
        name: String,
        /// Only this directory of the mount.
        #[arg(default_value = "")]
        path: String,
        /// Have the store copy each file, once for all snapshots: for stores without versions.
        #[arg(long)]
        keep: bool,
    },
    /// The snapshots of a mount.
    List {
        /// The mount.
        mount: String,
    },
    /// One snapshot.
    Show {
        /// MOUNT@NAME.
        snapshot: String,
    },
    /// Which files came, went and changed in bytes or metadata, and which columns of tables.
    Diff {
        /// MOUNT@NAME.
        old: String,
        /// The same, or MOUNT for its files as they are now.
        new: String,
    },
    /// Name the files of a snapshot that the store has no more.
    Verify {
        /// MOUNT@NAME.
        snapshot: String,
    },
    /// Say what it takes to give the mount the files of a snapshot; with `--yes` do it.
    Restore {
        /// MOUNT@NAME.
        snapshot: String,
        /// Only this directory or file of the mount.
        #[arg(default_value = "")]
        path: String,
        /// Remove the files that came since; with a path, only those below it.
        #[arg(long)]
        delete: bool,
        /// Do it.
        #[arg(long)]
        yes: bool,
    },
    /// Remove a snapshot, and the copies that no other needs.
    Remove {
        /// MOUNT@NAME.
        snapshot: String,
        /// Only say how many copies would go.
        #[arg(long, short = 'n')]
        dry_run: bool,
    },
}
