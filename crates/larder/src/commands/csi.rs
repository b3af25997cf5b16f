// SPDX-License-Identifier: Apache-2.0
//! `larder csi`: runs the CSI node plugin in this process.

use std::{net::SocketAddr, path::PathBuf};

use clap::builder::NonEmptyStringValueParser;
use larder_csi::NodePlugin;
use larder_server::{
    config::LogFormat,
    exit::CliResult,
    logging,
    machine::{catch_termination, raise_descriptor_limit},
};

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
    #[arg(long, value_name = "NAME", default_value = "csi.larder.io")]
    #[arg(value_parser = larder_csi::parse_driver_name)]
    driver_name: String,
    /// Address on which to answer /healthz and /readyz.
    #[arg(long, value_name = "ADDR")]
    health_listen: Option<SocketAddr>,
}

pub(super) fn run(state: PathBuf, arguments: CsiArgs) -> CliResult {
    let stop = catch_termination();
    let _log = logging::start("info", LogFormat::Text)?;
    raise_descriptor_limit();
    let CsiArgs { node_id, kubelet_dir, driver_name, health_listen } = arguments;
    Ok(NodePlugin { state, node_id, kubelet_dir, driver_name, health_listen }.run(stop)?)
}
