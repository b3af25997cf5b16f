// SPDX-License-Identifier: Apache-2.0
//! Applies the `[[mount]]` tables of a configuration that was read again.

use std::collections::BTreeSet;

use futures::future::join_all;
use larder_core::{Error, Result};

use crate::{MountRegistry, ProbeResult, definition::Definition};

/// What a reload did to the mounts, as one line for each mount.
#[derive(Debug, Default)]
pub struct MountChanges {
    /// The changes that took effect.
    pub applied: Vec<String>,
    /// The changes that did not, each as `mount NAME: WHY`.
    pub refused: Vec<String>,
}

impl MountRegistry {
    /// Replaces the mounts of the file and the flags. A mount whose change is refused stays as it
    /// was.
    pub async fn reload(&self, new: Vec<Definition>) -> MountChanges {
        let changing = self.changing.lock().await;
        let mut configured = self.state.lock().configured.clone();
        let new = Definition::by_name(new);
        let names: BTreeSet<String> = configured.keys().chain(new.keys()).cloned().collect();
        let tests = names.iter().map(|it| self.test_edit(it, configured.get(it), new.get(it)));
        let outcomes = join_all(tests).await;
        let mut refused = Vec::new();
        for (name, outcome) in names.into_iter().zip(outcomes) {
            match (outcome, new.get(&name)) {
                (Ok(()), Some(definition)) => drop(configured.insert(name, definition.clone())),
                (Ok(()), None) => drop(configured.remove(&name)),
                (Err(error), _) => refused.push(format!("mount {name}: {error}")),
            }
        }
        self.state.lock().configured = configured;
        let mut applied = Box::pin(self.reconcile_locked()).await;
        drop(changing);
        // A mount that the configuration has lost is the cluster's until this has removed it.
        let was_served = self.state.lock().active.clone();
        refused.extend(
            Box::pin(self.publish())
                .await
                .iter()
                .map(|it| format!("in the cluster, {it}; this is tried again")),
        );
        let state = self.state.lock();
        for name in was_served.keys().filter(|it| !state.active.contains_key(*it)) {
            applied.retain(|it| !it.starts_with(&format!("mount {name}: ")));
            applied.push(format!("mount {name}: removed"));
        }
        MountChanges { applied, refused }
    }

    /// As at startup, a store that does not respond is accepted, and one that refuses is not.
    /// Only a store that responds may replace a mount's location.
    async fn test_edit(
        &self,
        name: &str,
        before: Option<&Definition>,
        after: Option<&Definition>,
    ) -> Result<()> {
        if before.map(|it| &it.values) == after.map(|it| &it.values) {
            return Ok(());
        }
        let opened = after.map(|it| self.opener.open_for_test(it)).transpose()?;
        let active = self.state.lock().active.get(name).cloned();
        if let Some(opened) = &opened {
            let moves = active.as_ref().is_some_and(|it| it.location() != opened.location());
            match opened.probe().await {
                ProbeResult::Reachable => {}
                ProbeResult::Unavailable(why) if moves => {
                    return Err(Error::unavailable(format!(
                        "the new location does not respond, so the previous one stays: {why}"
                    )));
                }
                ProbeResult::Unavailable(why) => {
                    tracing::warn!(mount = name, %why, "the store is unavailable");
                }
                ProbeResult::Rejected(error) => return Err(error),
            }
        }
        self.check_unused(name, opened.as_ref())?;
        self.check_other_nodes(name, opened.as_ref()).await
    }
}
