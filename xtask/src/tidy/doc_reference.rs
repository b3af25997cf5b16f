// SPDX-License-Identifier: Apache-2.0
//! Checks that the code referenced by the docs exists: the test in the last cell of each guarantee,
//! and the functions on a request's path, listed in a table next to their file.

use super::{
    Finding,
    tree::{File, Tree},
};

const GUARANTEES: &str = "docs/guarantees.md";
const DESIGN: &str = "docs/development/design.md";

/// Checks all references in the two pages.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    if let Some(page) = tree.file(GUARANTEES) {
        check_tests(tree, page, findings);
    }
    if let Some(page) = tree.file(DESIGN) {
        check_functions(tree, page, findings);
    }
}

fn check_functions(tree: &Tree, page: &File, findings: &mut Vec<Finding>) {
    for (index, line) in page.text.lines().enumerate() {
        let mut cells = line.split('|').map(|cell| cell.trim().trim_matches('`'));
        let Some(path) = cells.nth(1).filter(|path| path.ends_with(".rs")) else { continue };
        let names = cells.next().unwrap_or_default().split(", ").map(|name| name.trim_matches('`'));
        for name in names.filter(|name| !exists(tree, &format!("{path}::{name}"))) {
            let message = format!("function `{name}` not found in {path}");
            findings.push(Finding::new(&page.path, "doc-reference", message).at(index + 1));
        }
    }
}

/// Every table row of the page is a guarantee. A list item would be one without a test.
fn check_tests(tree: &Tree, page: &File, findings: &mut Vec<Finding>) {
    for (index, line) in page.text.lines().enumerate() {
        let last_cell = line.strip_suffix(" |").and_then(|row| row.rsplit("| ").next());
        let test = match last_cell {
            Some(cell) if cell != "test" => cell.trim_matches('`'),
            None if line.starts_with("- ") => "",
            _ => continue,
        };
        let python = format!("def {test}(");
        let rust = format!("fn {test}(");
        let has_test = |file: &File| file.text.contains(&python) || file.text.contains(&rust);
        if test.is_empty() || !tree.files.iter().any(has_test) {
            let message = format!("the guarantee needs a row that ends with a test, not `{test}`");
            findings.push(Finding::new(&page.path, "doc-reference", message).at(index + 1));
        }
    }
}

fn exists(tree: &Tree, test: &str) -> bool {
    let Some((path, name)) = test.split_once("::") else { return false };
    let signatures = [format!("def {name}("), format!("fn {name}("), format!("fn {name}<")];
    tree.file(path).is_some_and(|file| signatures.iter().any(|head| file.text.contains(head)))
}
