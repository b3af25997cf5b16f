// SPDX-License-Identifier: Apache-2.0
//! Finds tasks that the product spawns without `larder_core::background`. A node would report that
//! it is idle while they run.
//!
//! This is not a ban in `clippy.toml`, which would also apply to tests, simulations and benchmarks.

use syn::{
    Expr, ExprMethodCall, ItemMod, Member, Path,
    spanned::Spanned,
    visit::{self, Visit},
};

use super::{
    Finding,
    source::{is_test, is_test_file},
    tree::Tree,
};

const TRACKER: &str = "crates/larder-core/src/background/";
const MESSAGE: &str = "untracked task; use `TaskKind::spawn` for work that ends by itself, and \
                       `background::spawn_service` otherwise";

/// Checks the Rust files of the product's crates.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let is_checked = |path: &str| {
        path.starts_with("crates/") && !path.starts_with(TRACKER) && !is_test_file(path)
    };
    for file in tree.rust().filter(|file| is_checked(&file.path) && file.text.contains("spawn")) {
        // The rule `syntax` reports a file that does not parse.
        if let Ok(parsed) = file.syntax() {
            SpawnVisitor { path: &file.path, findings }.visit_file(parsed);
        }
    }
}

struct SpawnVisitor<'a> {
    path: &'a str,
    findings: &'a mut Vec<Finding>,
}

impl SpawnVisitor<'_> {
    fn report(&mut self, call: &impl Spanned) {
        self.findings.push(Finding::new(self.path, "spawn", MESSAGE).at(call.span().start().line));
    }
}

impl Visit<'_> for SpawnVisitor<'_> {
    fn visit_item_mod(&mut self, module: &ItemMod) {
        if !module.attrs.iter().any(is_test) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_path(&mut self, path: &Path) {
        let mut names = path.segments.iter().rev().map(|segment| &segment.ident);
        if names.next().is_some_and(|function| function == "spawn")
            && names.next().is_some_and(|module| module == "tokio" || module == "task")
        {
            self.report(path);
        }
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        if call.method == "spawn" && is_runtime(&call.receiver) {
            self.report(&call.method);
        }
        visit::visit_expr_method_call(self, call);
    }
}

/// Recognizes the handle of a runtime by its name, because types are not known here.
fn is_runtime(receiver: &Expr) -> bool {
    let is_handle = |name: &syn::Ident| name == "runtime" || name == "handle" || name == "Handle";
    match receiver {
        Expr::Path(named) => named.path.segments.iter().any(|segment| is_handle(&segment.ident)),
        Expr::Field(field) => matches!(&field.member, Member::Named(name) if is_handle(name)),
        Expr::Call(call) => is_runtime(&call.func),
        Expr::MethodCall(call) => is_handle(&call.method) || is_runtime(&call.receiver),
        _ => false,
    }
}
