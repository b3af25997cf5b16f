// SPDX-License-Identifier: Apache-2.0
//! Sends the plugin's requests to the server of its node.

use std::{path::PathBuf, time::Duration};

use larder_control::{ControlClient, ControlError};
use tokio::time::timeout;

use crate::status::{Code, Status};

/// How long a publication waits for the server, and then for the directory. Together they stay
/// below the time for which the server keeps a mount that has no volume.
pub(super) const STEP_WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) struct ServerLink {
    /// The server's state directory.
    pub(super) state: PathBuf,
    /// The name of the Kubernetes node.
    pub(super) node: String,
}

impl ServerLink {
    pub(super) async fn ask<T: serde::de::DeserializeOwned>(
        &self,
        route: &str,
        body: &(impl serde::Serialize + Sync),
    ) -> Result<T, Status> {
        let asking = async { ControlClient::connect(&self.state).await?.post(route, body).await };
        match timeout(STEP_WAIT_MAX, asking).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(ControlError::Error(error))) => Err(error.into()),
            Ok(Err(ControlError::NotRunning(_))) => Err(self.problem("is not running")),
            Err(_) => Err(self.no_answer()),
        }
    }

    pub(super) fn no_answer(&self) -> Status {
        self.problem("does not answer")
    }

    fn problem(&self, problem: &str) -> Status {
        Code::Unavailable.because(format!(
            "Larder's server {problem} on the node {}; check the state and the log of its mount \
             pod there. Kubernetes retries until the server is back",
            self.node
        ))
    }
}
