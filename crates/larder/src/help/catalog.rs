// SPDX-License-Identifier: Apache-2.0
//! Help content that does not come from doc comments: command groups, examples, and which options
//! to hide for each command.

use clap::Command;

/// The top-level commands under their headings, in the order of `larder --help`.
pub(super) const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Run and monitor",
        &["up", "stop", "reload", "restart", "status", "top", "locks", "advise", "bench", "doctor"],
    ),
    ("Work with files", &["ls", "stat", "cat", "put", "cp", "mv", "rm", "flush"]),
    ("Manage datasets", &["sync", "verify", "check", "snapshot", "jobs"]),
    ("Control the cache", &["load", "explain", "pins", "rules", "free", "purge", "cache"]),
    ("Manage access and nodes", &["keys", "leave", "forget"]),
    ("Set up", &["mount", "config", "import-journal", "keep", "csi", "completions", "man"]),
];

/// The accepted forms of a path, each with its description.
pub(super) const PATH_FORMS: [(&str, &str); 4] = [
    ("/lake/a.csv", "The key a.csv in the mount lake"),
    ("s3://lake/a.csv", "The same file at Larder's S3 endpoint (also s3a://)"),
    ("gs://acme/prod/a.csv", "The same file by the URI of the mount's store"),
    ("/mnt/larder/lake/a.csv", "The same file under the FUSE mount point, or relative"),
];

/// Pairs of lines: a `# comment` and a command line. Each belongs to the command that it runs.
const EXAMPLES: &str = include_str!("examples.txt");

/// A command line that shows how to use a command.
#[derive(Debug, Clone, Copy)]
pub(super) struct Example {
    pub(super) comment: &'static str,
    pub(super) line: &'static str,
}

impl Example {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let mut lines = EXAMPLES.lines().filter(|line| !line.is_empty());
        std::iter::from_fn(move || Some(Self { comment: lines.next()?, line: lines.next()? }))
    }

    /// Returns the examples of `command`, whose full name is `name`, such as `larder keys add`.
    /// Each subcommand contributes its first example.
    pub(super) fn of(name: &str, command: &Command) -> Vec<Self> {
        let children = command.get_subcommands().map(|it| format!("{name} {}", it.get_name()));
        let children: Vec<String> = children.collect();
        let is_own = |it: &Self| it.runs(name) && !children.iter().any(|child| it.runs(child));
        let inherited = children.iter().filter_map(|child| Self::all().find(|it| it.runs(child)));
        Self::all().filter(is_own).chain(inherited).collect()
    }

    /// Returns the first example of the commands that a new user needs first.
    pub(super) fn first_steps() -> Vec<Self> {
        let names = ["larder mount", "larder up", "larder status", "larder load"];
        names.iter().filter_map(|name| Self::all().find(|it| it.runs(name))).collect()
    }

    fn runs(&self, name: &str) -> bool {
        self.line.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    }
}

/// Returns whether the option `id` has an effect on the command `name`. Options without an effect
/// are hidden from the command's help, but are still accepted.
pub(super) fn applies(id: &str, name: &str) -> bool {
    let name = name.strip_prefix("larder ").unwrap_or(name);
    match id {
        "log" => matches!(name, "up" | "config show"),
        "json" => {
            !matches!(name, "cat" | "flush" | "stop" | "keep" | "csi" | "completions" | "man")
        }
        "config" | "state" => {
            !matches!(name, "completions" | "man" | "config docs" | "config import-alluxio")
        }
        "checksum" | "backup_dir" => matches!(name, "put" | "cp" | "mv" | "sync"),
        "size_only" | "no_overwrite" => matches!(name, "put" | "cp" | "sync"),
        "metadata" => matches!(name, "cp" | "mv" | "sync" | "load"),
        "drop_protection" => matches!(name, "cp" | "mv" | "sync"),
        "yes" => name != "cp",
        "links" => matches!(name, "put" | "cp" | "mv" | "sync" | "verify"),
        _ => true,
    }
}
