// SPDX-License-Identifier: Apache-2.0
//! The `explain` request: the cached state of one file, and what the next open will do and why.

use std::sync::Arc;

use larder_core::{Clock, Freshness, Path, Result, page};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::PageStore;
use larder_protocol::wire::message::Explanation;

use crate::{
    foundation::Foundation,
    miss::Fetcher,
    mount::{Mount, Reason, WorkerMounts},
    peers::PeerRouter,
    resources::Resources,
    rules::RuleEngine,
};

/// Explains the cached state of one file.
#[derive(Debug)]
pub(crate) struct Explainer {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    clock: Clock,
    router: Arc<PeerRouter>,
    rules: Arc<RuleEngine>,
    fetcher: Arc<Fetcher>,
}

impl Explainer {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        fetcher: &Arc<Fetcher>,
    ) -> Arc<Self> {
        let Resources { mounts, meta, pages, clock, .. } = resources.clone();
        let Foundation { router, rules, .. } = foundation.clone();
        Arc::new(Self { mounts, meta, pages, clock, router, rules, fetcher: Arc::clone(fetcher) })
    }

    pub(crate) async fn handle_explain(&self, path: &Path) -> Result<Explanation> {
        let mount = self.mounts.get(&path.mount)?;
        let known = self.meta.status(path)?;
        let freshness = self.explain_freshness(&mount, path, known.as_ref());
        let age = known.as_ref().map(|known| self.clock.steady().since(known.checked_at));
        let status = match known {
            Some(MetadataEntry { state: PathState::Present(status), .. }) => Some(status),
            Some(_) => None,
            None => {
                self.router.status_cached_by_owner(&mount, path).await.map(|(status, _)| status)
            }
        };
        let mut explanation = Explanation {
            path: path.clone(),
            uri: mount.storage.uri(&path.key),
            owner: self.router.owner_of(&mount, &path.key).to_string(),
            status: None,
            age,
            freshness,
            resident_pages: 0,
            total_pages: 0,
            resident_bytes: 0,
            fetches: 0,
            rule: self.rules.current().deciding_rule(path).map(|rule| self.rules.rule_report(rule)),
            holders: Vec::new(),
        };
        if let Some(status) = status {
            let content = mount.content(&path.key, &status);
            let presence = self.pages.presence(content);
            let all = larder_core::ByteRange::new(0, status.length);
            explanation.resident_pages = u64::from(presence.pages);
            explanation.resident_bytes = presence.bytes;
            explanation.total_pages = page::pages_of(all).len() as u64;
            explanation.fetches = self.fetcher.fetches.count(content.id);
            explanation.holders = self.router.holders_of(&mount, path, &status, None).await;
            explanation.status = Some(status);
        }
        Ok(explanation)
    }

    fn explain_freshness(
        &self,
        mount: &Mount,
        path: &Path,
        known: Option<&MetadataEntry>,
    ) -> String {
        let Some(known) = known else {
            return "no metadata is cached; the next open queries the store".into();
        };
        let verdict = self.rules.verdict(mount, path, known);
        let what = match known.state {
            PathState::Present(_) => "the metadata",
            PathState::Absent => "the cached 'not found' result",
        };
        let age = self.clock.steady().since(known.checked_at).as_secs();
        let by_rule = |rule: &str| format!("{what} is {age} s old and {rule}");
        let reason = match verdict.reason {
            Reason::MayHaveChanged => format!("the file may have changed since {what} was cached"),
            Reason::NewerFile => format!("a file was seen that may be newer than {what}"),
            Reason::Table(Freshness::MaxAge(limit)) => {
                by_rule(&format!("this file of a table allows {} s", limit.as_secs()))
            }
            Reason::Table(_) => by_rule("a table's commit files are revalidated on every open"),
            Reason::Mount(Freshness::MaxAge(limit)) => {
                by_rule(&format!("the mount allows {} s", limit.as_secs()))
            }
            Reason::Rule(Freshness::MaxAge(limit)) => {
                by_rule(&format!("its rule allows {} s", limit.as_secs()))
            }
            Reason::Rule(Freshness::Immutable) => by_rule("its rule makes it immutable"),
            Reason::Rule(Freshness::Always) => by_rule("its rule revalidates on every open"),
            Reason::Mount(Freshness::Immutable) => by_rule("the mount is immutable"),
            Reason::Mount(Freshness::Always) => by_rule("the mount revalidates on every open"),
        };
        let is_absent = known.state == PathState::Absent;
        match verdict.is_fresh() {
            true if is_absent && mount.bypasses_listing_cache(true) => format!(
                "fresh: {reason}; the next open on the mount needs no store request, but one \
                 over S3 or HTTP does"
            ),
            true => format!("fresh: {reason}; the next open needs no store request"),
            false => format!("expired: {reason}; the next open queries the store"),
        }
    }
}
