// SPDX-License-Identifier: Apache-2.0
//! One benchmark metric: its per-round values for Larder and the reference, and its bound.
//!
//! Ratios are computed within a round, where both sides ran under the same conditions. The spread
//! of those ratios shows how reliable a run is.

use serde::Serialize;

/// A limit on a metric, or on its ratio if there is a reference.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// The median must be at least this value.
    AtLeast(f64),
    /// The median must be at most this value.
    AtMost(f64),
    /// Every round must have exactly this value.
    Always(f64),
}

/// The median, minimum and maximum over all rounds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The minimum.
    pub min: f64,
    /// The maximum.
    pub max: f64,
}

/// The results for one metric of one benchmark case.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Row {
    /// The name of the benchmark.
    pub bench: &'static str,
    /// The name of the case.
    pub case: String,
    /// The name of the metric, with its unit.
    pub figure: &'static str,
    /// Larder's value in each round.
    pub larder: Vec<f64>,
    /// The reference's value in each round; empty if there is no reference.
    pub reference: Vec<f64>,
    /// What the reference is, unless the case says so.
    pub reference_name: Option<&'static str>,
    /// The required bound, or `None` if the metric is only reported.
    pub bound: Option<Bound>,
    /// A stricter target than `bound`. Missing it does not fail the run.
    pub goal: Option<Bound>,
}

impl Spread {
    /// Computes the spread of `values`. Returns `None` if they are empty.
    #[must_use]
    pub fn of(values: &[f64]) -> Option<Self> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let min = *sorted.first()?;
        let max = *sorted.last()?;
        let middle = sorted.len() / 2;
        let median = match sorted.len() % 2 {
            0 => f64::midpoint(sorted[middle - 1], sorted[middle]),
            _ => sorted[middle],
        };
        Some(Self { median, min, max })
    }
}

impl Row {
    /// Returns Larder's value divided by the reference's, for each round.
    #[must_use]
    pub fn ratios(&self) -> Vec<f64> {
        self.larder.iter().zip(&self.reference).map(|(ours, theirs)| ours / theirs).collect()
    }

    /// Returns whether the bound is met, or `None` if there is no bound.
    #[must_use]
    pub fn holds(&self) -> Option<bool> {
        self.bound.map(|bound| self.meets(bound))
    }

    /// Returns whether the metric meets `bound`. Minimums and maximums apply to the median, not to
    /// the best or worst round.
    #[must_use]
    pub fn meets(&self, bound: Bound) -> bool {
        let values = if self.reference.is_empty() { self.larder.clone() } else { self.ratios() };
        let Some(spread) = Spread::of(&values) else { return false };
        match bound {
            Bound::AtLeast(floor) => spread.median >= floor,
            Bound::AtMost(ceiling) => spread.median <= ceiling,
            Bound::Always(wanted) => values.iter().all(|value| (value - wanted).abs() < 1e-9),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(larder: &[f64], reference: &[f64], bound: Bound) -> Row {
        let bound = Some(bound);
        Row { larder: larder.into(), reference: reference.into(), bound, ..Row::default() }
    }

    #[test]
    fn ratios_are_formed_within_rounds_and_their_median_counts() {
        let row = row(&[1.0, 30.0, 4.0], &[2.0, 30.0, 5.0], Bound::AtLeast(0.8));
        assert_eq!(row.ratios(), [0.5, 1.0, 0.8]);
        assert_eq!(Spread::of(&row.ratios()), Some(Spread { median: 0.8, min: 0.5, max: 1.0 }));
        assert_eq!(row.holds(), Some(true));
        assert_eq!(Spread::of(&[1.0, 2.0]).map(|spread| spread.median), Some(1.5));
    }

    #[test]
    fn a_bound_can_fail() {
        assert_eq!(row(&[0.4], &[1.0], Bound::AtLeast(0.5)).holds(), Some(false));
        assert_eq!(row(&[1.3], &[1.0], Bound::AtMost(1.2)).holds(), Some(false));
        assert_eq!(row(&[1.0, 1.0, 2.0], &[], Bound::Always(1.0)).holds(), Some(false));
        assert_eq!(row(&[], &[], Bound::AtLeast(0.0)).holds(), Some(false));
        assert_eq!(Row::default().holds(), None);
    }
}
