// SPDX-License-Identifier: Apache-2.0
//! Replays the committed corpus in ordinary tests. Each crate's `fuzz` module includes this file.

use std::{fs, panic, path::Path};

/// Runs a harness on each input of a target. A harness returns whether its parser accepted the
/// input, which must be so exactly for the files named `valid-*`: a seed that stops being accepted
/// would leave the fuzzer outside the code that matters.
pub(super) fn replay(target: &str, harness: fn(&[u8]) -> bool) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target);
    let mut valid = 0;
    let mut failed = Vec::new();
    for entry in fs::read_dir(corpus).expect("the target has a corpus") {
        let entry = entry.expect("the corpus is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        let input = fs::read(entry.path()).expect("the corpus is readable");
        let is_valid = name.starts_with("valid-");
        valid += usize::from(is_valid);
        if panic::catch_unwind(|| harness(&input)).ok() != Some(is_valid) {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these inputs in fuzz/corpus/{target} fail: {failed:?}");
    assert!(valid > 0, "fuzz/corpus/{target} has no valid input");
}
