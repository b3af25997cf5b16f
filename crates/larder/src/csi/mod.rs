// SPDX-License-Identifier: Apache-2.0
//! `larder csi`: the node plugin of the Kubernetes CSI driver.
//!
//! The server on the node checks a pod's token and provides the FUSE mount of its key. The plugin
//! binds a directory of that mount into the pod's volume, and is the keeper of all mounts. It
//! stores nothing: the kernel's mount table says what is published.
//!
//! `endpoints` listens, `grpc` and `messages` are the protocol, `service` answers the calls,
//! `volume` parses a volume's definition, `publish` publishes it, and `bind` and `mount_table` work
//! with the kernel's mounts.

mod bind;
mod endpoints;
mod grpc;
mod messages;
mod mount_table;
mod publish;
mod service;
mod volume;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::builder::NonEmptyStringValueParser;
use larder_keeper::PluginEnding;
pub(crate) use mount_table::{detach_key_mounts, key_mounts_directory};

use crate::{
    config::LogFormat,
    exit::{CliError, Exit},
    logging,
    machine::{catch_termination, raise_descriptor_limit},
};
use endpoints::PluginSocket;
use publish::Publisher;
use service::NodeService;

/// Maximum length of a driver's name, from the CSI specification.
const DRIVER_NAME_MAX: usize = 63;

/// Run the node plugin of the Kubernetes CSI driver.
///
/// The Helm chart runs this on each node, as root and with the state directory of the node's
/// server. The plugin registers with the kubelet, publishes volumes, and holds the server's mounts
/// while the server restarts. A new plugin takes over from the running one.
#[derive(Debug, clap::Args)]
pub(crate) struct CsiArgs {
    /// Name of this Kubernetes node.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    node_id: String,
    /// The kubelet's root directory, at the same path as on the host.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    kubelet_dir: PathBuf,
    /// Name of the driver, as in the CSIDriver object.
    #[arg(long, value_name = "NAME", default_value = "csi.larder.io", value_parser = driver_name)]
    driver_name: String,
    /// Address on which to answer /healthz and /readyz.
    #[arg(long, value_name = "ADDR")]
    health_listen: Option<SocketAddr>,
}

fn driver_name(name: &str) -> Result<String, String> {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
    let is_outer = |c: char| c.is_ascii_alphanumeric();
    let is_valid = name.starts_with(is_outer) && name.ends_with(is_outer);
    match is_valid && name.len() <= DRIVER_NAME_MAX && name.chars().all(is_inner) {
        true => Ok(name.to_owned()),
        false => Err(format!("use up to {DRIVER_NAME_MAX} letters, digits, dots and dashes")),
    }
}

/// Runs the plugin until it receives SIGTERM or SIGINT.
pub(crate) fn run(state: &Path, arguments: &CsiArgs) -> Result<(), CliError> {
    let stop = catch_termination();
    let mut socket = PluginSocket::new(&arguments.kubelet_dir, &arguments.driver_name)?;
    let _log = logging::start("info", LogFormat::Text)?;
    raise_descriptor_limit();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build().map_err(|error| {
        CliError::new(Exit::Failed, format!("failed to start the async runtime: {error}"))
    })?;
    let entered = runtime.enter();
    let publisher = Arc::new(Publisher::new(state.to_owned(), arguments.node_id.clone()));
    let service = Arc::new(NodeService {
        driver_name: arguments.driver_name.clone(),
        node_id: arguments.node_id.clone(),
        publisher: Arc::clone(&publisher),
    });
    // Probes wait in the listener's queue until the plugin has taken over.
    let mut health = arguments.health_listen.map(endpoints::bind_health).transpose()?;
    let mut sweeper = None;
    let ending = larder_keeper::run_in_plugin(state, stop, |is_active| {
        sweeper.take().inspect(tokio::task::JoinHandle::<()>::abort);
        if is_active {
            socket.listen(&service)?;
            health.take().map(|listener| tokio::spawn(endpoints::serve_health(listener)));
            sweeper = Some(tokio::spawn(Arc::clone(&publisher).report_volumes_in_use()));
        }
        Ok(())
    });
    socket.remove();
    drop(entered);
    runtime.shutdown_timeout(Duration::from_secs(1));
    if let PluginEnding::Abandoned(Some(mountpoint)) = ending? {
        tracing::info!("the server has stopped; detaching its mounts and all volumes");
        mount_table::detach_everything(&mountpoint);
    }
    Ok(())
}
