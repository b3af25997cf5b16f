// SPDX-License-Identifier: Apache-2.0
//! Reads this node's zone from the label of its Kubernetes Node.
//!
//! From Kubernetes 1.35 on a pod has that label itself, and the downward API can put it into
//! `LARDER_ZONE`. Older clusters offer it only through the API server.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use clap::Args;
use larder_core::{Clock, Error, Result};
use larder_ufs::DocumentClient;
use serde::Deserialize;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// A new pod may start before its network or its role binding is in effect.
const ATTEMPTS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The arguments of `up` that apply in a pod.
#[derive(Debug, Args)]
pub(crate) struct KubernetesArgs {
    /// Unless a zone is set, use the label topology.kubernetes.io/zone of this Kubernetes Node. The
    /// pod's service account must be allowed to get nodes.
    #[arg(long, value_name = "NODE")]
    zone_from_node: Option<String>,
    /// The directory with the token and the certificate authority of the pod's service account.
    #[arg(long, hide = true, default_value = SERVICE_ACCOUNT)]
    service_account: PathBuf,
}

#[derive(Deserialize)]
struct NodeObject {
    metadata: NodeMetadata,
}

#[derive(Deserialize)]
struct NodeMetadata {
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

impl KubernetesArgs {
    /// Returns the configured zone, or else the zone of the Node.
    ///
    /// Fails if the Node can't be read, because the server would join the wrong ring.
    pub(super) async fn resolve_zone(&self, configured: Option<&str>) -> Result<String> {
        let (None, Some(node)) = (configured, &self.zone_from_node) else {
            return Ok(configured.unwrap_or_default().to_owned());
        };
        let mut labels = self.fetch_labels(node).await.map_err(|error| {
            let message = format!(
                "failed to read the zone of the Kubernetes Node {node}: {error}; let the pod's \
                 service account get nodes, or set LARDER_ZONE"
            );
            Error::new(error.kind(), message).with_source(error)
        })?;
        Ok(labels.remove(ZONE_LABEL).unwrap_or_else(|| {
            tracing::warn!(node, "the Kubernetes Node has no label {ZONE_LABEL}; using no zone");
            String::new()
        }))
    }

    async fn fetch_labels(&self, node: &str) -> Result<BTreeMap<String, String>> {
        let variable =
            |name| std::env::var(name).map_err(|_| Error::invalid(format!("{name} is not set")));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let url =
            format!("https://{host}:{}/api/v1/nodes/{node}", variable("KUBERNETES_SERVICE_PORT")?);
        let file = self.service_account.join("token");
        let token = tokio::fs::read_to_string(&file)
            .await
            .map_err(|error| Error::invalid(format!("cannot read {}: {error}", file.display())))?;
        let clock = Clock::system();
        let mut attempts = 1;
        let client = DocumentClient::new(Some(self.service_account.join("ca.crt")), clock.clone())?;
        let body = loop {
            match client.get(&url, Some(token.trim())).await {
                Err(error) if error.is_transient() && attempts < ATTEMPTS => attempts += 1,
                result => break result?,
            }
            clock.sleep(RETRY_DELAY).await;
        };
        let object: NodeObject = serde_json::from_slice(&body)
            .map_err(|error| Error::invalid(format!("{url} returned no Node: {error}")))?;
        Ok(object.metadata.labels)
    }
}
