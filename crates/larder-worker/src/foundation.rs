// SPDX-License-Identifier: Apache-2.0
//! Creates the low-level components that all request handlers depend on.

use std::sync::Arc;

use crate::{
    interest::Interests,
    invalidation::Invalidator,
    listing_cache::ListingState,
    metadata::MetadataCache,
    peers::PeerRouter,
    replaced::{PageInheritance, ReplacedVersions},
    resources::Resources,
    reuse::{Copies, PageSinks},
    rules::{RuleEngine, RuleSet},
};

/// The components that keep this node's cached state consistent and route requests to peers. This
/// struct is used only during construction: each higher-level component clones the fields it needs.
#[derive(Debug, Clone)]
pub(crate) struct Foundation {
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) router: Arc<PeerRouter>,
    pub(crate) rules: Arc<RuleEngine>,
    pub(crate) sinks: Arc<PageSinks>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) replaced: Arc<ReplacedVersions>,
    pub(crate) inheritance: Arc<PageInheritance>,
    pub(crate) interests: Arc<Interests>,
    pub(crate) invalidator: Arc<Invalidator>,
}

impl Foundation {
    pub(crate) fn new(
        resources: &Resources,
        listing: &ListingState,
        initial_rules: &Arc<RuleSet>,
    ) -> Self {
        let metadata = MetadataCache::new(resources);
        let router = PeerRouter::new(resources);
        let rules = RuleEngine::new(resources, &router, initial_rules);
        let sinks = PageSinks::new(resources, &rules);
        let copies = Copies::new(resources, &rules, &sinks);
        let replaced = ReplacedVersions::new(resources, &metadata, &copies);
        let inheritance = PageInheritance::new(resources, &metadata, &router);
        let interests = Interests::new(resources, listing, &router);
        let invalidator =
            Invalidator::new(resources, listing, &metadata, &rules, &replaced, &interests);
        Self {
            metadata,
            router,
            rules,
            sinks,
            copies,
            replaced,
            inheritance,
            interests,
            invalidator,
        }
    }
}
