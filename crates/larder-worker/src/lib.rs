// SPDX-License-Identifier: Apache-2.0
//! The worker: owns the metadata and page stores, serves client requests and fetches missing data.
//!
//! The worker does not depend on the client or any front end; they call it through
//! [`larder_protocol::wire::service`], which [`Worker`] implements. `Worker` only wires up
//! components and dispatches to them. Each component owns its state and holds only the components
//! it calls. A module depends only on those in the rows below it:
//!
//! | modules | responsibility |
//! |---|---|
//! | `worker` | construction and dispatch |
//! | `report`, `trees` | status reports; loads the trees that programs are reading |
//! | `revalidation` | keeps the metadata of files that are being read fresh, by listings |
//! | `resident` | load, free, purge, cache directories |
//! | `write`, `status` | changes and their publication; stat requests |
//! | `read`, `listing` | read requests; list requests |
//! | `open` | resolves the current version of a file |
//! | `miss` | fetches uncached data from peers or the store |
//! | `foundation` | creates the components of the next seven rows |
//! | `invalidation` | keeps metadata, listings and pages consistent |
//! | `interest` | who must be told of a change |
//! | `replaced` | disposes of superseded versions |
//! | `reuse` | caches a version from bytes that this node already has |
//! | `rules` | per-path cache policies |
//! | `peers` | owners of pieces |
//! | `metadata`, `listing_cache` | cached metadata; cached listings |
//! | `resources`, `advisor`, `mount` | the stores, the read sampler and the mount table |
//!
//! A background task holds the component that started it, so the stores close when the worker and
//! all such tasks are gone, or on [`Worker::close`].
//!
//! Lock order: the fetch table, then the state of one fetch. The page store and the metadata store
//! may be called while the fetch table is locked, never the other way round.

mod advisor;
mod foundation;
mod interest;
mod invalidation;
mod listing;
mod listing_cache;
mod metadata;
mod miss;
mod mount;
mod open;
mod peers;
mod read;
mod replaced;
mod report;
mod resident;
mod resources;
mod reuse;
mod revalidation;
mod rules;
mod single_flight;
mod status;
mod trees;
mod worker;
mod write;

pub use mount::OpenedMount;
pub use resident::ResidencyIndex;
pub use rules::{
    InheritedSetting, RULES_MAX, Rule, RulePath, TableFormat, check_rules, counts_against_shares,
    inherited_settings,
};
pub use worker::{Worker, WorkerParts};
