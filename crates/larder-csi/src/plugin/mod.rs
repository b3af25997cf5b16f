// SPDX-License-Identifier: Apache-2.0
//! The node plugin, which the kubelet calls.
//!
//! `endpoints` listens, `grpc`, `framing` and `messages` are the protocol, `service` answers the
//! calls, `volume` and `attributes` parse a volume, `publish` publishes it, and `bind` mounts it.
//! `controller` answers the calls about the volumes of claims, which the `external-provisioner`
//! makes on one of the nodes. Both ask the node's server through `server_link`.

mod attributes;
mod bind;
mod controller;
mod endpoints;
mod framing;
mod grpc;
mod messages;
mod publish;
mod server_link;
mod service;
#[cfg(test)]
mod tests;
mod volume;

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use larder_core::{Error, Result, background::spawn_service};
use larder_keeper::PluginEnding;

use endpoints::PluginSocket;
use publish::Publisher;
use service::NodeService;

/// Maximum length of a driver's name, from the CSI specification.
const DRIVER_NAME_MAX: usize = 63;

/// The settings of a node plugin.
#[derive(Debug)]
pub struct NodePlugin {
    /// The state directory of the node's server.
    pub state: PathBuf,
    /// The name of the Kubernetes node.
    pub node_id: String,
    /// The kubelet's root directory.
    pub kubelet_dir: PathBuf,
    /// The name in the CSIDriver object.
    pub driver_name: String,
    /// Where to answer health probes.
    pub health_listen: Option<SocketAddr>,
}

impl NodePlugin {
    /// Runs the plugin and its keeper until `stop` is set. Blocks.
    ///
    /// Fails with `Invalid` for a wrong kubelet directory, `AlreadyExists` if the port or the
    /// keeper is taken.
    pub fn run(self, stop: &AtomicBool) -> Result<()> {
        let Self { state, node_id, kubelet_dir, driver_name, health_listen } = self;
        let mut socket = PluginSocket::new(&kubelet_dir, &driver_name)?;
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().map_err(|error| {
            Error::internal(format!("failed to start the async runtime: {error}"))
        })?;
        let entered = runtime.enter();
        let publisher = Arc::new(Publisher::new(state.clone(), node_id));
        let service = Arc::new(NodeService { driver_name, publisher: Arc::clone(&publisher) });
        // Probes wait in the listener's queue until the plugin has taken over.
        let mut health = health_listen.map(endpoints::bind_health).transpose()?;
        let mut sweeper: Option<tokio::task::JoinHandle<()>> = None;
        let ending = larder_keeper::run_in_plugin(&state, stop, |is_active| {
            if let Some(previous) = sweeper.take() {
                previous.abort();
            }
            if is_active {
                socket.listen(&service)?;
                if let Some(listener) = health.take() {
                    spawn_service(endpoints::serve_health(listener));
                }
                sweeper = Some(spawn_service(Arc::clone(&publisher).report_volumes_in_use()));
            }
            Ok(())
        });
        socket.remove();
        drop(entered);
        runtime.shutdown_timeout(Duration::from_secs(1));
        if let PluginEnding::Abandoned(Some(mountpoint)) = ending? {
            let message = "the server has stopped; detaching its mounts";
            tracing::info!(target: "larder::csi", "{message}");
            // The volumes stay mounted, and fail. A container that starts on a bare target would
            // write to the machine's disk.
            crate::detach_key_mounts(&mountpoint, &[]);
            larder_fuse::detach_mount(&mountpoint);
        }
        Ok(())
    }
}

/// Accepts a name that the CSI specification allows for a driver, or says what it allows.
pub fn parse_driver_name(name: &str) -> Result<String, String> {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
    let is_outer = |c: char| c.is_ascii_alphanumeric();
    let is_valid = name.starts_with(is_outer) && name.ends_with(is_outer);
    match is_valid && name.len() <= DRIVER_NAME_MAX && name.chars().all(is_inner) {
        true => Ok(name.to_owned()),
        false => Err(format!("use up to {DRIVER_NAME_MAX} letters, digits, dots and dashes")),
    }
}
