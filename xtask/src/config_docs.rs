// SPDX-License-Identifier: Apache-2.0
//! Regenerates the reference pages that `larder` prints, or checks that they are up to date.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

/// Each generated page, with the arguments that make `larder` print it.
const PAGES: [(&str, [&str; 2]); 2] =
    [("docs/configuration.md", ["config", "docs"]), ("docs/commands.md", ["man", "--markdown"])];

/// Regenerates the pages.
pub(crate) fn write(root: &Path) -> Result<bool> {
    let larder = build(root)?;
    for (page, arguments) in PAGES {
        fs::write(root.join(page), generated(&larder, arguments)?).context(page)?;
        println!("wrote {page}");
    }
    Ok(true)
}

/// Returns whether all pages are up to date, and prints the first differing line of the others.
pub(crate) fn check(root: &Path) -> Result<bool> {
    let larder = build(root)?;
    let mut is_current = true;
    for (page, arguments) in PAGES {
        let found = fs::read_to_string(root.join(page)).unwrap_or_default();
        match drift(&generated(&larder, arguments)?, &found) {
            None => println!("{page} is up to date"),
            Some(line) => {
                eprintln!("{page}:{line}: out of date; run `cargo xtask config-docs`");
                is_current = false;
            }
        }
    }
    Ok(is_current)
}

/// Returns the 1-based number of the first line that differs.
fn drift(expected: &str, found: &str) -> Option<usize> {
    if expected == found {
        return None;
    }
    let same = expected.lines().zip(found.lines()).take_while(|(a, b)| a == b).count();
    Some(same + 1)
}

/// Builds `larder` and returns the path of the binary. To avoid rebuilding half the
/// tree, the build matches that of `./check`: it covers the whole workspace, compiles with clippy,
/// and omits the package variables that Cargo set for `xtask`, which the build script of `ring`
/// depends on.
fn build(root: &Path) -> Result<PathBuf> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let own = env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    });
    let mut command = Command::new(cargo);
    own.for_each(|name| _ = command.env_remove(name));
    let built = command
        .args(["build", "--quiet", "--workspace", "--bins", "--examples"])
        .env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver")
        .current_dir(root)
        .status()
        .context("building larder")?;
    ensure!(built.success(), "building larder failed with {built}");
    Ok(env::current_exe().context("locating larder next to xtask")?.with_file_name("larder"))
}

/// Returns the page that `larder` prints when it is run with `arguments`.
fn generated(larder: &Path, arguments: [&str; 2]) -> Result<String> {
    let command = format!("`larder {}`", arguments.join(" "));
    let output = Command::new(larder)
        .args(arguments)
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("running {command}"))?;
    ensure!(output.status.success(), "{command} failed with {}", output.status);
    let page = String::from_utf8(output.stdout)
        .with_context(|| format!("the output of {command} is not UTF-8"))?;
    ensure!(!page.trim().is_empty(), "{command} printed nothing");
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_names_the_first_line() {
        assert_eq!(drift("a\nb\n", "a\nb\n"), None);
        assert_eq!(drift("a\nb\n", "a\nc\n"), Some(2));
        assert_eq!(drift("a\nb\n", ""), Some(1));
        assert_eq!(drift("a\n", "a\nb\n"), Some(2));
    }
}
