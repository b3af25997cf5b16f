// SPDX-License-Identifier: Apache-2.0
//! Command-line definition of `larder up`.

use clap::Args;

use crate::override_arguments::Overrides;

/// Arguments of `up`.
#[derive(Debug, Args)]
pub struct Up {
    /// The flags that override the configuration file.
    #[command(flatten)]
    pub overrides: Overrides,
    /// Run in the background. Returns when the server is ready, or with the reason why it is not.
    /// It is started again if it dies. The log goes to output.log in the state directory.
    #[arg(long, short, aliases = ["daemon", "background"], overrides_with = "detach")]
    pub detach: bool,
    /// Be the server of --detach: leave the session, and probe the stores before serving.
    #[arg(long, hide = true)]
    pub detached: bool,
    /// Use CAP_DAC_READ_SEARCH only for /proc, and not for file:// mounts, jobs or settings.
    #[arg(long, hide = true, env = "LARDER_READ_SEARCH_ONLY_IN_PROC")]
    pub read_search_only_in_proc: bool,
    /// Fail if a store is unavailable at startup.
    #[arg(long, hide = true)]
    pub(crate) require_stores: bool,
    /// Stop when the FUSE file system is unmounted.
    #[arg(long, hide = true)]
    pub(crate) stop_on_unmount: bool,
    /// Create the FUSE mount point and make it immutable, so that nothing can write to it while it
    /// is unmounted. Requires root; undo with `chattr -i DIR`.
    #[arg(long)]
    pub(crate) mark_mountpoint: bool,
    /// On SIGTERM, leave the FUSE mount with `larder csi` or `larder keep` for the next server,
    /// which may run in another container. Unmounts if neither is running within 15 seconds.
    #[arg(long)]
    pub(crate) keep_mount: bool,
    #[command(flatten)]
    pub(crate) kubernetes: crate::up::KubernetesArgs,
    /// Only check that this command could replace the running server, which is described in JSON.
    #[arg(long, hide = true)]
    pub preflight: Option<String>,
}
