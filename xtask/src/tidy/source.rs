// SPDX-License-Identifier: Apache-2.0
//! Checks the layout of Rust files: the licence header, the module doc, and the length of the file
//! and its lines. Clippy checks the length of functions.
//!
//! Tests do not count towards a file's length: files under a `tests` directory or named `tests.rs`,
//! and a `#[cfg(test)]` module at the end of a file. The other rules still apply to them.

use syn::{Attribute, Item, spanned::Spanned};

use super::{
    Finding,
    tree::{File, Tree},
};

const FILE_LINES_MAX: usize = 500;
const COLUMNS_MAX: usize = 100;
const LICENCE: &str = "// SPDX-License-Identifier: Apache-2.0";

/// Checks every Rust file.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for file in tree.rust() {
        check_header(file, findings);
        check_columns(file, findings);
        match file.syntax() {
            Ok(parsed) => check_length(file, parsed, findings),
            Err(error) => {
                let found = Finding::new(&file.path, "syntax", format!("does not parse: {error}"));
                findings.push(found.at(error.span().start().line));
            }
        }
    }
}

/// Checks that the file starts with the licence line, followed by a module doc.
fn check_header(file: &File, findings: &mut Vec<Finding>) {
    let mut lines = file.text.lines();
    if lines.next() != Some(LICENCE) {
        let message = format!("the first line is not `{LICENCE}`");
        findings.push(Finding::new(&file.path, "licence", message).at(1));
    }
    let is_module_doc =
        |line: &str| line.strip_prefix("//!").is_some_and(|doc| !doc.trim().is_empty());
    if !lines.find(|line| !line.trim().is_empty()).is_some_and(is_module_doc) {
        let message = "missing `//!` module doc directly after the licence line";
        findings.push(Finding::new(&file.path, "module-doc", message).at(2));
    }
}

fn check_columns(file: &File, findings: &mut Vec<Finding>) {
    for (index, line) in file.text.lines().enumerate() {
        let columns = line.chars().count();
        if columns > COLUMNS_MAX {
            let message = format!("line has {columns} columns; the limit is {COLUMNS_MAX}");
            findings.push(Finding::new(&file.path, "columns", message).at(index + 1));
        }
    }
}

fn check_length(file: &File, parsed: &syn::File, findings: &mut Vec<Finding>) {
    if is_test_file(&file.path) {
        return;
    }
    let tests = parsed.items.last().map_or(0, test_module_lines);
    let lines = file.text.lines().count() - tests;
    if lines > FILE_LINES_MAX {
        let message =
            format!("file has {lines} lines without tests; the limit is {FILE_LINES_MAX}");
        findings.push(Finding::new(&file.path, "file-length", message));
    }
}

/// Returns whether a file holds only tests.
pub(super) fn is_test_file(path: &str) -> bool {
    path.starts_with("tests/") || path.contains("/tests/") || path.ends_with("/tests.rs")
}

/// Returns whether the attribute is `#[cfg(test)]`.
pub(super) fn is_test(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg")
        && attribute.parse_args::<syn::Path>().is_ok_and(|path| path.is_ident("test"))
}

/// Returns the line count of `item` if it is an inline test module, and 0 otherwise.
fn test_module_lines(item: &Item) -> usize {
    let Item::Mod(module) = item else { return 0 };
    if module.content.is_none() || !module.attrs.iter().any(is_test) {
        return 0;
    }
    module.span().end().line + 1 - module.span().start().line
}
