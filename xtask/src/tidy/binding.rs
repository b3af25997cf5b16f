// SPDX-License-Identifier: Apache-2.0
//! Finds `let (a, b) = (x, y);`, which makes the reader match names and values by position.

use syn::{
    Expr, Local, Pat,
    spanned::Spanned,
    visit::{self, Visit},
};

use super::{Finding, tree::Tree};

/// Checks every Rust file that parses.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for file in tree.rust() {
        if let Ok(parsed) = file.syntax() {
            PairedBindingVisitor { path: &file.path, findings }.visit_file(parsed);
        }
    }
}

struct PairedBindingVisitor<'a> {
    path: &'a str,
    findings: &'a mut Vec<Finding>,
}

impl<'ast> Visit<'ast> for PairedBindingVisitor<'_> {
    fn visit_local(&mut self, local: &'ast Local) {
        if is_paired(local) {
            let found = Finding::new(self.path, "paired-binding", "bind one name in each `let`");
            self.findings.push(found.at(local.span().start().line));
        }
        visit::visit_local(self, local);
    }
}

/// A `let … else` may test several values at once, so it does not count.
fn is_paired(local: &Local) -> bool {
    let Some(init) = &local.init else { return false };
    let pattern = match &local.pat {
        Pat::Type(typed) => &*typed.pat,
        pattern => pattern,
    };
    init.diverge.is_none() && matches!((pattern, &*init.expr), (Pat::Tuple(_), Expr::Tuple(_)))
}
