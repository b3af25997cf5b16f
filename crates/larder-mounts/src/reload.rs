// SPDX-License-Identifier: Apache-2.0
//! Applies the `[[mount]]` tables of a configuration that was read again.

use std::collections::BTreeSet;

use futures::future::join_all;
use larder_core::{Error, Result};

use crate::{
    MountRegistry, ProbeResult,
    definition::{Definition, Definitions, OpenedDefinition},
};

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
        let _changing = self.changing.lock().await;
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
        if let Err(error) = self.check_displaced(&configured) {
            let names = std::mem::take(&mut configured).into_keys();
            refused.extend(names.map(|name| {
                format!("mount {name}: it would replace the adopted mounts, but {error}")
            }));
        }
        self.state.lock().configured = configured;
        MountChanges { applied: Box::pin(self.reconcile_locked()).await, refused }
    }

    /// Fails if `configured` ends the adoption of a mount that has unfinished work.
    fn check_displaced(&self, configured: &Definitions) -> Result<()> {
        if configured.is_empty() || !self.state.lock().configured.is_empty() {
            return Ok(());
        }
        let adopted: Vec<String> = self.state.lock().overriding().keys().cloned().collect();
        let mut displaced = adopted.iter().filter(|name| !configured.contains_key(*name));
        displaced.try_for_each(|name| self.check_unused(name, None))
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
        match before.and(active).filter(OpenedDefinition::is_shared) {
            Some(_) => self.check_adopters(name, opened.as_ref()).await,
            None => Ok(()),
        }
    }
}
