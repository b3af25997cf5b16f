// SPDX-License-Identifier: Apache-2.0
//! Which speed-ups and guarantees a FUSE mount has, given its kernel, its rights and its disks.

use std::{fs, path::PathBuf};

use larder_control::{Check, FuseFeature, Verdict};
use larder_fuse::{
    MountWatch, Passthrough, READ_AHEAD_KB, kernel_can_prune, kernel_can_revoke_names,
    may_prune_all, may_trace_other_users, passthrough_unavailable_reason,
    resend_unavailable_reason,
};

use crate::{
    config::Config,
    machine::{DiskInfo, is_in_user_namespace},
};

/// File systems that lie on top of others. The kernel passes no reads through to them.
const STACKED: [&str; 2] = ["overlay", "ecryptfs"];
const NO_PRUNE: &str = "this requires Linux 6.18 or later, or CAP_SYS_ADMIN";
const NO_TRACING: &str =
    "for other users' programs, this requires CAP_SYS_PTRACE and CAP_DAC_READ_SEARCH";

/// What the features of a mount depend on.
#[derive(Debug)]
pub struct Deployment<'a> {
    /// The configuration of the server.
    pub config: &'a Config,
    /// Its cache directories.
    pub caches: Vec<PathBuf>,
    /// Whether any of its mounts is writable.
    pub has_writable_mount: bool,
    /// The mount, unless the server is not running.
    pub mount: Option<&'a MountWatch>,
}

/// Returns a line of `larder doctor` for `feature`.
pub fn check(FuseFeature { name, benefit, missing }: &FuseFeature) -> Check {
    match missing {
        None => Check::new(Verdict::Ok, "fuse", format!("{name} is available: {benefit}")),
        Some(why) => Check::new(Verdict::Warn, "fuse", format!("no {name} ({benefit}); {why}")),
    }
}

impl Deployment<'_> {
    /// Returns the features that matter here. Without a mount point, there are none.
    pub fn features(&self) -> Vec<FuseFeature> {
        if self.config.fuse.mountpoint.is_none() {
            return Vec::new();
        }
        let feature = |name: &str, benefit: &str, missing| FuseFeature {
            name: name.to_owned(),
            benefit: benefit.to_owned(),
            missing,
        };
        let mut features = vec![
            feature(
                "passthrough",
                "the kernel reads cached files itself",
                self.why_no_passthrough(),
            ),
            feature("read-ahead", "large reads in order get 4 MiB ahead", self.why_no_read_ahead()),
            feature(
                "inode limit",
                "a walk of millions of files stays within the memory budget",
                (!kernel_can_prune() && !may_prune_all()).then(|| NO_PRUNE.to_owned()),
            ),
            feature(
                "crash recovery",
                "programs continue after a crash, as they do after a restart",
                resend_unavailable_reason().map(str::to_owned),
            ),
        ];
        if self.has_writable_mount {
            let benefit = "a repeated stat on a writable mount needs no request";
            features.insert(1, feature("name cache", benefit, self.why_no_name_cache()));
        }
        features
    }

    fn why_no_passthrough(&self) -> Option<String> {
        let refusal = match (self.mount, self.config.fuse.passthrough) {
            (_, Passthrough::Off) => Some("set fuse.passthrough to \"auto\""),
            (Some(mount), Passthrough::Auto) => mount.passthrough_disabled_reason(),
            (None, Passthrough::Auto) => passthrough_unavailable_reason(),
        };
        if let Some(refusal) = refusal {
            return Some(refusal.to_owned());
        }
        if is_in_user_namespace() {
            return Some("this requires root on the host, not only in a user namespace".to_owned());
        }
        for cache in &self.caches {
            let kind = DiskInfo::inspect(cache).ok()?.kind;
            let shown = cache.display();
            if STACKED.contains(&kind.as_str()) {
                return Some(format!("move the cache {shown} from {kind} to a plain file system"));
            }
        }
        self.why_untraced().filter(|_| self.has_writable_mount)
    }

    fn why_no_name_cache(&self) -> Option<String> {
        if !self.mount.map_or_else(kernel_can_revoke_names, MountWatch::can_revoke_names) {
            return Some("this requires Linux 5.11 or later".to_owned());
        }
        if self.config.fuse.users.iter().flatten().next().is_some() {
            return Some("this does not work with fuse.users".to_owned());
        }
        self.why_untraced()
    }

    fn why_untraced(&self) -> Option<String> {
        (self.config.fuse.allow_other && !may_trace_other_users()).then(|| NO_TRACING.to_owned())
    }

    fn why_no_read_ahead(&self) -> Option<String> {
        let Some(file) = self.mount.map(MountWatch::read_ahead_file) else {
            let is_root = rustix::process::geteuid().is_root() && !is_in_user_namespace();
            return (!is_root).then(|| "this requires root".to_owned());
        };
        let size = fs::read_to_string(&file).ok().and_then(|it| it.trim().parse::<u32>().ok());
        let remedy = format!("as root, run `echo {READ_AHEAD_KB} > {}`", file.display());
        size.is_none_or(|size| size < READ_AHEAD_KB).then_some(remedy)
    }
}
