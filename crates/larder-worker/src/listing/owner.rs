// SPDX-License-Identifier: Apache-2.0
//! Cluster-wide listings: the owner of a prefix queries the store on behalf of all nodes.

use std::{sync::Arc, time::Duration};

use larder_core::{Error, Key, Result};
use larder_protocol::{
    member::WorkerId,
    wire::{
        message::{ListReply, ListRequest},
        peer::{PeerOperation, PeerResponse, Piece},
    },
};

use super::lister::{Lister, ListingRecency, Requester, list_key};
use crate::{listing_cache::CachedListing, mount::Mount, peers::peer_request};

impl Lister {
    /// Returns the peer that owns this listing, or `None` to list locally. Local directories are
    /// always listed locally, because their continuation tokens are valid only on the issuing node.
    fn listing_owner(&self, mount: &Mount, request: &ListRequest) -> Option<WorkerId> {
        let peers = self.router.peers(mount).filter(|_| !mount.storage.is_directory())?;
        let slot = Piece::at(0, 0).slot(mount.file_id(&Key::new(&request.prefix).ok()?));
        self.router.responsive_owner(mount, peers, slot)
    }

    /// Fetches a page from its owner. Returns `None` if the store must be queried instead.
    pub(super) async fn fetch_listing_from_owner(
        &self,
        mount: &Mount,
        request: &ListRequest,
        recency: ListingRecency,
    ) -> Option<CachedListing> {
        let owner = self.listing_owner(mount, request)?;
        let now = self.clock.timestamp();
        let age_max = match recency {
            ListingRecency::Since(_) => Duration::ZERO,
            ListingRecency::Fresh | ListingRecency::Within(_) => {
                let changed = mount.history.timeline.last_change_below(&request.prefix);
                let known_from = mount.freed_at().max(mount.distrusted_at()).max(self.started);
                let known_from = known_from.max(self.router.last_clock_step());
                now.since(changed.max(known_from)).saturating_sub(Duration::from_millis(1))
            }
        };
        let age_max =
            if let ListingRecency::Within(age) = recency { age.min(age_max) } else { age_max };
        let response = self.router.peers(mount)?.send_request(
            owner,
            peer_request(mount, PeerOperation::List(request.clone(), age_max)),
        );
        let PeerResponse::Page(page, age) =
            self.router.with_owner_timeout(mount, owner, response).await.ok()?
        else {
            return None;
        };
        let age = age.min(age_max);
        let listed = self.listings.listing(request, page, now.before(age));
        // Check the page against this node's freshness setting, since the owner's may differ.
        Some(listed).filter(|it| age.is_zero() || self.is_fresh(mount, request, it))
    }

    /// Returns a page that is at most `age_max` old, and caches the metadata of its files. Nodes
    /// that ask for the same page share one request to the store.
    pub(crate) async fn refresh_page(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        request: ListRequest,
        age_max: Duration,
    ) -> Result<ListReply> {
        let key = list_key(mount, request);
        let recency = ListingRecency::Within(age_max);
        let listed = self.fetch_listing_shared(mount, &key, recency, Requester::ThisNode).await?;
        // The page itself is of use only to peers, and would displace those of directories.
        if self.router.peers(mount).is_none() || self.listing_owner(mount, &key.request).is_some() {
            self.listings.remove(&key);
        }
        Ok(self.list_reply(&listed))
    }

    pub(crate) async fn list_for_peer(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        request: ListRequest,
        age_max: Duration,
    ) -> Result<PeerResponse> {
        // Never forward a peer's request: two nodes that each consider the other the owner would
        // deadlock.
        if self.listing_owner(mount, &request).is_some() {
            return Err(Error::invalid("this listing is owned by another node"));
        }
        let key = list_key(mount, request);
        let now = self.clock.timestamp();
        let is_expired =
            self.listings.get(&key).is_some_and(|it| !self.is_fresh(mount, &key.request, &it));
        let since = if is_expired { now } else { now.before(age_max) };
        let recency = ListingRecency::Since(since);
        let listed = self.fetch_listing_shared(mount, &key, recency, Requester::Peer).await?;
        if !mount.storage.skipped().report().is_empty() {
            return Err(Error::unsupported(
                "listings of this mount omit some names, so the requesting node must list the \
                 store directly",
            ));
        }
        Ok(PeerResponse::Page(listed.page, now.since(listed.sent)))
    }
}
