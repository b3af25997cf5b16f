// SPDX-License-Identifier: Apache-2.0
//! Checks whether a server could start with the command's own configuration and credentials.

use std::path::Path;

use larder_control::{Check, Verdict};
use larder_mounts::probe;
use larder_server::{
    config::Config,
    diagnosis::{
        disks, fuse,
        fuse_features::{self, Deployment},
        fuse_host, host, stores,
    },
    effective::EffectiveConfig,
    up::{add_saved_mounts, check, open_stores, probe_preconditions},
};

use super::store_context;

pub(super) async fn checks(mut effective: EffectiveConfig) -> Vec<Check> {
    let saved = add_saved_mounts(&mut effective);
    let EffectiveConfig { config, state, .. } = &effective;
    let mut checks = vec![disks::unwritable_state(state).unwrap_or_else(|| {
        Check::new(Verdict::Ok, "state", format!("{}: larder is not running", state.display()))
    })];
    let mut caches: Vec<_> = config.cache.iter().map(|it| (it.path.clone(), it.size())).collect();
    if caches.is_empty() {
        caches.push((state.join("cache"), None));
    }
    checks.extend(disks::caches(&caches, state));
    let is_kept = larder_keeper::is_holding(state);
    if is_kept {
        let message = format!("{}; start larder", larder_keeper::HOLDING);
        checks.push(Check::new(Verdict::Fail, "keeper", message));
    } else {
        checks.push(host::port("s3", config.s3.listen.0));
        checks.push(host::port("http", config.http.listen.0));
    }
    checks.extend(host::credentials(config));
    checks.push(fuse::availability(config));
    let has_writable_mount = config.mount.iter().any(|it| it.writable);
    if has_writable_mount {
        checks.extend(fuse::process_access(config));
    }
    let caches = caches.into_iter().map(|(path, _)| path).collect();
    let deployment = Deployment { config, caches, has_writable_mount, mount: None };
    checks.extend(config.fuse.mountpoint.iter().flat_map(|_| fuse_host::check()));
    checks.extend(deployment.features().iter().map(fuse_features::check));
    checks
        .extend(config.fuse.mountpoint.as_deref().filter(|_| !is_kept).map(fuse::free_mountpoint));
    checks.extend(config.fuse.mountpoint.iter().flat_map(|it| fuse::strays(it)));
    checks.extend([host::descriptors(), host::memory(config)]);
    checks.extend(saved.err().map(|error| Check::new(Verdict::Fail, "mount", error.to_string())));
    if config.mount.is_empty() {
        let message = "no mounts are configured; see `larder up --help`";
        checks.push(Check::new(Verdict::Warn, "mount", message));
    }
    checks.extend(mounts(config, state).await);
    checks
}

/// Probes the stores of the configured mounts.
pub(super) async fn mounts(config: &Config, state: &Path) -> Vec<Check> {
    let seams = store_context(state);
    let opened = match check(config).and_then(|()| open_stores(config, &seams)) {
        Ok(opened) => opened,
        Err(error) => return vec![Check::new(Verdict::Fail, "mount", error.to_string())],
    };
    let mut checks = stores::reachability(&opened, probe(&opened).await, Verdict::Warn);
    let inconclusive = probe_preconditions(&opened).await;
    checks.extend(stores::capabilities(&seams, inconclusive));
    checks
}
