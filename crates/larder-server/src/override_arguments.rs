// SPDX-License-Identifier: Apache-2.0
//! The flags with which `up`, `doctor` and `config` override the configuration file.

use std::path::PathBuf;

use clap::Args;

/// The help heading of the flags in [`Overrides`].
const OVERRIDES: &str = "Configuration overrides";

/// Flags that override the configuration file.
#[derive(Debug, Clone, Args)]
pub struct Overrides {
    /// Mount a store under a name, such as lake=s3://bucket/prefix or data=file:///directory.
    /// Overrides the URI of a configured mount with the same name. May be repeated.
    #[arg(long, value_name = "NAME=URI", help_heading = OVERRIDES)]
    pub mount: Vec<String>,
    /// Server of the s3:// stores of --mount, such as MinIO. Defaults to `AWS_ENDPOINT_URL`.
    #[arg(long, value_name = "URL", requires = "mount", help_heading = OVERRIDES)]
    pub endpoint: Option<String>,
    /// Give the stores of --mount any setting of a mount table, such as freshness=10m. May be
    /// repeated.
    #[arg(long, value_name = "KEY=VALUE", requires = "mount", help_heading = OVERRIDES)]
    pub set: Vec<String>,
    /// Cache directory, its maximum size or both, such as /fast/cache, 100GiB or /fast/cache:80%.
    /// Replaces the configured cache directories. May be repeated.
    #[arg(long, value_name = "DIR:SIZE", help_heading = OVERRIDES)]
    pub cache: Vec<String>,
    /// Disk space to keep free, in percent. Large FUSE writes fail rather than use it, and the
    /// cache keeps another 5% free.
    #[arg(long, value_name = "PERCENT", env = "LARDER_KEEP_FREE", help_heading = OVERRIDES)]
    #[arg(value_parser = crate::config::parse_percent)]
    pub(crate) keep_free: Option<u32>,
    /// Address and port to listen on for other cluster nodes. They must be able to reach it.
    #[arg(long, value_name = "ADDR", env = "LARDER_PEER_LISTEN", help_heading = OVERRIDES)]
    pub(crate) peer_listen: Option<String>,
    /// Address that other nodes use to reach this one, if it differs from --peer-listen.
    #[arg(long, value_name = "HOST:PORT", env = "LARDER_PEER_ADVERTISE", help_heading = OVERRIDES)]
    pub(crate) peer_advertise: Option<String>,
    /// Join a cluster through the node at HOST:PORT. May be repeated.
    #[arg(long, value_name = "HOST:PORT", help_heading = OVERRIDES)]
    pub(crate) join: Vec<String>,
    /// Zone of this node. Nodes read only from peers in their own zone. An empty name is ignored.
    #[arg(long, value_name = "NAME", env = "LARDER_ZONE", help_heading = OVERRIDES)]
    pub(crate) zone: Option<String>,
    /// Cache what this node reads, but own no share of the cluster's data.
    #[arg(long, help_heading = OVERRIDES)]
    pub(crate) cache_only: bool,
    /// Forget a node that has been silent for this long, such as 1h, as under an autoscaler.
    #[arg(long, value_name = "TIME", help_heading = OVERRIDES)]
    pub(crate) expire_after: Option<String>,
    /// File containing the cluster's shared secret. On a loopback address, the default is a key
    /// that Larder generates for this user.
    #[arg(long, value_name = "FILE", env = "LARDER_CLUSTER_KEY", help_heading = OVERRIDES)]
    pub(crate) cluster_key: Option<PathBuf>,
    /// Declare that all nodes see the same files in this mount, even though its directory or
    /// endpoint looks local to this node. May be repeated.
    #[arg(long, value_name = "NAME", help_heading = OVERRIDES)]
    pub shared: Vec<String>,
    /// Allow files in this mount to be written, replaced and removed. May be repeated.
    #[arg(long, value_name = "NAME", help_heading = OVERRIDES)]
    pub writable: Vec<String>,
    /// Let a close on the FUSE mount return before the store has the file, in this writable mount
    /// or directory. May be repeated.
    #[arg(long, value_name = "NAME[/DIR]", help_heading = OVERRIDES)]
    pub write_back: Vec<String>,
    /// Listen address of the S3 endpoint [default: 127.0.0.1:9710].
    #[arg(long, value_name = "ADDR", env = "LARDER_S3", help_heading = OVERRIDES)]
    pub s3: Option<String>,
    /// Listen address of the HTTP endpoint [default: 127.0.0.1:9711].
    #[arg(long, value_name = "ADDR", env = "LARDER_HTTP", help_heading = OVERRIDES)]
    pub http: Option<String>,
    /// Expose all mounts under this existing directory through FUSE.
    #[arg(long, value_name = "DIR", env = "LARDER_FUSE", help_heading = OVERRIDES)]
    pub fuse: Option<PathBuf>,
    /// Put the files of this mount at the FUSE mount point itself, and show no other mount there.
    #[arg(long, value_name = "NAME", help_heading = OVERRIDES)]
    pub(crate) fuse_root: Option<String>,
    /// Let other users access the FUSE mount.
    #[arg(long, help_heading = OVERRIDES)]
    pub(crate) allow_other: bool,
    /// Owner of the files on the FUSE mount that record none.
    #[arg(long, hide = true)]
    pub(crate) fuse_uid: Option<u32>,
    /// Group of the files on the FUSE mount that record none.
    #[arg(long, hide = true)]
    pub(crate) fuse_gid: Option<u32>,
    /// Refuse to run programs from the FUSE mount.
    #[arg(long, hide = true)]
    pub(crate) fuse_noexec: bool,
}
