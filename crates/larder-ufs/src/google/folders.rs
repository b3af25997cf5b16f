// SPDX-License-Identifier: Apache-2.0
//! Renames a folder atomically, in a bucket with a hierarchical namespace.
//!
//! The rename is a long-running operation. It can't be cancelled, and is never repeated, because a
//! repeat finds no source.

use std::time::Duration;

use http::Method;
use larder_core::{Error, ErrorKind, Result, RetryPolicy, fence};
use serde::{Deserialize, de::DeserializeOwned};

use super::store::Google;
use crate::{
    adapter::rest::{self, encode_component},
    http::{OutgoingBody, headers::sanitize},
};

/// How often and for how long a running operation is polled.
const POLLS: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(100), Duration::from_secs(2))
        .with_total_max(Duration::from_secs(600));
const MESSAGE_LENGTH_MAX: usize = 300;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StorageLayout {
    hierarchical_namespace: Feature,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Feature {
    enabled: bool,
}

#[derive(Deserialize)]
struct Operation {
    /// Ends with the id of the operation.
    name: String,
    #[serde(default)]
    done: bool,
    error: Option<OperationError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OperationError {
    message: String,
}

impl Google {
    /// Returns whether the bucket has a hierarchical namespace, which is fixed at its creation.
    pub(super) async fn is_hierarchical(&self) -> Result<bool> {
        if let Some(known) = self.has_hierarchy.get() {
            return Ok(*known);
        }
        let is_enabled = match self.bucket_call(Method::GET, "storageLayout").await {
            Ok(StorageLayout { hierarchical_namespace }) => hierarchical_namespace.enabled,
            Err(error) if error.is_transient() => return Err(error),
            // An emulator may lack the call, and credentials may be limited to a prefix.
            Err(_) => false,
        };
        Ok(*self.has_hierarchy.get_or_init(|| is_enabled))
    }

    /// Renames the folder `from`.
    ///
    /// Fails with `Internal` if the rename may still be running.
    pub(super) async fn rename_folder(&self, from: &str, to: &str) -> Result<()> {
        let source = format!("folders/{}", encode_component(&format!("{from}/")));
        let target = format!("folders/{}", encode_component(&format!("{to}/")));
        let call = format!("{source}/renameTo/{target}");
        let mut operation: Operation = match self.bucket_call(Method::POST, &call).await {
            // A folder outlives its last object, and Google removes only an empty one.
            Err(error) if error.kind() == ErrorKind::Invalid => {
                let head = rest::request_head(Method::DELETE, &self.bucket_url(&target))?;
                self.send(head, OutgoingBody::empty(), to).await.map_err(|_| error)?;
                self.bucket_call(Method::POST, &call).await?
            }
            begun => begun?,
        };
        if !operation.done {
            operation = fence::exempt(self.wait_for(&operation)).await.map_err(|cause| {
                let remedy = "`gcloud storage operations list` shows its outcome";
                Error::internal(format!("Google is still renaming {from}; {remedy}"))
                    .with_source(cause)
            })?;
        }
        operation.error.map_or(Ok(()), |OperationError { message }| {
            let message = sanitize(&message, MESSAGE_LENGTH_MAX);
            Err(Error::invalid(format!("Google could not rename {from}: {message}")))
        })
    }

    async fn wait_for(&self, operation: &Operation) -> Result<Operation> {
        let id = operation.name.rsplit('/').next().unwrap_or_default();
        let call = format!("operations/{}", encode_component(id));
        let poll = || async {
            let operation: Operation = self.bucket_call(Method::GET, &call).await?;
            operation.done.then_some(operation).ok_or_else(|| Error::unavailable("it is running"))
        };
        POLLS.retry(self.rest.0.clock(), poll).await
    }

    async fn bucket_call<T: DeserializeOwned>(&self, method: Method, path: &str) -> Result<T> {
        let head = rest::request_head(method, &self.bucket_url(path))?;
        self.request_json(head, OutgoingBody::empty(), path).await
    }

    fn bucket_url(&self, path: &str) -> String {
        format!("{}/storage/v1/b/{}/{path}", self.endpoint, self.bucket)
    }
}
