// SPDX-License-Identifier: Apache-2.0
//! Every setting of Larder. The doc comments below are what `larder config docs` prints.

use std::{collections::BTreeMap, path::PathBuf};

use larder_core::{ByteSize, Priority};
use larder_fuse::Passthrough;
use larder_ufs::mount::Addressing;

use super::{
    describe::{sections, settings},
    value::{Authorize, HumanDuration, Listen, LogFormat, LogLevel, Named, Prefix, Price, Rule},
};

sections! {
    /// The whole configuration of one process.
    Config {
        root { general: General }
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
            issuer: Issuer,
        }
    }
}

settings! {
    /// Of the process as a whole.
    General {
        /// The state directory: the control socket, the metadata, the keys of the S3 face. Not
        /// set: `$XDG_STATE_HOME/larder`, else `~/.local/state/larder`.
        state: Option<PathBuf>,
        /// Memory for bytes on their way to readers and to disk, and at most as much again for
        /// knowing what is cached. Not set: a quarter of what the control group (or else the
        /// machine) allows, at least 64 MiB.
        memory_budget: Option<ByteSize>,
    }
}

settings! {
    /// The S3 face: each mount is a bucket.
    S3 {
        /// Where it listens.
        listen: Listen = "127.0.0.1:9710",
        /// A PEM file with its certificate and those above it: it speaks TLS only. Both files are
        /// read again when they change.
        certificate_file: Option<PathBuf>,
        /// A PEM file with the private key. Not set: it is in the first.
        key_file: Option<PathBuf>,
        /// More key pairs that requests may be signed with, beside Larder's own in
        /// `STATE/credentials`: AWS credentials files, each profile in them a key.
        credentials_files: Option<Vec<PathBuf>>,
        /// Answer requests without a signature too, on writable mounts also those that write and
        /// remove, unless a page in a browser sends them.
        anonymous: bool = false,
        /// The named key whose rights such requests have. Not set: they have all.
        anonymous_key: Option<String>,
        /// Host names below which a bucket may be named as the first label
        /// (`bucket.s3.example.com`); path style works always.
        base_domains: Option<Vec<String>>,
        /// Origins whose pages may ask in a browser (CORS), such as `https://app.example`,
        /// `https://*.example` or `*`. Not set: none.
        cors_origins: Option<Vec<String>>,
    }
}

settings! {
    /// Who read, wrote, listed and removed what, at all faces: a line of JSON for each request,
    /// with the field names of S3's server access logs.
    AccessLog {
        /// Where the lines go; `/dev/stdout` is the standard output. The file may be moved away,
        /// as `logrotate` does: the next line begins a new one. Not set: there is no access log.
        file: Option<PathBuf>,
    }
}

settings! {
    /// The HTTP face: the page and its API, health, metrics, and the paths of Hugging Face.
    Http {
        /// Where it listens.
        listen: Listen = "127.0.0.1:9711",
        /// A PEM file with its certificate and those above it: it speaks TLS only. Both files are
        /// read again when they change.
        certificate_file: Option<PathBuf>,
        /// A PEM file with the private key. Not set: it is in the first.
        key_file: Option<PathBuf>,
    }
}

settings! {
    /// The FUSE face: each mount is a directory below one mount point.
    Fuse {
        /// Where to mount. Not set: no FUSE face.
        mountpoint: Option<PathBuf>,
        /// Let other users read the mount; needs `user_allow_other` in `/etc/fuse.conf` unless
        /// Larder runs as root.
        allow_other: bool = false,
        /// Whether the kernel may read files that lie whole in the cache by itself, without
        /// Larder: `auto` where it can (Linux 6.9, CAP_SYS_ADMIN), or `off`.
        passthrough: Passthrough = "auto",
        /// Read-only mounts show symbolic links, permissions and times as writable ones do. That
        /// costs a request for each file that is looked at.
        metadata: bool = false,
        /// The mount in which `.Trash-UID` of the mount point lies, where Jupyter and file managers
        /// put what is deleted. Not set: the writable mount, if there is only one.
        trash: Option<String>,
        /// The named key whose rights programs on the mount have. Not set: they have all.
        key: Option<String>,
        /// Named keys by uid, such as `{ 1000 = "ana" }`. Other users have `key`, or no rights.
        users: Option<BTreeMap<String, String>>,
    }
}

settings! {
    /// Log lines go to stderr.
    Log {
        /// How much is said; a filter such as `info,larder_worker=debug` is understood too.
        level: LogLevel = "info",
        /// One line of text or one JSON object for each event.
        format: LogFormat = "text",
    }
}

settings! {
    /// Cached pages that nobody reads are read again, so that rot is found early. Readers and
    /// fills go first; a pass begins at most once an hour.
    Scrub {
        /// Bytes a second of each cache directory at most. `0`: off.
        rate: ByteSize = "8MiB",
    }
}

settings! {
    /// Other nodes, which together with this one are one cache: what one has fetched, the others
    /// have from it.
    Cluster {
        /// Where this node answers others, by an address that they reach. Not set: it is alone.
        listen: Option<Listen>,
        /// `host:port` by which others reach it, where that is another address, as outside of a
        /// container. Then `listen` may be `0.0.0.0:9712`.
        advertise: Option<String>,
        /// `host:port` of nodes to begin with; one is enough, it tells of the others. A name may
        /// have many addresses.
        join: Option<Vec<String>>,
        /// A file with a secret that all nodes have, such as `openssl rand -hex 32` makes. Without
        /// it a node answers on this machine only.
        key_file: Option<PathBuf>,
        /// Whether what goes between nodes is encrypted. A node with `true` answers no other.
        tls: bool = false,
        /// Where traffic between places costs money: nodes ask only those of their own zone, and
        /// the store is asked once for each zone.
        zone: Option<String>,
    }
}

settings! {
    /// A directory for cached pages, 64 of them at most. Without any: one in the state directory.
    Cache {
        /// Where. No two processes can share it.
        path: PathBuf,
        /// What it may hold. Not set: a tenth of its disk, but never more than is free there
        /// less a twentieth of the disk; decided at the first start and kept from then on.
        size: Option<ByteSize>,
    }
}

settings! {
    /// A name bound to a place in a store.
    Mount {
        /// The name: a bucket on the S3 face, a top directory on FUSE. `*` with the URI `s3://` is
        /// a mount for each bucket that the credentials can list.
        name: Named,
        /// `s3://bucket`, `s3://bucket/prefix`, `file:///directory`, or that of
        /// [another store](stores.md), where the settings below have their own meanings.
        uri: String,
        /// The files of a web server, one name a line. Not set: it has no listings.
        names_file: Option<PathBuf>,
        /// How old what is known about a file may be before the store is asked again.
        /// `immutable`: files never change. `always`: each open asks. Where nothing is set, each
        /// listing by S3 asks the store too; what is set is the rule for those as well.
        freshness: Option<Rule> = "60s",
        /// Whether every node of the cluster finds the same files there. For places that others
        /// can't reach, such as a directory or an endpoint on this machine, it has to be said.
        shared: bool = false,
        /// Whether files may be written, replaced and removed, by S3, on the mount point and by
        /// `larder put`, `cp`, `mv` and `rm`.
        writable: bool = false,
        /// Who decides what a named key may: its `policy`, or the `store`, which is asked with the
        /// pair of that key.
        authorize: Authorize = "policy",
        /// How long a yes of the store holds for one key and one version of an object.
        authorize_for: HumanDuration = "60s",
        /// Headers for each object that is made through it, unless its writer says otherwise:
        /// `x-amz-server-side-encryption*`, `x-amz-acl`, `x-amz-grant-*`, `x-amz-storage-class`,
        /// `x-amz-tagging`, `x-amz-object-lock-*`, `cache-control`.
        write_headers: Option<BTreeMap<String, String>>,
        /// How long past its freshness a status may still be used while the store does not
        /// answer. Not set: not at all.
        stale_if_error: Option<HumanDuration>,
        /// `http://host[:port]` or `https://host[:port]`. Not set: `AWS_ENDPOINT_URL_S3`, then
        /// `AWS_ENDPOINT_URL`, then the profile's `endpoint_url`, then Amazon's endpoint of the
        /// region.
        endpoint: Option<String>,
        /// The region. Not set: `AWS_REGION`, then `AWS_DEFAULT_REGION`, then the profile's, then
        /// `us-east-1`.
        region: Option<String>,
        /// Where the bucket stands in a request: before the host (`virtual`) or in the path.
        addressing: Addressing = "auto",
        /// The profile in the credentials file and in `AWS_CONFIG_FILE` (`~/.aws/config`). Not set:
        /// `AWS_PROFILE`, then `default`.
        profile: Option<String>,
        /// An AWS credentials file. Not set: all sources that [quickstart.md](quickstart.md) lists.
        /// Where this or `profile` is set, keys in the environment do not count.
        credentials_file: Option<PathBuf>,
        /// A PEM file of authorities to trust beside the system's. Not set: `AWS_CA_BUNDLE`.
        ca_file: Option<PathBuf>,
        /// Send requests without a signature, for public buckets.
        anonymous: bool = false,
        /// Agree to pay for requests, for buckets whose readers do (`x-amz-request-payer`).
        requester_pays: bool = false,
        /// Show objects on the mount point as programs that can be run; files of a directory are
        /// what they are there.
        executable: bool = false,
        /// What a million requests to the store cost, in any currency; costs in `larder status`
        /// and `larder advise` are in the same. Not set: requests cost nothing.
        price_per_million_requests: Option<Price>,
        /// What a million requests cost that list or write. Not set: as much as others.
        price_per_million_lists: Option<Price>,
        /// What 1 GiB read from the store costs. Not set: bytes cost nothing.
        price_per_gib: Option<Price>,
        /// Requests of this mount under way at once. An eighth of them is kept from jobs.
        max_concurrent_requests: u32 = 128,
        /// Requests of this mount in a second; those of jobs wait behind those of readers. Jobs of
        /// all nodes share this rate and the next. Not set: as many as the store bears, which is
        /// learnt where it asks to slow down.
        max_requests_per_second: Option<u32>,
        /// What may come for this mount in a second, at least `64KiB`; readers first. Not set: as
        /// much as comes.
        max_bytes_per_second: Option<ByteSize>,
    }
}

settings! {
    /// What of the cache the files below a path may have. The longest path that covers a file
    /// counts, alone: nothing is inherited from shorter ones. There are 100 at most. SIGHUP reads
    /// the rules again, and only these.
    PathRule {
        /// `/`, `/MOUNT` or `/MOUNT/KEY`: the file or directory of that name and all below it.
        path: Prefix,
        /// Whether files are cached at all. `false`: each read asks the store, and what is
        /// resident is dropped.
        cache: bool = true,
        /// So many of their bytes are never evicted; what is above that goes as anything else.
        pin: Option<ByteSize>,
        /// All of a lower priority is evicted before any of a higher one.
        priority: Priority = "normal",
        /// How long a file is given out of the cache after its first page came in; then it is
        /// fetched again.
        ttl: Option<HumanDuration>,
        /// The most bytes they may take. When it is full they evict their own, never others.
        quota: Option<ByteSize>,
        /// The most files that may be resident. When it is full they drop their own.
        quota_files: Option<u64>,
    }
}

settings! {
    /// Two directories that are kept in step: `larder sync`, again and again. Give it to several
    /// nodes, and one of those that live begins each run.
    ScheduledSync {
        /// `/MOUNT/DIRECTORY` or `file:///DIRECTORY`.
        from: String,
        /// The same.
        to: String,
        /// From the beginning of one run to that of the next, at least `1s`. A run that takes
        /// longer, or is paused, is waited for.
        every: HumanDuration,
        /// Remove the files that only `to` has.
        delete: bool = false,
        /// Remove nothing if more files would go than this: a share of `to` such as `"50%"`, or a
        /// count such as `"100files"`. A bare number is a share.
        max_delete: crate::max_delete::MaxDelete = 50,
        /// Copy symbolic links as links instead of following them.
        links: bool = false,
        /// Where files of `to` are saved before they are replaced or removed, written as `to` is.
        backup_dir: Option<String>,
        /// Only files that match one of these patterns.
        include: Option<Vec<String>>,
        /// No files that match one of these.
        exclude: Option<Vec<String>>,
        /// Bytes a second that each node moves at most.
        bwlimit: Option<ByteSize>,
        /// The time of day in which it works, such as `22:00-06:00`.
        window: Option<String>,
    }
}

settings! {
    /// An OpenID Connect issuer whose tokens get temporary keys (`AssumeRoleWithWebIdentity`).
    Issuer {
        /// The `iss` of its tokens. Its public keys are looked up below this address.
        url: String,
        /// The `aud` that a token must have.
        audience: String,
        /// By the `sub` of a token, in which `*` stands for anything, the key that it may assume.
        subjects: BTreeMap<String, String>,
        /// A file with its public keys, where they can't be fetched.
        jwks_file: Option<PathBuf>,
        /// A PEM file of authorities to trust beside the system's.
        ca_file: Option<PathBuf>,
    }
}

settings! {
    /// A directory that is looked through for broken and empty files again and again, by all nodes.
    ScheduledCheck {
        /// `/MOUNT/DIRECTORY`.
        path: String,
        /// From the beginning of one run to that of the next.
        every: HumanDuration,
    }
}
