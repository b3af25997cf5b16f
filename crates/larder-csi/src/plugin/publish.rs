// SPDX-License-Identifier: Apache-2.0
//! Publishes and unpublishes volumes. Both are idempotent.
//!
//! The kubelet repeats a publication for as long as the pod runs. A repeat succeeds without the
//! server, because after a failure some kubelets remove the volume's directory.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use larder_control::{ControlClient, ControlError, VolumeRequest, VolumeSource, VolumesInUse};
use larder_core::{Clock, ErrorKind};
use larder_fuse::mount_table;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    bind::{self, DetachedMount},
    server_link::{STEP_WAIT_MAX, ServerLink},
    volume::Volume,
};
use crate::{
    mount_table::{TargetState, bound_path, devices_in_use, state_of},
    status::{Code, Status},
};

/// Interval between reports of the mounts that are in use.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct Publisher {
    pub(super) server: ServerLink,
    /// The targets of the calls in progress.
    busy: Mutex<BTreeSet<PathBuf>>,
}

/// Marks a target as busy.
struct TargetGuard<'a> {
    publisher: &'a Publisher,
    target: PathBuf,
}

impl Drop for TargetGuard<'_> {
    fn drop(&mut self) {
        self.publisher.busy.lock().remove(&self.target);
    }
}

impl Publisher {
    pub(super) fn new(state: PathBuf, node: String) -> Self {
        Self { server: ServerLink { state, node }, busy: Mutex::default() }
    }

    pub(super) async fn publish(&self, volume: &Volume) -> Result<(), Status> {
        let _guard = self.claim(&volume.target)?;
        let target = volume.target.clone();
        match blocking(move || state_of(&mount_table()?, &target)).await? {
            TargetState::Published { is_writable }
                if is_writable != volume.options.is_read_only =>
            {
                return Ok(());
            }
            TargetState::Published { .. } => {
                let message = "the volume is already published with another read-only setting";
                return Err(Code::AlreadyExists.because(message));
            }
            TargetState::Deleted => {
                // If the directory is still missing, the next repeat tries again.
                let _ = self.bind(volume).await;
                return Ok(());
            }
            TargetState::Dead | TargetState::Unmounted => {}
        }
        self.bind(volume).await
    }

    /// Mounts the volume, over any earlier mount of it.
    async fn bind(&self, volume: &Volume) -> Result<(), Status> {
        let attributes = &volume.attributes;
        let request = VolumeRequest {
            token: volume.token()?,
            key: attributes.key.clone(),
            path: attributes.path(),
            user_namespace: attributes.user_namespace,
            write_back: attributes.write_back,
            load: attributes.load,
            pin_seconds: attributes.pin.map(|it| it.as_secs()),
        };
        let source: VolumeSource = self.server.ask("/v1/volumes", &request).await?;
        let key = source.key.clone();
        let names = attributes.names.clone();
        let creates = attributes.creates;
        let options = volume.options;
        let target = volume.target.clone();
        let cloning = blocking(move || DetachedMount::of(&source, &names, creates, options));
        let mount =
            timeout(STEP_WAIT_MAX, cloning).await.map_err(|_| self.server.no_answer())??;
        blocking(move || mount.attach(&target)).await?;
        tracing::info!(
            target: "larder::csi::publish", pod = volume.pod, path = request.path, key,
            "published a volume"
        );
        Ok(())
    }

    /// Fails with `NotFound` unless a volume is mounted on `target`.
    pub(super) async fn check_published(&self, target: PathBuf) -> Result<(), Status> {
        let path = blocking(move || Ok(bound_path(&mount_table()?, &target))).await?;
        path.map(drop).ok_or_else(|| Code::NotFound.because("no volume is published at that path"))
    }

    pub(super) async fn unpublish(&self, target: &Path) -> Result<(), Status> {
        let _guard = self.claim(target)?;
        self.flush(target).await?;
        let target = target.to_owned();
        blocking(move || bind::remove(&target)).await
    }

    /// Waits for what write-back has queued in a volume, because its node may be drained next.
    /// Without a server, the queue stays on disk for the next one.
    async fn flush(&self, target: &Path) -> Result<(), Status> {
        let target = target.to_owned();
        let path = blocking(move || Ok(bound_path(&mount_table()?, &target))).await?;
        let Some(path) = path else { return Ok(()) };
        let Ok(Ok(server)) =
            timeout(STEP_WAIT_MAX, ControlClient::connect(&self.server.state)).await
        else {
            return Ok(());
        };
        let body = serde_json::json!({ "path": path, "only_this_node": true });
        match timeout(STEP_WAIT_MAX, server.post::<()>("/v1/flush", &body)).await {
            Ok(Err(ControlError::Error(error))) if error.kind() == ErrorKind::Unavailable => {
                Err(error.into())
            }
            Ok(_) => Ok(()),
            Err(_) => Err(Code::Unavailable.because(format!(
                "the files that were written in {path} are still being uploaded; `larder status` \
                 on the node {} shows them",
                self.server.node
            ))),
        }
    }

    /// Tells the server which mounts have volumes, so that it can unmount the rest. Never returns.
    pub(super) async fn report_volumes_in_use(self: Arc<Self>) {
        loop {
            Clock::system().sleep(REPORT_INTERVAL).await;
            if let Ok(devices) = blocking(|| Ok(devices_in_use(&mount_table()?))).await {
                // The next report reaches a server that is absent now.
                let _ =
                    self.server.ask::<()>("/v1/volumes/in-use", &VolumesInUse { devices }).await;
            }
        }
    }

    fn claim(&self, target: &Path) -> Result<TargetGuard<'_>, Status> {
        if !self.busy.lock().insert(target.to_owned()) {
            return Err(Code::Aborted.because("another call for this volume is in progress"));
        }
        Ok(TargetGuard { publisher: self, target: target.to_owned() })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let panicked = |_| Code::Internal.because("the call panicked; see the log");
    tokio::task::spawn_blocking(work).await.map_err(panicked)?
}
