// SPDX-License-Identifier: Apache-2.0
//! The recent commits of the mounted revision.
//!
//! Larder uses the history to check that a requested commit belongs to the mounted revision, and
//! not to another branch or a pull request. Clients resolve a branch once and then request files by
//! commit hash. Those requests may reach another node, or arrive after a restart.

use std::time::Duration;

use larder_core::{Error, Result};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::api::{HubClient, Redirects, next_page};
use crate::adapter::rest;

const COMMITS_MAX: usize = 200;
const PAGES_MAX: usize = 10;
/// Minimum interval between refreshes, so that requests for unknown hashes cannot exhaust the hub's
/// rate limit.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The cached commit history. The lock is held during a refresh, so that concurrent callers share
/// one request.
#[derive(Default)]
pub(super) struct CommitHistory(Mutex<HistoryState>);

#[derive(Default)]
struct HistoryState {
    /// Newest first; `None` if the endpoint serves no history.
    commits: Option<Vec<String>>,
    /// When the last refresh started.
    refreshed: Option<Duration>,
    /// The error from the last refresh, if it failed.
    failure: Option<Error>,
}

#[derive(Deserialize)]
struct ListedCommit {
    id: String,
}

impl CommitHistory {
    /// Returns whether `sha` is a recent commit of `revision`, or `None` if the endpoint serves no
    /// history.
    pub(super) async fn contains(
        &self,
        api: &HubClient,
        revision: &str,
        sha: &str,
    ) -> Result<Option<bool>> {
        let clock = api.clock();
        let requested_at = api.clock().elapsed();
        let mut state = self.0.lock().await;
        let find =
            |state: &HistoryState| state.commits.as_ref().map(|all| all.iter().any(|it| it == sha));
        if find(&state) == Some(true) {
            return Ok(Some(true));
        }
        if state.refreshed.is_none_or(|at| at < requested_at) {
            let due = state.refreshed.map_or(Duration::ZERO, |at| at + REFRESH_INTERVAL_MIN);
            clock.sleep(due.saturating_sub(clock.elapsed())).await;
            let started = clock.elapsed();
            match fetch(api, revision, state.commits.as_deref().unwrap_or_default()).await {
                Ok(commits) => (state.commits, state.failure) = (commits, None),
                Err(error) => state.failure = Some(error),
            }
            state.refreshed = Some(started);
        }
        state.failure.as_ref().map_or_else(|| Ok(find(&state)), |error| Err(error.duplicate()))
    }
}

/// Fetches the commit history from the hub. Stops after one page if the newest commit is the same
/// as in the cached history `known`.
async fn fetch(api: &HubClient, revision: &str, known: &[String]) -> Result<Option<Vec<String>>> {
    let mut commits = Vec::new();
    let mut query = String::new();
    for _ in 0..PAGES_MAX {
        let request =
            api.request(&format!("commits/{}?{query}", rest::encode_component(revision)))?;
        let reply = api.send(request, Redirects::Follow).await?;
        // The real hub sends an error code when something is missing. A response without one comes
        // from a mirror that serves no history.
        if commits.is_empty()
            && matches!(reply.status().as_u16(), 404 | 405 | 501)
            && !reply.headers().contains_key("x-error-code")
        {
            return Ok(None);
        }
        let what = format!("the history of {revision} of {} on Hugging Face", api.repository);
        let reply = api.rest.check_status(reply, &what).await?;
        let next = next_page(&reply);
        let page: Vec<ListedCommit> = api.rest.json(reply).await?;
        commits.extend(page.into_iter().map(|it| it.id));
        if commits.first() == known.first() {
            return Ok(Some(known.to_vec()));
        }
        match next {
            Some(next) if commits.len() < COMMITS_MAX => query = next,
            _ => break,
        }
    }
    commits.truncate(COMMITS_MAX);
    Ok(Some(commits))
}
