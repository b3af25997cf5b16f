// SPDX-License-Identifier: Apache-2.0
//! Checks the references in Markdown files: relative links, their anchors, and source paths in
//! backticks.
//!
//! Only inline links are recognised, and code blocks are skipped. Other sites are not checked.

use std::collections::{BTreeSet, HashMap};

use super::{
    Finding,
    tree::{File, Tree},
};

/// A code span with one of these endings names a source file.
const SOURCE_ENDINGS: [&str; 3] = [".rs", ".py", ".sh"];
/// A code span with one of these beginnings names a file or directory of the repository.
const SOURCE_ROOTS: [&str; 7] =
    ["bench/", "crates/", "demo/", "docs/", "packaging/", "tests/", "xtask/"];

/// Checks every Markdown file.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for page in tree.files.iter().filter(|file| file.has_extension("md")) {
        for (number, line) in prose_lines(&page.text) {
            let mut report = |rule, message: String| {
                findings.push(Finding::new(&page.path, rule, message).at(number));
            };
            // Splitting at backticks alternates between prose and code spans.
            let prose: String = line.split('`').step_by(2).collect();
            for target in link_targets(&prose) {
                if let Some(problem) = link_problem(tree, page, target) {
                    report("link", format!("broken link to {target}: {problem}"));
                }
            }
            for path in line.split('`').skip(1).step_by(2).filter_map(source_path) {
                if !has_path_ending_in(tree, path) {
                    report("source-path", format!("`{path}` does not exist"));
                }
            }
        }
    }
}

/// Returns the lines outside fenced code blocks, with their 1-based numbers.
pub(super) fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_block ^= is_fence;
        !is_fence && !in_block
    })
}

/// Returns the targets of the relative links and images in `prose`, without their titles.
fn link_targets(prose: &str) -> impl Iterator<Item = &str> {
    prose
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split_once(')')?.0.split_whitespace().next())
        .filter(|target| !target.contains(':'))
}

/// Returns why a link from `page` to `target` is broken, or `None` if it works.
fn link_problem(tree: &Tree, page: &File, target: &str) -> Option<String> {
    let (relative, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if relative.is_empty() { Some(page.path.clone()) } else { resolve(page, relative) };
    let Some(path) = path else { return Some("it leaves the repository".to_owned()) };
    if !path.is_empty() && !tree.paths.contains(&path) {
        return Some(format!("{path} does not exist"));
    }
    let linked = tree.file(&path).filter(|file| file.has_extension("md"))?;
    let is_found = anchor.is_empty() || anchors(&linked.text).contains(anchor);
    (!is_found).then(|| format!("{path} has no such heading"))
}

/// Resolves a link in `page` to a path from the root. Returns `None` if it leaves the root.
fn resolve(page: &File, relative: &str) -> Option<String> {
    let mut segments: Vec<&str> = page.path.split('/').collect();
    segments.pop();
    if relative.starts_with('/') {
        segments.clear();
    }
    for segment in relative.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop()?;
            }
            name => segments.push(name),
        }
    }
    Some(segments.join("/"))
}

/// Returns the anchors that GitHub generates for a page. Repeated headings get `-1`, `-2`, ….
fn anchors(text: &str) -> BTreeSet<String> {
    let mut counts = HashMap::<String, usize>::new();
    let mut anchors = BTreeSet::new();
    for (_, line) in prose_lines(text).filter(|(_, line)| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let slug = slug(heading);
        let count = counts.entry(slug.clone()).or_default();
        anchors.insert(if *count == 0 { slug } else { format!("{slug}-{count}") });
        *count += 1;
    }
    anchors
}

/// Returns GitHub's slug of a heading: its visible text in lowercase, with hyphens for spaces and
/// no punctuation except `-` and `_`.
fn slug(heading: &str) -> String {
    let mut parts = heading.trim().split("](");
    let first = parts.next();
    let after_links = parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest));
    first
        .into_iter()
        .chain(after_links)
        .flat_map(str::chars)
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
        .flat_map(char::to_lowercase)
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

/// Returns the source path that a code span names, without a `::function` suffix. Commands,
/// patterns, absolute paths and bare extensions are not source paths.
fn source_path(span: &str) -> Option<&str> {
    let path = span.split_once("::").map_or(span, |(path, _)| path);
    let is_literal = path.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let is_source = path.contains("/src/")
        || SOURCE_ENDINGS.iter().any(|ending| path.ends_with(ending))
        || SOURCE_ROOTS.iter().any(|root| path.starts_with(root));
    (is_literal && is_source).then(|| path.trim_end_matches('/'))
}

/// Returns whether a file or directory ends in these path segments. The docs abbreviate paths from
/// the left, as in `larder-core/src/page.rs` or `page.rs`.
fn has_path_ending_in(tree: &Tree, ending: &str) -> bool {
    let mut prefixes = tree.paths.iter().filter_map(|path| path.strip_suffix(ending));
    prefixes.any(|prefix| prefix.is_empty() || prefix.ends_with('/'))
}
