// SPDX-License-Identifier: Apache-2.0
//! Reports the state of a running server: its health checks, advice on its setup, and the
//! capabilities of its stores. Of the command's configuration, only what the server does not have
//! is checked.

use std::{
    collections::BTreeMap,
    path::{Path, absolute},
    time::Duration,
};

use larder_control::{Check, ControlClient, ControlError, Diagnosis, StatusDocument, Verdict};
use larder_core::{ByteSize, Result};
use larder_server::{
    config::Config,
    diagnosis::{disks, fuse, host, stores},
    effective::EffectiveConfig,
    exit::CliError,
    override_arguments::Overrides,
};
use larder_ufs::location::canonical;
use tokio::time::timeout;

use super::{before_start, store_context};
use crate::commands::{display::count, server, status::problems_of};

/// How long the server may take to report its status.
const STATUS_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long the server may take for its own checks, and for the probes of write preconditions.
const CHECKS_WAIT_MAX: Duration = Duration::from_secs(120);
/// How long to wait for the probes of write preconditions if a store is known to be failing.
const FAILING_STORE_WAIT_MAX: Duration = Duration::from_secs(5);

pub(super) async fn checks(
    control: ControlClient,
    state: &Path,
    own: Result<EffectiveConfig>,
    overrides: &Overrides,
) -> Vec<Check> {
    let shown = state.display();
    let before: StatusDocument = match within(STATUS_WAIT_MAX, control.get("/v1/status", &[])).await
    {
        Ok(status) => status,
        Err(why) => {
            let message = format!("{shown}: larder is running but reports no status: {why}");
            return vec![Check::new(Verdict::Fail, "state", message)];
        }
    };
    let finding = format!("{shown}: larder {} is running, pid {}", before.version, before.pid);
    let mut checks = vec![Check::new(Verdict::Ok, "state", finding)];
    let diagnosis = within(CHECKS_WAIT_MAX, server::post(state, "/v1/doctor", &())).await;
    let diagnosis = diagnosis.unwrap_or_else(|why| {
        let message = format!("the server did not check its disks and stores: {why}");
        Diagnosis { file: None, checks: vec![Check::new(Verdict::Warn, "state", message)] }
    });
    // The diagnosis has brought the health checks up to date.
    let status = within(STATUS_WAIT_MAX, server::status(state)).await;
    let status = status.unwrap_or_else(|_| before.clone());
    let mut advice = diagnosis.checks;
    advice.retain(|check| check.verdict != Verdict::Fail || status.problems.is_none());
    checks.extend(advice.into_iter().chain(in_order(&status)).chain(recovered(&before, &status)));
    checks.extend(problems_of(&status).iter().map(|it| {
        let finding = it.detail.strip_prefix(&format!("{} ", it.check)).unwrap_or(&it.detail);
        Check::new(it.verdict, &it.check, finding)
    }));
    checks.extend(hidden_mount(&status).filter(|_| !has_failed(&checks, "fuse")));
    let wait = if has_failed(&checks, "mount") { FAILING_STORE_WAIT_MAX } else { CHECKS_WAIT_MAX };
    let inconclusive = within(wait, server::post(state, "/v1/stores/probe", &())).await;
    let inconclusive =
        inconclusive.unwrap_or_else(|why| BTreeMap::from([("writable mounts".to_owned(), why)]));
    checks.extend(stores::capabilities(&store_context(state), inconclusive));
    let more = match own {
        Ok(own) => {
            let is_other_file = own.file.is_some() && own.absolute_file() != diagnosis.file;
            additions(own, &status, overrides, is_other_file).await
        }
        Err(_) if has_failed(&checks, "config") => Vec::new(),
        Err(error) => vec![Check::new(Verdict::Fail, "config", error.to_string())],
    };
    for check in more {
        if !checks.iter().any(|known| known.finding == check.finding) {
            checks.push(check);
        }
    }
    checks
}

/// Describes the listeners, the cluster and the pending uploads, as far as they are in order.
fn in_order(status: &StatusDocument) -> Vec<Check> {
    let listeners = status.faces.iter().filter(|it| matches!(it.face.as_str(), "s3" | "http"));
    let mut checks = Vec::from_iter(listeners.map(|it| {
        let address = it.address.trim_start_matches("http://");
        Check::new(Verdict::Ok, &it.face, format!("{address} is served by this larder"))
    }));
    let nodes = Vec::from_iter(status.workers.iter().flat_map(|worker| &worker.nodes));
    if !nodes.is_empty() && nodes.iter().all(|it| it.state != "away" && it.differs.is_empty()) {
        let nodes = count(nodes.len() as u64, "node");
        let finding = format!("the cluster has {nodes}, all reachable");
        checks.push(Check::new(Verdict::Ok, "node", finding));
    }
    if let Some(files) = status.waiting.as_ref().map(|it| &it.files).filter(|it| it.count > 0) {
        let bytes = ByteSize(files.bytes);
        let files = count(files.count, "written file");
        let finding = format!("{files} ({bytes}) not uploaded yet");
        checks.push(Check::new(Verdict::Ok, "writes", finding));
    }
    checks
}

/// Reports the errors that a successful probe has replaced. They may concern only some files.
fn recovered(before: &StatusDocument, now: &StatusDocument) -> Vec<Check> {
    let errors = |status: &StatusDocument| -> BTreeMap<String, String> {
        let mounts = status.workers.iter().flat_map(|worker| &worker.mounts);
        mounts.filter_map(|it| Some((it.record.name.to_string(), it.last_error.clone()?))).collect()
    };
    let before = errors(before);
    let now = errors(now);
    let gone = before.into_iter().filter(|(name, _)| !now.contains_key(name));
    let describe = |(name, error)| format!("{name}: the request before this check failed: {error}");
    gone.map(|it| Check::new(Verdict::Warn, "mount", describe(it))).collect()
}

/// Checks the mounts, directories and addresses that the command's flags or another configuration
/// file name, and that the server does not have.
async fn additions(
    own: EffectiveConfig,
    status: &StatusDocument,
    overrides: &Overrides,
    is_other_file: bool,
) -> Vec<Check> {
    let mut config = own.config;
    let mut checks = Vec::new();
    let serves = |face: &str, address: String| {
        let mut own = status.faces.iter().filter(|it| it.face == face);
        own.any(|it| it.address.rsplit("://").next() == Some(address.as_str()))
    };
    for (face, wanted) in [("s3", config.s3.listen.0), ("http", config.http.listen.0)] {
        let is_given = own.layers.tables_of(face)[0].explicit().contains_key("listen");
        let flag = if face == "s3" { &overrides.s3 } else { &overrides.http };
        let is_wanted = flag.is_some() || (is_given && is_other_file);
        if is_wanted && wanted.port() != 0 && !serves(face, wanted.to_string()) {
            checks.push(host::port(face, wanted));
        }
    }
    let point = config.fuse.mountpoint.as_deref().filter(|point| {
        (is_other_file || overrides.fuse.is_some())
            && !serves("fuse", fuse::canonicalize_parent(point).display().to_string())
    });
    checks.extend(point.map(fuse::free_mountpoint));
    let disks = || status.workers.iter().flat_map(|worker| &worker.disks);
    for cache in config.cache.iter().filter(|_| is_other_file || !overrides.cache.is_empty()) {
        if !disks().any(|disk| absolute(&disk.directory).ok() == absolute(&cache.path).ok()) {
            checks.push(disks::cache(&cache.path, cache.size()));
        }
    }
    config.mount.retain(|mount| {
        let name = mount.name.to_string();
        let uri = canonical(&mount.uri).ok();
        let is_flag = overrides.mount.iter().any(|flag| flag.starts_with(&format!("{name}=")));
        let mut served = status.mounts.iter();
        let is_served =
            served.any(|it| it.name.to_string() == name && Some(&it.uri) == uri.as_ref());
        let has_own_settings = overrides.endpoint.is_some() || !overrides.set.is_empty();
        (is_flag && has_own_settings) || ((is_other_file || is_flag) && !is_served)
    });
    if !config.mount.is_empty() {
        // Rules and schedules may name the mounts that were left out.
        let config = Config { rules: Vec::new(), sync: Vec::new(), check: Vec::new(), ..config };
        checks.extend(before_start::mounts(&config, &own.state).await);
    }
    checks
}

/// Returns a failure if the server's mount is in a mount namespace that this command cannot see.
fn hidden_mount(status: &StatusDocument) -> Option<Check> {
    let point = &status.faces.iter().find(|it| it.face == "fuse")?.address;
    let message = format!(
        "the mount at {point} is visible only to larder; start larder-mount.service instead"
    );
    (!larder_fuse::is_mounted(Path::new(point))).then(|| Check::new(Verdict::Fail, "fuse", message))
}

fn has_failed(checks: &[Check], subject: &str) -> bool {
    checks.iter().any(|check| check.verdict == Verdict::Fail && check.subject == subject)
}

/// Awaits a request for at most `wait`. The error is the reason why there is no response.
async fn within<T>(
    wait: Duration,
    request: impl Future<Output = Result<T, ControlError>>,
) -> Result<T, String> {
    let response = timeout(wait, request).await;
    let response = response.map_err(|_| format!("no response within {} s", wait.as_secs()))?;
    response.map_err(|error| CliError::from(error).message)
}
