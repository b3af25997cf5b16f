// SPDX-License-Identifier: Apache-2.0
//! Checks the allowed dependencies between workspace crates, including dev-dependencies, and that
//! each directory is named after its crate.
//!
//! The table mirrors the one in ARCHITECTURE.md; a new dependency must update both in one commit.

use anyhow::{Context, Result};
use toml::Table;

use super::{Finding, tree::Tree};

/// The workspace crates that each crate may depend on.
const ALLOWED: [(&str, &[&str]); 40] = [
    ("larder-core", &[]),
    ("larder-async-trait", &[]),
    ("larder-atomic-file", &[]),
    ("larder-xml", &[]),
    ("larder-ufs", &["larder-core"]),
    ("larder-pages", &["larder-core"]),
    ("larder-meta", &["larder-core"]),
    ("larder-protocol", &["larder-core"]),
    ("larder-replication", &["larder-core"]),
    ("larder-rights", &["larder-core", "larder-replication"]),
    ("larder-client", &["larder-core", "larder-protocol", "larder-rights"]),
    ("larder-multipart", &["larder-core", "larder-client"]),
    ("larder-staging", &["larder-core", "larder-client", "larder-multipart"]),
    (
        "larder-worker",
        &["larder-core", "larder-ufs", "larder-pages", "larder-meta", "larder-protocol"],
    ),
    (
        "larder-simulation",
        &[
            "larder-core",
            "larder-coordination",
            "larder-ufs",
            "larder-pages",
            "larder-protocol",
            "larder-worker",
            "larder-client",
            "larder-staging",
            "larder-vfs",
        ],
    ),
    ("larder-coordination", &["larder-core", "larder-client", "larder-staging"]),
    ("larder-vfs", &["larder-core", "larder-client", "larder-staging", "larder-coordination"]),
    (
        "larder-fuse",
        &["larder-core", "larder-client", "larder-staging", "larder-coordination", "larder-vfs"],
    ),
    ("larder-s3", &["larder-core", "larder-client", "larder-multipart"]),
    ("larder-alluxio", &["larder-core", "larder-ufs", "larder-pages"]),
    ("larder-settings", &["larder-core"]),
    (
        "larder-mounts",
        &[
            "larder-core",
            "larder-settings",
            "larder-ufs",
            "larder-pages",
            "larder-protocol",
            "larder-worker",
            "larder-client",
            "larder-control",
            "larder-cluster",
            "larder-replication",
            "larder-snapshots",
        ],
    ),
    ("larder-keeper", &["larder-core", "larder-fuse"]),
    (
        "larder-csi",
        &[
            "larder-core",
            "larder-client",
            "larder-control",
            "larder-fuse",
            "larder-jobs",
            "larder-keeper",
            "larder-settings",
            "larder-staging",
            "larder-protocol",
            "larder-pages",
            "larder-worker",
        ],
    ),
    ("larder-telemetry", &["larder-core", "larder-ufs"]),
    ("larder-formats", &["larder-core"]),
    ("larder-snapshots", &["larder-core", "larder-ufs", "larder-client", "larder-formats"]),
    ("larder-tables", &["larder-core", "larder-client", "larder-formats"]),
    ("larder-notifications", &["larder-core", "larder-ufs", "larder-client", "larder-control"]),
    (
        "larder-jobs",
        &[
            "larder-tables",
            "larder-snapshots",
            "larder-core",
            "larder-formats",
            "larder-ufs",
            "larder-protocol",
            "larder-client",
            "larder-replication",
        ],
    ),
    (
        "larder-overview",
        &[
            "larder-core",
            "larder-replication",
            "larder-protocol",
            "larder-client",
            "larder-control",
        ],
    ),
    ("larder-control", &["larder-core", "larder-protocol"]),
    (
        "larder-http",
        &[
            "larder-core",
            "larder-client",
            "larder-staging",
            "larder-control",
            "larder-jobs",
            "larder-snapshots",
            "larder-overview",
            "larder-notifications",
            "larder-ufs",
            "larder-replication",
        ],
    ),
    ("larder-cluster", &["larder-core", "larder-protocol", "larder-client", "larder-replication"]),
    ("larder-server", LIBRARIES),
    ("larder", LIBRARIES),
    (DOUBLES, &["larder-core", "larder-ufs"]),
    ("larder-bench", LIBRARIES),
    ("larder-fuzz", LIBRARIES),
    ("xtask", &[]),
];

/// Crates that hold one mechanism and depend on no workspace crate. Any crate that has workspace
/// dependencies may use them, which keeps them out of `larder-core` and of each other.
const MECHANISMS: &[&str] = &["larder-async-trait", "larder-atomic-file", "larder-xml"];

/// Every other library of the workspace.
const LIBRARIES: &[&str] = &[
    "larder-core",
    "larder-ufs",
    "larder-pages",
    "larder-meta",
    "larder-protocol",
    "larder-replication",
    "larder-rights",
    "larder-client",
    "larder-multipart",
    "larder-staging",
    "larder-coordination",
    "larder-vfs",
    "larder-worker",
    "larder-keeper",
    "larder-csi",
    "larder-telemetry",
    "larder-fuse",
    "larder-s3",
    "larder-jobs",
    "larder-control",
    "larder-http",
    "larder-cluster",
    "larder-formats",
    "larder-mounts",
    "larder-settings",
    "larder-alluxio",
    "larder-tables",
    "larder-notifications",
    "larder-snapshots",
    "larder-overview",
    "larder-server",
];

/// Extra dev-dependency allowed for front ends: their tests mock the worker, whose interface is in
/// that crate.
const FRONT_END_TESTS: (&[&str], &str) =
    (&["larder-fuse", "larder-s3", "larder-http"], "larder-protocol");

/// The crate that the tests of any other may use.
const DOUBLES: &str = "larder-doubles";

const SECTIONS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];

/// Checks every manifest against the table.
pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) -> Result<()> {
    for file in &tree.files {
        let Some(folder) = file.path.strip_suffix("/Cargo.toml") else { continue };
        let manifest: Table = file.text.parse().with_context(|| file.path.clone())?;
        let Some(name) = package_name(&manifest) else {
            findings.push(Finding::new(&file.path, "crate-graph", "manifest has no package name"));
            continue;
        };
        if folder.strip_prefix("crates/").is_some_and(|folder| folder != name) {
            let message = format!(
                "directory name differs from the package name '{name}'; rename one of them"
            );
            findings.push(Finding::new(&file.path, "folder", message));
        }
        let Some((_, allowed)) = ALLOWED.iter().find(|(known, _)| *known == name) else {
            let message =
                format!("'{name}' is missing from the dependency table (xtask, ARCHITECTURE.md)");
            findings.push(Finding::new(&file.path, "crate-graph", message));
            continue;
        };
        for used in workspace_dependencies(&manifest) {
            let is_mechanism = !allowed.is_empty() && MECHANISMS.contains(&used.as_str());
            if !is_mechanism && used != DOUBLES && !allowed.contains(&used.as_str()) {
                let message = format!("'{name}' may not depend on '{used}'");
                findings.push(Finding::new(&file.path, "crate-graph", message));
            }
        }
    }
    Ok(())
}

fn package_name(manifest: &Table) -> Option<&str> {
    manifest.get("package")?.get("name")?.as_str()
}

/// Returns the workspace crates that a manifest depends on, in all sections and for all targets.
fn workspace_dependencies(manifest: &Table) -> Vec<String> {
    let targets = manifest.get("target").and_then(|targets| targets.as_table());
    let tables = targets.into_iter().flat_map(|table| table.values());
    let tables = tables.filter_map(|target| target.as_table()).chain([manifest]);
    let is_for_mock = |used: &str| {
        let (front_ends, worker_interface) = FRONT_END_TESTS;
        used == worker_interface
            && package_name(manifest).is_some_and(|name| front_ends.contains(&name))
    };
    let mut names = Vec::new();
    for table in tables {
        for kind in SECTIONS {
            let Some(section) = table.get(kind).and_then(|value| value.as_table()) else {
                continue;
            };
            // For a renamed dependency, `package` holds the real name.
            let package = |value: &toml::Value| {
                value.get("package").and_then(|name| name.as_str()).map(str::to_owned)
            };
            let all =
                section.iter().map(|(key, value)| package(value).unwrap_or_else(|| key.clone()));
            let internal = all.filter(|name| ALLOWED.iter().any(|(known, _)| known == name));
            names
                .extend(internal.filter(|name| !(kind == "dev-dependencies" && is_for_mock(name))));
        }
    }
    names
}
