// SPDX-License-Identifier: Apache-2.0
//! Automated checks of the project's conventions. Each module implements one kind of rule as a pure
//! function from the source tree to findings. The tests show that each rule fails on a small bad
//! tree.

mod crate_graph;
mod cycle;
mod dependency;
mod doc_reference;
mod finding;
mod leftover;
mod link;
mod manual;
mod name;
mod source;
mod spawn;
#[cfg(test)]
mod tests;
mod tree;

use std::path::Path;

use anyhow::Result;

pub(crate) use finding::Finding;
use tree::Tree;

/// Temporarily allowed violations, as (path, rule). This list may only shrink.
const EXCEPTIONS: [(&str, &str); 0] = [];

/// Returns all findings in the tree under `root`, sorted by path and line.
pub(crate) fn check(root: &Path) -> Result<Vec<Finding>> {
    let tree = Tree::read(root)?;
    let mut findings = Vec::new();
    crate_graph::check(&tree, &mut findings)?;
    cycle::check(&tree, &mut findings);
    dependency::check(&tree, &mut findings)?;
    name::check(&tree, &mut findings);
    source::check(&tree, &mut findings);
    spawn::check(&tree, &mut findings);
    leftover::check(&tree, &mut findings);
    doc_reference::check(&tree, &mut findings);
    link::check(&tree, &mut findings);
    manual::check(&tree, &mut findings);
    findings.retain(|finding| !EXCEPTIONS.contains(&(finding.path.as_str(), finding.rule)));
    findings.sort();
    Ok(findings)
}
