// SPDX-License-Identifier: Apache-2.0
//! All settings but a mount's. Their doc comments are the text that `larder config docs` prints.

use std::{collections::BTreeMap, path::PathBuf};

use larder_core::{ByteSize, Owners, Priority};
use larder_fuse::Passthrough;
use larder_mounts::FreshnessSetting;
use larder_mounts::Mount;
use larder_settings::{HumanDuration, Section, SettingType, Shape, settings};
use larder_worker::TableFormat;

use super::{
    Capacity, ConfigLayers,
    value::{Listen, LogFormat, LogLevel, Prefix},
};
use crate::machine::{DiskInfo, default_budget, memory_limit};

/// Declares the complete configuration from its sections.
macro_rules! sections {
    (one { $($one:ident: $one_kind:ident,)* } many { $($many:ident: $many_kind:ident,)* }) => {
        /// The complete configuration of one process.
        #[derive(Debug, Clone)]
        pub struct Config {
            /// The settings before the first table.
            pub general: General,
            $(#[doc = concat!("The table `", stringify!($one), "`.")]
            pub $one: $one_kind,)*
            $(#[doc = concat!("The tables `", stringify!($many), "`.")]
            pub $many: Vec<$many_kind>,)*
        }
        impl Config {
            /// Descriptions of all sections and their settings.
            pub const SECTIONS: &'static [Section] = &[
                General::section("", Shape::Root),
                $($one_kind::section(stringify!($one), Shape::One),)*
                $($many_kind::section(stringify!($many), Shape::Many),)*
            ];

            /// Builds the typed configuration from values that have been validated individually.
            pub fn from_layers(layers: &ConfigLayers) -> larder_core::Result<Self> {
                Ok(Self {
                    general: layers.one("")?,
                    $($one: layers.one(stringify!($one))?,)*
                    $($many: layers.many(stringify!($many))?,)*
                })
            }
        }
    };
}

sections! {
    one {
        s3: S3,
        http: Http,
        fuse: Fuse,
        log: Log,
        access_log: AccessLog,
        scrub: Scrub,
        cluster: Cluster,
    }
    many {
        cache: Cache,
        mount: Mount,
        rules: PathRule,
        sync: ScheduledSync,
        check: ScheduledCheck,
        load: ScheduledLoad,
        notifications: Notifications,
        issuer: Issuer,
    }
}

settings! {
    /// Process-wide settings. They must come before the first table.
    pub struct General {
        /// State directory, which holds the control socket, cached metadata and the S3 endpoint's
        /// credentials. Defaults to `$XDG_STATE_HOME/larder`, or else `~/.local/state/larder`.
        state: Option<PathBuf>,
        /// Memory for data in flight to readers and to disk. In addition, the cache index may use
        /// up to the same amount. A percentage refers to the cgroup limit, or to the machine's
        /// memory. Defaults to `25%`, and at least 64 MiB.
        memory_budget: Option<Capacity>,
        /// The number of cores that Larder sizes its thread pools and
        /// [limits](sizing.md#what-grows-with-the-machine) for, from 1 to 1024. Defaults to the
        /// cores of the cgroup or the machine.
        threads: Option<u32>,
        /// Percentage of a shared disk to leave free, at most 90. A file of 64 MiB or more that is
        /// written on the mount treats the disk as full rather than use it, and the cache shrinks
        /// to leave 5% more.
        keep_free_percent: Option<u32>,
    }
}

impl General {
    /// Returns the configured or the default memory budget in bytes.
    pub fn memory_budget(&self) -> ByteSize {
        let limit = memory_limit();
        self.memory_budget.map_or_else(|| default_budget(&limit), |it| it.of(limit.limit))
    }
}

settings! {
    /// The S3 endpoint, which serves each mount as a bucket.
    pub struct S3 {
        /// Address to listen on.
        listen: Listen = "127.0.0.1:9710",
        /// PEM file with the certificate chain. If set, the endpoint accepts only TLS. The
        /// certificate and key are reloaded when they change.
        certificate_file: Option<PathBuf>,
        /// PEM file with the private key. Defaults to `certificate_file`.
        key_file: Option<PathBuf>,
        /// AWS credentials files with additional keys that may sign requests, one key per profile.
        /// Larder's own key in `STATE/credentials` is always accepted.
        credentials_files: Option<Vec<PathBuf>>,
        /// Accept unsigned requests. On writable mounts this includes writes and deletes, unless
        /// they come from a web page in a browser.
        anonymous: bool = false,
        /// Named key whose permissions apply to the unsigned requests that `anonymous` accepts. If
        /// unset, they have full access.
        anonymous_key: Option<String>,
        /// Domains for virtual-hosted-style requests (`bucket.s3.example.com`). Path-style requests
        /// work on any host name that is not below one of them.
        base_domains: Option<Vec<String>>,
        /// Origins allowed to make cross-origin (CORS) requests, such as `https://app.example`,
        /// `https://*.example` or `*`. If unset, none are allowed.
        cors_origins: Option<Vec<String>>,
    }
}

settings! {
    /// The [access log](monitoring.md#access-log) records reads, writes, listings and removals
    /// through any front end, and who requested them. Its lines are JSON, with the field names of
    /// S3 server access logs.
    pub struct AccessLog {
        /// Log file, or `/dev/stdout` for standard output. If the file is moved away, for example
        /// by `logrotate`, the next line creates a new one. If unset, access logging is disabled.
        file: Option<PathBuf>,
    }
}

settings! {
    /// The HTTP endpoint: dashboard, API, health checks, metrics and Hugging Face Hub routes.
    pub struct Http {
        /// Address to listen on.
        listen: Listen = "127.0.0.1:9711",
        /// PEM file with the certificate chain. If set, the endpoint accepts only TLS. The
        /// certificate and key are reloaded when they change.
        certificate_file: Option<PathBuf>,
        /// PEM file with the private key. Defaults to `certificate_file`.
        key_file: Option<PathBuf>,
    }
}

settings! {
    /// The FUSE file system, which exposes each mount as a directory under one mount point.
    pub struct Fuse {
        /// Directory to mount on. If unset, FUSE is disabled.
        mountpoint: Option<PathBuf>,
        /// How long the mount, and with it the S3 and HTTP ports, wait for a new server after a
        /// crash. After that, programs on the mount get errors.
        keep_for: HumanDuration = "2m",
        /// Allow other users to access the file system. Requires `user_allow_other` in
        /// `/etc/fuse.conf` unless Larder runs as root.
        allow_other: bool = false,
        /// Let the kernel read [large, fully cached files](mount.md#speed) directly, bypassing
        /// Larder. `auto` enables this where supported (Linux 6.9 or later, with CAP_SYS_ADMIN);
        /// `off` disables it.
        passthrough: Passthrough = "auto",
        /// Accepted and ignored: every mount shows symbolic links, permissions and timestamps.
        metadata: Option<bool>,
        /// Which stored owners, groups and directory modes apply: those set through `larder`, `all`
        /// including those of s3fs and rclone, or none (`off`), which ignores `chown`. Defaults to
        /// `all` if other users can enter the mount, and otherwise to `larder`.
        owners: Option<Owners>,
        /// Mount that stores the mount point's `.Trash-UID` directory, where Jupyter and file
        /// managers move deleted files. Defaults to the writable mount, if there is exactly one.
        trash: Option<String>,
        /// Mounts and directories with [write-back](write-back.md), such as `["scratch",
        /// "lake/checkpoints"]`. There, `close` returns before the store has the file.
        write_back: Option<Vec<String>>,
        /// Mounts whose [file locks](mount.md#locks) exclude only the programs of this node, such
        /// as `["scratch"]`. On other writable mounts that a cluster shares, a lock excludes all
        /// nodes or fails.
        local_locks: Option<Vec<String>>,
        /// Named key whose permissions apply to FUSE access. Without it or `users`, programs have
        /// full access.
        key: Option<String>,
        /// Named keys by UID, such as `{ 1000 = "ana" }`. Other users get the permissions of `key`,
        /// or no access if that is unset. The listed users are restricted on every node.
        users: Option<BTreeMap<String, String>>,
    }
}

impl SettingType<PathRule> for TableFormat {
    const WORD: &'static str = "`auto`, `iceberg`, `delta` or `none`";
}

impl SettingType<Fuse> for Owners {
    const WORD: &'static str = "`larder`, `all` or `off`";
}

impl SettingType<Fuse> for Passthrough {
    const WORD: &'static str = "`auto` or `off`";
}

settings! {
    /// Logging. Logs are written to stderr.
    pub struct Log {
        /// Log level, or a filter such as `info,larder_worker=debug`.
        level: LogLevel = "info",
        /// Log format: one line of text or one JSON object per event.
        format: LogFormat = "text",
        /// Log a request that takes this long, with where its time went. A transfer that keeps
        /// moving gets this time again for each 64 MiB. `0s` disables the slow-request log.
        slow_request: HumanDuration = "5s",
    }
}

settings! {
    /// Background verification of cached pages, to detect disk corruption early. Reads and cache
    /// fills take priority. A pass begins at startup, and then at most once an hour.
    pub struct Scrub {
        /// Maximum bytes scrubbed per second in each cache directory. `0` disables scrubbing.
        rate: ByteSize = "8MiB",
    }
}

settings! {
    /// Clustering. The nodes of a cluster form one cache: data fetched by one node is served to the
    /// others.
    pub struct Cluster {
        /// Address to listen on for other nodes, which must be able to reach it. If unset, the node
        /// runs standalone.
        listen: Option<Listen>,
        /// `host:port` that other nodes use to reach this one, if it differs from `listen`, for
        /// example from outside a container. `listen` may then be `0.0.0.0:9712`.
        advertise: Option<String>,
        /// Seed nodes, as `host:port`. One is enough to discover the rest. A host name may resolve
        /// to several addresses.
        join: Option<Vec<String>>,
        /// File with the secret shared by all nodes, such as the output of `openssl rand -hex 32`.
        /// Without it, the node can listen only on a loopback address.
        key_file: Option<PathBuf>,
        /// Encrypt traffic between nodes, and reject unencrypted connections. All nodes need the
        /// same value.
        tls: bool = true,
        /// Zone of this node, for networks that charge for cross-zone traffic. Nodes read only from
        /// peers in their own zone, so each zone fetches from the store once. Loads and pins cover
        /// [every zone](cluster.md#zones).
        zone: Option<String>,
        /// Cache what this node reads, but own no share of the cluster's data, so that nothing
        /// moves when the node comes or goes.
        cache_only: bool = false,
        /// Forget a member that has been silent for this long, at least `5s`. A node that has not
        /// reached its `join` addresses for as long refuses named keys. Give all nodes the same
        /// value. If unset, [members](cluster.md#members) stay until `larder forget`.
        expire_after: Option<HumanDuration>,
    }
}

settings! {
    /// A cache directory (at most 64). If none is configured, one is created in the state
    /// directory.
    pub struct Cache {
        /// Path of the directory. It cannot be shared between processes.
        path: PathBuf,
        /// Maximum size, such as `500GiB`, or `80%` of the disk. Defaults to 10% of the disk,
        /// reduced if needed to leave 5% of the disk free, and at least 64 MiB. The default is
        /// computed on first start and then stays fixed.
        size: Option<Capacity>,
    }
}

impl Cache {
    /// Returns the configured size in bytes. A percentage of a disk that cannot be inspected counts
    /// as not configured.
    pub fn size(&self) -> Option<ByteSize> {
        match self.size? {
            Capacity::Bytes(size) => Some(size),
            percent => Some(percent.of(DiskInfo::inspect(&self.path).ok()?.total)),
        }
    }
}

settings! {
    /// A caching rule for the files under a path (at most 100 rules). It changes only the
    /// settings that it names, and inherits the others from the rules above it. A rule that names
    /// nothing restores the defaults.
    pub struct PathRule {
        /// File or directory tree that the rule applies to: `/`, `/MOUNT` or `/MOUNT/KEY`.
        path: Prefix,
        /// Whether to cache these files. If `false`, reads go to the store and cached data is
        /// dropped. On the FUSE mount, the kernel still caches them. By default they are cached.
        cache: Option<bool>,
        /// Whether to [load these files ahead](mount.md#the-first-epoch) of programs that read
        /// others in the same tree. By default that happens unless the store charges for retrieval.
        prefetch: Option<bool>,
        /// Amount of data to protect from eviction on each node, unless the cache has to shrink.
        /// Data beyond this amount is evicted normally.
        pin: Option<ByteSize>,
        /// Eviction priority. Each cache directory evicts unpinned data of a lower priority first.
        /// The default is `normal`.
        priority: Option<Priority>,
        /// How long a file is served from the cache, counted from when its first page was cached.
        /// After that, the file is fetched again, unless the kernel still caches it for the FUSE
        /// mount.
        ttl: Option<HumanDuration>,
        /// Maximum cache space for these files. At the limit they evict each other, never other
        /// files.
        quota: Option<ByteSize>,
        /// Maximum number of these files in the cache. At the limit they evict each other.
        quota_files: Option<u64>,
        /// How [the files of tables](tables.md#freshness) are recognized. `auto` knows the names
        /// that common writers generate. With `iceberg` or `delta`, every name with a UUID counts
        /// as written once. With `none`, all files have the mount's freshness. The default is
        /// `auto`.
        table: Option<TableFormat>,
        /// The [freshness](concepts.md#freshness) of these files, in place of the mount's. Listings
        /// and missing names are never cached for longer than on the mount.
        freshness: Option<FreshnessSetting>,
        /// How long the expired metadata of these files may still be used while the store is
        /// unreachable, in place of the mount's setting.
        stale_if_error: Option<HumanDuration>,
        /// If `false`, the settings that this rule does not name have their defaults, and its files
        /// count against no key's share. By default it inherits.
        inherit: Option<bool>,
    }
}

settings! {
    /// Runs `larder sync` on a schedule. If several nodes have the same entry and it names only
    /// shared mounts, one of them starts each run.
    pub struct ScheduledSync {
        /// Source: `/MOUNT/DIRECTORY` or `file:///DIRECTORY`.
        from: String,
        /// Destination: `/MOUNT/DIRECTORY` or `file:///DIRECTORY`.
        to: String,
        /// Interval between the starts of runs, at least `1s`. The next run waits if the previous
        /// one is still running or paused.
        every: HumanDuration,
        /// Remove destination files that are not in the source.
        delete: bool = false,
        /// Safety limit for `delete`. If more files than this would be removed, none are. Give a
        /// percentage of the destination, such as `"50%"`, or a count, such as `"100files"`.
        max_delete: Option<crate::max_delete::MaxDelete> = "50%",
        /// Preserve symbolic links instead of following them.
        links: bool = false,
        /// Directory in which destination files are saved before they are replaced or removed, in
        /// the same form as `to`.
        backup_dir: Option<String>,
        /// Include only files that match one of these patterns.
        include: Option<Vec<String>>,
        /// Skip files that match any of these patterns.
        exclude: Option<Vec<String>>,
        /// Bandwidth limit per node, in bytes per second. Server-side copies are exempt.
        bwlimit: Option<ByteSize>,
        /// Local time of day during which the sync may start files, such as `22:00-06:00`.
        window: Option<String>,
    }
}

settings! {
    /// An OpenID Connect issuer whose tokens can be exchanged for temporary credentials
    /// (`AssumeRoleWithWebIdentity`).
    pub struct Issuer {
        /// Issuer URL, which must match the token's `iss` claim. The issuer's public keys are
        /// discovered from it.
        url: String,
        /// Required value of the token's `aud` claim.
        audience: String,
        /// Maps a token's `sub` claim to the named key it may assume. `*` is a wildcard.
        subjects: BTreeMap<String, String>,
        /// URL of the issuer's public keys, for when `url` cannot be reached. A Kubernetes API
        /// server has them at `/openid/v1/jwks`.
        jwks_url: Option<String>,
        /// JWKS file with the issuer's public keys, for when they cannot be fetched.
        jwks_file: Option<PathBuf>,
        /// File with a bearer token for fetching the issuer's public keys, which the Kubernetes API
        /// server requires.
        token_file: Option<PathBuf>,
        /// PEM file with CA certificates to trust in addition to the system's.
        ca_file: Option<PathBuf>,
    }
}

settings! {
    /// Scans a directory for corrupt and empty files on a schedule, using the nodes that share its
    /// mount.
    pub struct ScheduledCheck {
        /// Directory to check, as `/MOUNT/DIRECTORY`.
        path: String,
        /// Interval between the starts of runs.
        every: HumanDuration,
    }
}

settings! {
    /// Runs `larder load --table` on a schedule, and then evicts the previous run's files that are
    /// no longer live. If several nodes have the same entry for a shared mount, one of them starts
    /// each run.
    pub struct ScheduledLoad {
        /// Directory of an Iceberg or Delta table, as `/MOUNT/DIRECTORY`.
        table: String,
        /// Interval between the starts of runs, at least `1s`.
        every: HumanDuration,
        /// Load only these top-level columns of Parquet data files. If unset, whole files are
        /// loaded.
        columns: Option<Vec<String>>,
        /// Protect the live files from eviction. If `false`, each run ends an earlier pin.
        pin: Option<bool>,
        /// Also load, and with `pin` protect, the files that the table names outside its directory.
        /// If unset, they are skipped.
        external_files: Option<bool>,
    }
}

settings! {
    /// A feed of [change notifications](notifications.md) from an S3 store. Set either `token_file`
    /// or `queue_url`.
    pub struct Notifications {
        /// Name of the feed in `larder status` and in the log.
        name: String,
        /// File with the token that the store sends to the webhook, `/api/v1/notifications` on the
        /// HTTP endpoint.
        token_file: Option<PathBuf>,
        /// URL of an SQS queue. Larder deletes its messages, so each cluster needs its own queue.
        queue_url: Option<String>,
        /// Region of the queue. Defaults to the one in its URL, and then as for a mount.
        region: Option<String>,
        /// Profile whose credentials poll the queue, as for a mount.
        profile: Option<String>,
        /// AWS credentials file for the queue, as for a mount.
        credentials_file: Option<PathBuf>,
    }
}
