// SPDX-License-Identifier: Apache-2.0
//! Announces readiness: as text on stderr, as JSON on stdout with `--json`, and to systemd.

use larder_client::Filesystem;
use larder_control::{FrontEndAddress, Verdict};
use larder_core::ByteSize;
use serde::Serialize;

use super::{caches::ResolvedCache, front_ends::FrontEnds};
use crate::{
    diagnosis::host,
    logging::LogGuard,
    machine::notify_ready,
    output::{self, Format},
};

/// The output of `up --json`.
#[derive(Serialize)]
struct StartupReport {
    pid: u32,
    faces: Vec<FrontEndAddress>,
    credentials: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_credentials: Option<String>,
    mounts: Vec<String>,
    caches: Vec<CacheSummary>,
}

#[derive(Serialize)]
struct CacheSummary {
    path: String,
    size: ByteSize,
}

/// Announces that the server is ready. Never blocks on a slow reader.
pub(super) fn started(
    log: &LogGuard,
    front_ends: &FrontEnds,
    filesystem: &Filesystem,
    caches: &[ResolvedCache],
    format: Format,
) {
    caches.iter().for_each(ResolvedCache::warn_if_unsuitable);
    let descriptors = host::descriptors();
    if descriptors.verdict == Verdict::Warn {
        tracing::warn!("{}", descriptors.finding);
    }
    let credentials = front_ends.credentials.display().to_string();
    for face in &front_ends.addresses {
        log.print(&format!("{:8} {}", face.face, face.address));
    }
    for face in front_ends.addresses.iter().filter(|it| it.face == "http") {
        let address = face.address.replace("0.0.0.0", "127.0.0.1");
        log.print(&format!("{:8} the dashboard at {address}/", "open"));
    }
    log.print(&format!("{:8} {credentials} (profile default)", "keys"));
    let shared = front_ends.cluster_credentials.as_ref().map(|path| path.display().to_string());
    if let Some(shared) = &shared {
        log.print(&format!("{:8} {shared} (profile default; valid on every node)", "keys"));
    }
    for mount in filesystem.mounts().iter() {
        log.print(&format!("{:8} {} = {}", "mount", mount.name, mount.uri));
    }
    if filesystem.mounts().is_empty() {
        log.print(&format!("{:8} none; try `larder mount add lake s3://my-bucket`", "mount"));
    }
    for cache in caches {
        let path = cache.path.display();
        let size = cache.usable_size();
        log.print(&format!("{:8} {path}, up to {size}", "cache"));
    }
    log.print("ready");
    if let Err(error) = notify_ready() {
        tracing::warn!(%error, "failed to notify systemd of readiness; check NOTIFY_SOCKET");
    }
    if format == Format::Text {
        return;
    }
    let summarize = |cache: &ResolvedCache| CacheSummary {
        path: cache.path.display().to_string(),
        size: cache.usable_size(),
    };
    let started = StartupReport {
        pid: std::process::id(),
        faces: front_ends.addresses.clone(),
        credentials,
        cluster_credentials: shared,
        mounts: filesystem.mounts().iter().map(|mount| mount.name.to_string()).collect(),
        caches: caches.iter().map(summarize).collect(),
    };
    tokio::task::spawn_blocking(move || {
        if let Err(failure) = output::json(&started)
            && !failure.message.is_empty()
        {
            tracing::warn!(why = failure.message, "failed to write the startup report to stdout");
        }
    });
}
