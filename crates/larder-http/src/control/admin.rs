// SPDX-License-Identifier: Apache-2.0
//! The routes that administer the process itself. The binary implements them, because only it knows
//! the configuration.

use std::{fmt::Debug, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::State,
    routing::{get, post},
};
use futures::{future::BoxFuture, stream::BoxStream};
use larder_client::{Caller, lock_report::ClusterLocks};
use larder_control::{
    BenchBody, BenchLine, BundleLine, Check, Diagnosis, FuseFeature, ReloadReport, RunningConfig,
    SupportFiles,
};
use larder_core::Error;
use tokio::{sync::watch, time::timeout};

use crate::{audit::HttpAudit, problem::JsonReply};

/// How long a request waits for the process to finish its startup.
const STARTUP_WAIT_MAX: Duration = Duration::from_secs(10);

/// The administration of a running process.
pub trait NodeAdmin: Debug + Send + Sync {
    /// Reads the configuration again and applies it, even if the future is dropped.
    fn reload(self: Arc<Self>) -> BoxFuture<'static, ReloadReport>;

    /// Returns the outcome of the last reload.
    fn last_reload(&self) -> Option<ReloadReport>;

    /// Returns the settings that are in effect.
    fn config(self: Arc<Self>) -> BoxFuture<'static, RunningConfig>;

    /// Checks the configuration, the machine and the stores.
    fn diagnose(self: Arc<Self>) -> BoxFuture<'static, Diagnosis>;

    /// Returns the locks and claims of all nodes.
    fn locks(self: Arc<Self>) -> BoxFuture<'static, ClusterLocks>;

    /// Returns what each node contributes to a support bundle.
    fn bundle(self: Arc<Self>)
    -> BoxFuture<'static, Result<BoxStream<'static, BundleLine>, Error>>;

    /// Returns this node's files for a support bundle.
    fn support_files(self: Arc<Self>) -> BoxFuture<'static, Result<SupportFiles, Error>>;

    /// Starts measuring the reads of a path. Dropping the stream stops that.
    fn bench(
        &self,
        caller: Caller,
        body: &BenchBody,
    ) -> Result<BoxStream<'static, BenchLine>, Error>;

    /// Returns the checks of the configuration and the machine that fail. Sends no request, and
    /// waits only briefly.
    fn failed_checks(self: Arc<Self>) -> BoxFuture<'static, Vec<Check>>;

    /// Returns what the FUSE mount had and lacked at the last check. Never waits.
    fn fuse_features(&self) -> Vec<FuseFeature>;

    /// Returns a failed check for each front end that its clients cannot reach. Never waits.
    fn outages(&self) -> Vec<Check>;
}

/// Holds the [`NodeAdmin`], which is created after the front ends. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AdminSlot(watch::Sender<Option<Arc<dyn NodeAdmin>>>);

impl AdminSlot {
    /// Starts to serve the routes.
    pub fn fill(&self, admin: Arc<dyn NodeAdmin>) {
        self.0.send_replace(Some(admin));
    }

    pub(crate) fn last_reload(&self) -> Option<ReloadReport> {
        self.0.borrow().as_ref()?.last_reload()
    }

    pub(crate) async fn failed_checks(&self) -> Vec<Check> {
        let admin = self.0.borrow().clone();
        let Some(admin) = admin else { return Vec::new() };
        admin.failed_checks().await
    }

    pub(crate) fn fuse_features(&self) -> Vec<FuseFeature> {
        self.0.borrow().as_ref().map(|admin| admin.fuse_features()).unwrap_or_default()
    }

    pub(crate) fn outages(&self) -> Vec<Check> {
        self.0.borrow().as_ref().map(|admin| admin.outages()).unwrap_or_default()
    }

    /// Returns the administration, once the process has started.
    ///
    /// Fails with `Unavailable` if that takes too long.
    pub async fn wait(&self) -> Result<Arc<dyn NodeAdmin>, Error> {
        let mut slot = self.0.subscribe();
        let filled = timeout(STARTUP_WAIT_MAX, slot.wait_for(Option::is_some)).await;
        let admin = filled.ok().and_then(|filled| filled.ok()?.clone());
        admin.ok_or_else(|| Error::unavailable("larder is still starting; try again"))
    }
}

pub(super) fn router<S>(slot: AdminSlot) -> Router<S> {
    Router::new()
        .route("/v1/reload", post(reload))
        .route("/v1/config", get(config))
        .route("/v1/locks", get(locks))
        .route("/v1/doctor", post(diagnose))
        .with_state(slot)
}

async fn reload(State(slot): State<AdminSlot>, audit: HttpAudit) -> JsonReply<ReloadReport> {
    let report = slot.wait().await?.reload().await;
    if report.error.is_some() || !report.refused.is_empty() {
        audit.fail(&Error::invalid("reload failed; see the process's log"));
    }
    Ok(Json(report))
}

async fn config(State(slot): State<AdminSlot>) -> JsonReply<RunningConfig> {
    Ok(Json(slot.wait().await?.config().await))
}

async fn locks(State(slot): State<AdminSlot>) -> JsonReply<ClusterLocks> {
    Ok(Json(slot.wait().await?.locks().await))
}

async fn diagnose(State(slot): State<AdminSlot>) -> JsonReply<Diagnosis> {
    Ok(Json(slot.wait().await?.diagnose().await))
}
