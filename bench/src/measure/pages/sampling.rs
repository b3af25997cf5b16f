// SPDX-License-Identifier: Apache-2.0
//! Compares the cost of sampling a read for `larder advise` with the cost of the read itself: a
//! verified 4 KiB read, the cheapest one through client, worker and page store.
//!
//! A ratio of 100 means that sampling costs one percent of the read. A front end makes the read
//! slower, but not the sampling.

use larder_core::{ByteRange, Clock, ContentId, FileContent, Random, SEGMENT_SIZE};
use larder_pages::{MissRatioSampler, SegmentRead};

use crate::report::row::Row;

const SAMPLED_READS: u64 = 300_000;
const READ: u64 = 4 << 10;
/// Number of files, each one segment long.
const CONTENTS: u64 = 2_000;

/// Cache capacities at which all segments are sampled, and almost none.
const SAMPLES: [(&str, u64); 2] =
    [("all segments in the sample", 30 << 30), ("almost no segments in the sample", 1 << 50)];

/// Measures the sampler at both capacities. `reads` holds the reads per second of each round.
pub(super) fn measure(reads: &[f64]) -> Vec<Row> {
    let rows = SAMPLES.map(|(sample, capacity)| Row {
        bench: "pages",
        case: format!("record a read for advise, {sample}"),
        figure: "records : warm 4 KiB reads / s",
        larder: reads.iter().map(|_| records_per_second(capacity)).collect(),
        reference: reads.to_vec(),
        ..Row::default()
    });
    rows.into()
}

fn records_per_second(capacity: u64) -> f64 {
    let sampler = MissRatioSampler::new(capacity, 1);
    let random = Random::seeded(4);
    let clock = Clock::system();
    let record = || {
        let id = ContentId(u128::from(Random::seeded(random.below(CONTENTS)).next()) << 64);
        let content = FileContent { id, length: SEGMENT_SIZE };
        sampler.read(0, &SegmentRead::new(content, ByteRange::new(0, READ), 0));
    };
    // Warm up first, to match the warm reads; a miss would be dominated by its store request.
    (0..CONTENTS * 10).for_each(|_| record());
    let start = clock.elapsed();
    (0..SAMPLED_READS).for_each(|_| record());
    SAMPLED_READS as f64 / (clock.elapsed() - start).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacities_sample_all_and_almost_no_segments() {
        let [all, none] =
            SAMPLES.map(|(_, capacity)| MissRatioSampler::new(capacity, 1).curve().rate);
        assert_eq!(all, 1.0);
        assert!(none < 0.001);
    }
}
