// SPDX-License-Identifier: Apache-2.0
//! The parts of prefetching that the client and the worker share. `larder-client/src/prefetch/`
//! describes the predictors and how they are scheduled.

mod scheduler;
mod stats;
mod waste;

pub use scheduler::{PrefetchPermit, PrefetchScheduler};
pub use stats::StatPredictor;

/// Size of a footer prefetch. Matches the initial read of Arrow's readers; most footers are
/// smaller.
pub const TAIL: u64 = 64 << 10;

/// The reason for which data is fetched before anybody reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Predictor {
    /// An open file is read forwards.
    Sequential,
    /// An open file is read backwards or with gaps.
    Stride,
    /// A client requests range after range.
    Ranges,
    /// Programs are working through a directory or a tree of small files.
    Siblings,
    /// A model is being loaded.
    Model,
    /// A caller has announced its reads.
    Announced,
    /// A partly cached file is read again and again.
    Completion,
    /// The first read of a file is at its end.
    Footer,
    /// A read follows each HEAD request.
    Head,
    /// An open follows each lookup.
    Lookup,
    /// The files of a directory are stat'ed in order.
    Metadata,
}

const PREDICTORS: usize = Predictor::Metadata as usize + 1;
/// The values of the label `predictor`, in the order of the variants.
const NAMES: [&str; PREDICTORS] = [
    "sequential",
    "stride",
    "ranges",
    "siblings",
    "model",
    "announced",
    "completion",
    "footer",
    "head",
    "lookup",
    "metadata",
];

#[cfg(test)]
mod tests;
