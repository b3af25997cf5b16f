// SPDX-License-Identifier: Apache-2.0
//! Lists a pinned directory that has outgrown its size, so that removed files leave the pin.
//!
//! A directory that is replaced each night under new names would otherwise keep all of them: nobody
//! opens the old ones, and a load's listing reaches only one node.

use std::{collections::HashMap, sync::Arc, time::Duration};

use larder_core::{Clock, Path, Result, TaskKind, background::spawn_service};
use larder_pages::PageStore;
use larder_protocol::wire::{
    bill::PAGE_FILES,
    message::{ListRequest, ListStart},
};
use parking_lot::Mutex;

use crate::{listing::Lister, mount::WorkerMounts, resources::Resources, rules::RuleEngine};

/// How long after a fetch its pin's size is checked. All fetches within this time share the check.
const CHECK_DELAY: Duration = Duration::from_secs(1);
/// A peer's listing of this age will do.
const PAGE_AGE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of pages. The tokens of a faulty store may form a cycle.
const PAGES_MAX: usize = 1 << 20;

/// Watches the growth of pinned directories.
#[derive(Debug)]
pub(crate) struct PinSweeper {
    pins: Mutex<HashMap<Path, Watch>>,
    mounts: Arc<WorkerMounts>,
    pages: Arc<PageStore>,
    rules: Arc<RuleEngine>,
    lister: Arc<Lister>,
    clock: Clock,
}

#[derive(Debug, Default)]
struct Watch {
    is_checking: bool,
    /// What this node held of the directory after its last sweep.
    swept_bytes: u64,
}

impl PinSweeper {
    pub(crate) fn new(
        resources: &Resources,
        rules: &Arc<RuleEngine>,
        lister: &Arc<Lister>,
    ) -> Arc<Self> {
        let Resources { mounts, pages, clock, .. } = resources.clone();
        let rules = Arc::clone(rules);
        let lister = Arc::clone(lister);
        Arc::new(Self { pins: Mutex::default(), mounts, pages, rules, lister, clock })
    }

    /// Records that data of a file is being fetched.
    pub(crate) fn record_fetch(self: &Arc<Self>, file: &Path) {
        let rules = self.rules.current();
        let Some(directory) = rules.pinned.directory_of(file).map(|it| it.path.clone()) else {
            return;
        };
        let mut pins = self.pins.lock();
        if std::mem::replace(&mut pins.entry(directory.clone()).or_default().is_checking, true) {
            return;
        }
        let this = Arc::downgrade(self);
        let clock = self.clock.clone();
        spawn_service(async move {
            clock.sleep(CHECK_DELAY).await;
            if let Some(this) = this.upgrade() {
                TaskKind::Revalidation.track(this.check(directory)).await;
            }
        });
    }

    /// Sweeps a directory if it has grown by a quarter since it was pinned or last swept.
    async fn check(&self, directory: Path) {
        let swept = self.pins.lock().get(&directory).map_or(0, |it| it.swept_bytes);
        let has_grown = self
            .held_bytes(&directory)
            .is_some_and(|(held, entitled)| held / 5 * 4 > swept.max(entitled));
        if has_grown && let Err(error) = self.sweep(&directory).await {
            tracing::debug!(%directory, %error, "failed to list a pinned directory");
        }
        let held = self.held_bytes(&directory);
        let mut pins = self.pins.lock();
        match held {
            Some((held, _)) => pins.insert(
                directory,
                Watch { is_checking: false, swept_bytes: if has_grown { held } else { swept } },
            ),
            None => pins.remove(&directory),
        };
    }

    /// Returns what this node holds of a directory and what it may expect to, while it is pinned.
    fn held_bytes(&self, directory: &Path) -> Option<(u64, u64)> {
        let rules = self.rules.current();
        let pin = rules.pinned.directories.iter().find(|it| it.path == *directory)?;
        let usage = self.pages.class_usage().into_iter().find(|it| it.class == pin.class)?;
        Some((usage.bytes, pin.entitled_bytes))
    }

    /// Caching a page releases the pinned files that it lacks.
    async fn sweep(&self, directory: &Path) -> Result<()> {
        let mount = self.mounts.get(&directory.mount)?;
        let name = directory.key.as_str().trim_end_matches('/');
        let mut request = ListRequest {
            mount: directory.mount.clone(),
            prefix: if name.is_empty() { String::new() } else { format!("{name}/") },
            delimiter: None,
            start: ListStart::Beginning,
            max: PAGE_FILES as u32,
            current: false,
            now: false,
        };
        for _ in 0..PAGES_MAX {
            let page = self.lister.refresh_page(&mount, request.clone(), PAGE_AGE_MAX).await?.page;
            let Some(token) = page.next.clone() else { break };
            request.start = ListStart::Token(token);
        }
        Ok(())
    }
}
