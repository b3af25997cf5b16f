// SPDX-License-Identifier: Apache-2.0
//! Probes the configured stores at startup.
//!
//! Startup probes run in the background, because a slow or unavailable store must not block access
//! to cached data. A permanent failure aborts startup if it is detected before startup completes.
//! If it is detected later, the process shuts down gracefully. A server that has taken over a mount
//! or listeners only reports the failure, because it would break the clients of all other stores.
//!
//! Nobody watches a detached server, so it waits for the probes before it reports that it is ready.

use std::{error::Error as _, time::Duration};

use larder_core::{Clock, MountName, TaskKind};
use larder_mounts::{ProbeResult, Rejection, probe_store};
use larder_ufs::CredentialsPending;
use larder_worker::{OpenedMount, Worker};
use tokio::sync::mpsc;

use crate::{
    exit::{CliError, CliResult, Exit},
    server_arguments::Up,
};

/// Delay between probes while the instance metadata service may still be starting.
const CREDENTIALS_POLL: Duration = Duration::from_secs(1);
/// How long a store that is required may be unavailable at startup.
const REQUIRED_WAIT_MAX: Duration = Duration::from_secs(10);
/// Delay between the probes of such a store.
const REQUIRED_POLL: Duration = Duration::from_secs(1);

/// The startup probes in flight.
#[derive(Debug)]
pub(super) struct StartupProbes {
    results: mpsc::Receiver<(MountName, ProbeResult)>,
    /// Whether startup waits for all results.
    delays_startup: bool,
}

impl StartupProbes {
    /// Probes every store, each in its own task.
    ///
    /// Fails if the `options` require the stores, and one does not answer.
    pub(super) async fn start(
        stores: &[OpenedMount],
        rejection: Rejection,
        options: &Up,
    ) -> CliResult<Self> {
        let is_first_server = rejection == Rejection::Fatal;
        if is_first_server && options.require_stores {
            require(stores).await?;
        }
        let soften = move |result| match result {
            ProbeResult::Rejected(error) if rejection == Rejection::Reported => {
                ProbeResult::Unavailable(error)
            }
            other => other,
        };
        let (sender, receiver) = mpsc::channel(stores.len().max(1));
        for store in stores {
            let store = store.clone();
            let sender = sender.clone();
            TaskKind::Probe.spawn(async move {
                let result = soften(probe_store(&store).await);
                let is_pending = awaits_credentials(&result);
                // The receiver is gone if startup has failed for another reason.
                let _ = sender.send((store.record.name.clone(), result)).await;
                if is_pending {
                    let result = soften(probe_until_credentials(&store).await);
                    let _ = sender.send((store.record.name, result)).await;
                }
            });
        }
        Ok(Self { results: receiver, delays_startup: is_first_server && options.detached })
    }

    /// Handles the results that startup depends on.
    ///
    /// Fails if a store reported a permanent error.
    pub(super) async fn check(&mut self, worker: &Worker) -> CliResult {
        if self.delays_startup {
            return self.wait_for_all(worker).await;
        }
        while let Ok((mount, result)) = self.results.try_recv() {
            handle_result(&mount, result, worker)?;
        }
        Ok(())
    }

    /// Waits for all probes, or until a store reports a permanent error.
    async fn wait_for_all(&mut self, worker: &Worker) -> CliResult {
        while let Some((mount, result)) = self.results.recv().await {
            handle_result(&mount, result, worker)?;
        }
        Ok(())
    }

    /// Resolves when a store reports a permanent error, and never otherwise.
    pub(super) async fn wait_for_failure(&mut self, worker: &Worker) -> CliError {
        match self.wait_for_all(worker).await {
            Ok(()) => std::future::pending().await,
            Err(failure) => failure,
        }
    }
}

/// Waits until each store answers.
///
/// Fails if one reports a permanent error, or stays unavailable.
async fn require(stores: &[OpenedMount]) -> CliResult {
    let clock = Clock::system();
    for store in stores {
        let uri = &store.record.uri;
        loop {
            match probe_store(store).await {
                ProbeResult::Reachable => break,
                ProbeResult::Unavailable(error) if error.is_by_store_policy() => break,
                ProbeResult::Unavailable(error) if clock.elapsed() > REQUIRED_WAIT_MAX => {
                    let remedy = "to mount without waiting for the store, add the option bg";
                    return Err(CliError::new(
                        Exit::Unavailable,
                        format!("{uri}: {error}; {remedy}"),
                    ));
                }
                ProbeResult::Unavailable(_) => clock.sleep(REQUIRED_POLL).await,
                ProbeResult::Rejected(error) => {
                    return Err(CliError::from_location_error(&error.context(uri)));
                }
            }
        }
    }
    Ok(())
}

/// Handles one result. A permanent error is fatal; a transient one is logged, and shown in the
/// status until the store responds.
fn handle_result(mount: &MountName, result: ProbeResult, worker: &Worker) -> CliResult {
    match result {
        ProbeResult::Reachable => Ok(()),
        ProbeResult::Unavailable(error) => {
            let message = if error.is_by_store_policy() {
                "the credentials may not list the mount's root; only paths that the store's \
                 policy allows will work"
            } else {
                "the store is unavailable; cached data remains readable"
            };
            tracing::warn!(%mount, why = %error, "{message}");
            worker.record_store_error(mount, &error);
            Ok(())
        }
        ProbeResult::Rejected(error) => {
            Err(CliError::from_location_error(&error.context(format!("mount {mount}"))))
        }
    }
}

/// Repeats the probe until the metadata service responds or its grace period ends.
async fn probe_until_credentials(store: &OpenedMount) -> ProbeResult {
    loop {
        Clock::system().sleep(CREDENTIALS_POLL).await;
        let result = probe_store(store).await;
        if !awaits_credentials(&result) {
            return result;
        }
    }
}

/// Returns whether a probe failed only because the instance metadata service has not supplied
/// credentials yet, and its grace period has not expired.
fn awaits_credentials(result: &ProbeResult) -> bool {
    let ProbeResult::Unavailable(error) = result else { return false };
    error.source().is_some_and(|cause| cause.is::<CredentialsPending>())
}
