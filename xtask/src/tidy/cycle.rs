// SPDX-License-Identifier: Apache-2.0
//! Finds dependency cycles between modules: any cycle across directories, and large ones within a
//! directory. In a cycle, no module can be understood without all the others.
//!
//! Names are resolved through `pub use`; a re-export is not itself a dependency. Items defined in
//! the crate root are ignored, and so is test code.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    Item, ItemMod, ItemUse, UseTree, Visibility,
    visit::{self, Visit},
};

use super::{Finding, source::is_test, tree::Tree};

/// A module's path from the root of its crate.
type Module = Vec<String>;

/// Maximum number of modules in a cycle within one directory. A type whose methods are spread over
/// several files forms a cycle with each file that also defines one of its fields, so small cycles
/// are normal. Those of this workspace have two to seven modules; every larger one joined separate
/// concerns, and without a limit, flattening a directory would be a way to pass this check.
const CYCLE_MODULES_MAX: usize = 7;

/// Maximum length of a chain of `pub use` re-exports that is followed.
const REEXPORT_DEPTH_MAX: usize = 8;

/// The imports and re-exports of one module file.
#[derive(Default)]
struct Source {
    folder: String,
    /// The paths that the module refers to, as written.
    references: Vec<Vec<String>>,
    /// Re-exported names and the paths they resolve to.
    reexports: BTreeMap<String, Vec<String>>,
}

/// Checks the source of every crate for cycles.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let mut crates: BTreeMap<&str, BTreeMap<Module, Source>> = BTreeMap::new();
    for file in tree.rust() {
        let Some((root, path)) = file.path.split_once("/src/") else { continue };
        let name = path.strip_suffix(".rs").unwrap_or(path);
        let (folder, last) = name.rsplit_once('/').unwrap_or(("", name));
        // Syntax errors are reported by another rule.
        let Ok(parsed) = file.syntax() else { continue };
        if last == "tests" || folder.starts_with("bin") {
            continue;
        }
        let folders = folder.split('/').filter(|part| !part.is_empty());
        let mut module: Module = folders.map(str::to_owned).collect();
        if !matches!(last, "mod" | "lib" | "main") {
            module.push(last.to_owned());
        }
        let mut source = Source { folder: folder.to_owned(), ..Source::default() };
        source.visit_file(parsed);
        crates.entry(root).or_default().insert(module, source);
    }
    for (root, modules) in &crates {
        for cycle in find_cycles(modules) {
            let folders: BTreeSet<&str> =
                cycle.iter().map(|module| modules[*module].folder.as_str()).collect();
            let (rule, extent) = match (folders.len(), cycle.len()) {
                (1, ..=CYCLE_MODULES_MAX) => continue,
                (1, count) => (
                    "large-cycle",
                    format!("of {count} modules, and the limit is {CYCLE_MODULES_MAX}"),
                ),
                _ => ("cycle", "across directories".to_owned()),
            };
            let names: Vec<String> = cycle.iter().map(|module| module.join("::")).collect();
            let message = format!(
                "{} form a dependency cycle {extent}; move the shared items to a module that \
                 depends on none of them",
                names.join(", ")
            );
            findings.push(Finding::new(&format!("{root}/src"), rule, message));
        }
    }
}

/// Returns the strongly connected groups of modules.
fn find_cycles(modules: &BTreeMap<Module, Source>) -> Vec<Vec<&Module>> {
    let edges: BTreeMap<&Module, BTreeSet<&Module>> =
        modules.keys().map(|module| (module, dependencies_of(module, modules))).collect();
    let reached: BTreeMap<&Module, BTreeSet<&Module>> =
        modules.keys().map(|module| (module, reachable_from(module, &edges))).collect();
    let mut seen = BTreeSet::new();
    let mut cycles = Vec::new();
    for module in modules.keys() {
        let is_mutual = |other: &&&Module| reached[**other].contains(module);
        let cycle: Vec<&Module> = reached[module].iter().filter(is_mutual).copied().collect();
        if !cycle.is_empty() && cycle.iter().all(|module| seen.insert(*module)) {
            cycles.push(cycle);
        }
    }
    cycles
}

fn reachable_from<'a>(
    module: &Module,
    edges: &BTreeMap<&'a Module, BTreeSet<&'a Module>>,
) -> BTreeSet<&'a Module> {
    let mut reached = BTreeSet::new();
    let mut next: Vec<&Module> = edges[module].iter().copied().collect();
    while let Some(module) = next.pop() {
        if reached.insert(module) {
            next.extend(&edges[module]);
        }
    }
    reached
}

fn dependencies_of<'a>(
    module: &Module,
    modules: &'a BTreeMap<Module, Source>,
) -> BTreeSet<&'a Module> {
    let named = modules[module].references.iter();
    let used = named.filter_map(|path| resolve(module, path, modules, 0));
    used.filter(|used| !used.is_empty() && *used != module).collect()
}

/// Resolves `path`, as written in `module`, to the module that defines the item.
fn resolve<'a>(
    module: &[String],
    path: &[String],
    modules: &'a BTreeMap<Module, Source>,
    depth: usize,
) -> Option<&'a Module> {
    let mut full = module.to_vec();
    let mut rest = path;
    match path.first()?.as_str() {
        "crate" => (full, rest) = (Vec::new(), &path[1..]),
        "self" => rest = &path[1..],
        "super" => {
            while let Some(("super", more)) = rest.split_first().map(|(a, b)| (a.as_str(), b)) {
                (rest, _) = (more, full.pop());
            }
        }
        // A child of this module, or another crate.
        child => {
            full.push(child.to_owned());
            let is_child = modules.contains_key(&full);
            full.pop();
            if !is_child {
                return None;
            }
        }
    }
    full.extend_from_slice(rest);
    let length = (0..=full.len()).rev().find(|length| modules.contains_key(&full[..*length]))?;
    let (found, source) = modules.get_key_value(&full[..length])?;
    match full.get(length).and_then(|name| source.reexports.get(name)) {
        Some(target) if depth < REEXPORT_DEPTH_MAX => {
            resolve(found, target, modules, depth + 1).or(Some(found))
        }
        _ => Some(found),
    }
}

impl Visit<'_> for Source {
    fn visit_item(&mut self, item: &Item) {
        let attributes = match item {
            Item::Mod(ItemMod { attrs, .. }) | Item::Use(ItemUse { attrs, .. }) => attrs.as_slice(),
            Item::Fn(function) => &function.attrs,
            Item::Impl(implementation) => &implementation.attrs,
            _ => &[],
        };
        if !attributes.iter().any(is_test) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        let mut paths = Vec::new();
        flatten(&item.tree, &mut Vec::new(), &mut paths);
        for (name, path) in paths {
            if matches!(item.vis, Visibility::Inherited) {
                self.references.push(path);
            } else {
                self.reexports.insert(name, path);
            }
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let names: Vec<String> = path.segments.iter().map(|part| part.ident.to_string()).collect();
        if names.len() > 1 && matches!(names[0].as_str(), "crate" | "self" | "super") {
            self.references.push(names);
        }
        visit::visit_path(self, path);
    }
}

/// Collects every name that a `use` tree imports, with its full path.
fn flatten(tree: &UseTree, prefix: &mut Vec<String>, paths: &mut Vec<(String, Vec<String>)>) {
    let mut leaf = |name: String, last: Option<String>| {
        let path: Vec<String> = prefix.iter().cloned().chain(last).collect();
        paths.push((name, path));
    };
    match tree {
        UseTree::Path(path) => {
            prefix.push(path.ident.to_string());
            flatten(&path.tree, prefix, paths);
            prefix.pop();
        }
        UseTree::Group(group) => {
            for tree in &group.items {
                flatten(tree, prefix, paths);
            }
        }
        UseTree::Name(name) if name.ident == "self" => {
            leaf(prefix.last().cloned().unwrap_or_default(), None);
        }
        UseTree::Name(name) => leaf(name.ident.to_string(), Some(name.ident.to_string())),
        UseTree::Rename(name) => leaf(name.rename.to_string(), Some(name.ident.to_string())),
        UseTree::Glob(_) => leaf("*".to_owned(), None),
    }
}
