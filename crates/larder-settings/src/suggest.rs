// SPDX-License-Identifier: Apache-2.0
//! "Did you mean" suggestions for misspelled names.

/// Returns the candidate with the smallest edit distance to `wrong`, if it is close enough to be a
/// likely typo.
pub fn nearest<'a>(wrong: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let limit = (wrong.chars().count() / 2).clamp(1, 3);
    let wrong = wrong.to_lowercase().replace('-', "_");
    let scored = candidates.into_iter().map(|candidate| (distance(&wrong, candidate), candidate));
    scored.filter(|(edits, _)| *edits <= limit).min().map(|(_, candidate)| candidate)
}

/// Returns the optimal string alignment distance: the number of insertions, deletions,
/// substitutions and adjacent transpositions that turn `a` into `b`.
fn distance(a: &str, b: &str) -> usize {
    let a: Vec<char> = a.chars().collect();
    let b: Vec<char> = b.chars().collect();
    let mut before = Vec::new();
    let mut last: Vec<usize> = (0..=b.len()).collect();
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let same = usize::from(a[i - 1] != b[j - 1]);
            let mut best = (last[j] + 1).min(row[j - 1] + 1).min(last[j - 1] + same);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                let before: &Vec<usize> = &before;
                best = best.min(before[j - 2] + 1);
            }
            row.push(best);
        }
        before = std::mem::replace(&mut last, row);
    }
    last[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances() {
        assert_eq!(distance("listen", "listen"), 0);
        assert_eq!(distance("lisetn", "listen"), 1);
        assert_eq!(distance("", "abc"), 3);
        assert_eq!(distance("kitten", "sitting"), 3);
    }

    #[test]
    fn only_near_names_are_suggested() {
        let names = ["listen", "anonymous", "stale_if_error", "uri"];
        assert_eq!(nearest("Listen", names), Some("listen"));
        assert_eq!(nearest("stale-if-eror", names), Some("stale_if_error"));
        assert_eq!(nearest("url", names), Some("uri"));
        assert_eq!(nearest("bandwidth", names), None);
    }
}
