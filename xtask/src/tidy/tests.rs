// SPDX-License-Identifier: Apache-2.0
//! Tests that each rule fails on a small bad tree, and that a good tree passes.

use std::fs;

use super::{EXCEPTIONS, check};

const GOOD_SOURCE: &str = "// SPDX-License-Identifier: Apache-2.0\n//! A good file.\n";
const PAGES: &str = "[package]\nname = \"larder-pages\"\n";

/// Runs tidy on a tree of these files and returns the findings as `path rule`.
fn findings(files: &[(&str, &str)]) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a scratch folder");
    for (path, text) in files {
        let path = folder.path().join(path);
        fs::create_dir_all(path.parent().expect("below the scratch folder")).expect("made");
        fs::write(path, text).expect("written");
    }
    let found = check(folder.path()).expect("readable");
    found.iter().map(|finding| format!("{} {}", finding.path, finding.rule)).collect()
}

fn source(body: &str) -> String {
    format!("{GOOD_SOURCE}{body}")
}

#[test]
fn a_good_tree_has_no_findings() {
    let long_tests = format!("#[cfg(test)]\nmod tests {{\n{}}}\n", "// line\n".repeat(600));
    let files = [
        ("Cargo.toml", "[workspace.dependencies]\nlarder-core = { path = \"x\" }\nbytes = \"1\"\n"),
        ("docs/dependencies.md", "| `bytes` | shared buffers |\n"),
        (
            "crates/larder-pages/Cargo.toml",
            "[package]\nname = \"larder-pages\"\n[dependencies]\n\
          larder-core.workspace = true\nbytes = { workspace = true }\n",
        ),
        ("crates/larder-pages/src/lib.rs", &source("fn open() {}\n")),
        ("crates/larder-pages/src/tested.rs", &source(&long_tests)),
        ("crates/larder-pages/tests/it/main.rs", &source(&"// line\n".repeat(600))),
        ("target/common.rs", "dirty"),
    ];
    assert_eq!(findings(&files), Vec::<String>::new());
}

#[test]
fn untracked_tasks_are_found_outside_tests() {
    let found_in = |code: &str| findings(&[("crates/larder-pages/src/lib.rs", &source(code))]);
    for spawn in ["tokio::spawn", "self.runtime.clone().spawn", "Handle::current().spawn"] {
        let code = format!("fn start() {{ {spawn}(work); }}\n");
        assert_eq!(found_in(&code), ["crates/larder-pages/src/lib.rs spawn"], "{spawn}");
        assert!(found_in(&format!("#[cfg(test)]\nmod tests {{ {code} }}\n")).is_empty());
    }
    assert!(found_in("fn start() { TaskKind::Upload.spawn(work); }\n").is_empty());
}

#[test]
fn the_exceptions_only_shrink() {
    assert_eq!(EXCEPTIONS.len(), 0);
}

#[test]
fn forbidden_dependencies_are_found_in_every_section() {
    for section in
        ["dependencies", "dev-dependencies", "build-dependencies", "target.x.dependencies"]
    {
        let manifest = format!("{PAGES}[{section}]\nlarder-ufs.workspace = true\n");
        let found = findings(&[("crates/larder-pages/Cargo.toml", &manifest)]);
        assert_eq!(found, ["crates/larder-pages/Cargo.toml crate-graph"], "{section}");
    }
    let renamed =
        format!("{PAGES}[dependencies]\nufs = {{ package = \"larder-ufs\", workspace = true }}\n");
    let found = findings(&[("crates/larder-pages/Cargo.toml", &renamed)]);
    assert_eq!(found, ["crates/larder-pages/Cargo.toml crate-graph"]);
}

#[test]
fn an_unknown_crate_and_a_misnamed_folder_are_found() {
    let found = findings(&[("crates/larder-new/Cargo.toml", "[package]\nname = \"larder-new\"\n")]);
    assert_eq!(found, ["crates/larder-new/Cargo.toml crate-graph"]);
    let found = findings(&[("crates/pages/Cargo.toml", PAGES)]);
    assert_eq!(found, ["crates/pages/Cargo.toml folder"]);
}

#[test]
fn dependencies_need_a_reason_and_one_version() {
    let root = "[workspace.dependencies]\nbytes = \"1\"\n";
    assert_eq!(findings(&[("Cargo.toml", root)]), ["Cargo.toml dependency"]);
    let found = findings(&[
        ("Cargo.toml", "[workspace.dependencies]\n"),
        ("docs/dependencies.md", "| `bytes` | gone |\n"),
    ]);
    assert_eq!(found, ["docs/dependencies.md dependency"]);
    let manifest = format!("{PAGES}[dependencies]\nbytes = \"1\"\n");
    let found = findings(&[
        ("Cargo.toml", root),
        ("docs/dependencies.md", "| `bytes` | buffers |\n"),
        ("crates/larder-pages/Cargo.toml", &manifest),
    ]);
    assert_eq!(found, ["crates/larder-pages/Cargo.toml dependency"]);
}

#[test]
fn generic_names_are_found() {
    assert_eq!(findings(&[("a/common/x.txt", "")]), ["a/common/x.txt name"]);
    assert_eq!(findings(&[("a/utils.rs", GOOD_SOURCE)]), ["a/utils.rs name"]);
    assert_eq!(findings(&[("a/base_line.rs", GOOD_SOURCE)]), Vec::<String>::new());
}

#[test]
fn a_file_opens_with_licence_and_doc() {
    assert_eq!(findings(&[("a.rs", "//! Doc.\n//! More.\n")]), ["a.rs licence"]);
    let bare = "// SPDX-License-Identifier: Apache-2.0\nfn a() {}\n";
    assert_eq!(findings(&[("a.rs", bare)]), ["a.rs module-doc"]);
}

#[test]
fn length_is_bounded() {
    assert_eq!(findings(&[("a.rs", &source(&"// x\n".repeat(499)))]), ["a.rs file-length"]);
    let long_line = format!("// {}\n", "ü".repeat(98));
    assert_eq!(findings(&[("a.rs", &source(&long_line))]), ["a.rs columns"]);
    assert_eq!(findings(&[("a.rs", &source("fn (\n"))]), ["a.rs syntax"]);
}

#[test]
fn a_test_module_counts_only_at_the_end_and_with_a_body() {
    let inside =
        format!("#[cfg(test)]\nmod tests {{\n{}}}\nfn last() {{}}\n", "// x\n".repeat(500));
    assert_eq!(findings(&[("a.rs", &source(&inside))]), ["a.rs file-length"]);
    let other = format!("#[cfg(unix)]\nmod tests {{\n{}}}\n", "// x\n".repeat(500));
    assert_eq!(findings(&[("a.rs", &source(&other))]), ["a.rs file-length"]);
}

#[test]
fn leftovers_are_found() {
    let lines = [
        concat!("to", "do!()"),
        concat!("db", "g!(x)"),
        concat!("// TO", "DO: later"),
        concat!("FIX", "ME"),
        concat!("see /ro", "ot/x"),
        concat!("see /ho", "me/me/x"),
        concat!("https://pypi.", "org/simple"),
    ];
    for line in lines {
        assert_eq!(findings(&[("a.md", line)]), ["a.md leftover"], "{line}");
    }
    assert_eq!(findings(&[("a.sh", "mktemp name.XXXXXX")]), Vec::<String>::new());
}

#[test]
fn documented_tests_must_exist() {
    let test = ("tests/t.py", "def test_it(larder):\n    pass\n");
    let found = |item: &str| findings(&[("docs/guarantees.md", item), test]);
    assert_eq!(found("| rule | test |\n|---|---|\n| safe | `test_it` |\n"), Vec::<String>::new());
    for item in ["| safe | `test_other` |\n", "| safe | we hope |\n", "- we hope\n"] {
        assert_eq!(found(item), ["docs/guarantees.md doc-reference"], "{item}");
    }
}

#[test]
fn the_manual_is_listed_and_speaks_of_one_version() {
    let found = |path: &str, text: &str| {
        let manifest = ("Cargo.toml", "[workspace.package]\nversion = \"1.2.3\"\n");
        findings(&[("docs/SUMMARY.md", "[a](a.md)"), ("docs/a.md", ""), manifest, (path, text)])
    };
    for (path, text) in [("docs/a.md", "Since 1.2.3."), ("CHANGELOG.md", "# All\n## 1.2.3\n")] {
        assert_eq!(found(path, text), Vec::<String>::new());
    }
    assert_eq!(found("docs/a.md", "Since 93d1f48."), ["docs/a.md manual"]);
    assert_eq!(found("docs/b.md", ""), ["docs/b.md manual"]);
    assert_eq!(found("CHANGELOG.md", "# All\n## 1.2.30\n"), ["CHANGELOG.md version"]);
}

/// Returns the findings for a page `docs/a.md` with this text, in a tree with a few link targets.
fn page_findings(text: &str) -> Vec<String> {
    let other = "# Title\n## What `diff` covers, and why?\n## Title\n## [Größe](a.md) & max_size\n\
                 ```\n# comment\n```\n";
    let too_large_to_read = "x".repeat(3 << 20);
    findings(&[
        ("docs/a.md", text),
        ("docs/b.md", other),
        ("docs/picture.png", &too_large_to_read),
        ("README.md", ""),
        ("crates/a/src/page.rs", GOOD_SOURCE),
    ])
}

#[test]
fn working_links_pass() {
    for text in [
        "[b](b.md), [up](../README.md), [root](/docs/b.md), [folder](../crates/a/)",
        "![picture](./picture.png \"a title\")",
        "# Here\n[same page](#here), [first](b.md#title), [repeated](b.md#title-1)",
        "[`code`](b.md#what-diff-covers-and-why), [link](b.md#größe--max_size)",
        "[line](../crates/a/src/page.rs#L1), [web](https://example.org/c.md#d)",
        "`[code](c.md)`\n```\n[block](c.md)\n```",
    ] {
        assert_eq!(page_findings(text), Vec::<String>::new(), "{text}");
    }
}

#[test]
fn broken_links_are_found() {
    for text in [
        "[good](b.md) and [missing](c.md)",
        "[wrong folder](README.md)",
        "[outside](../../README.md)",
        "![picture](other.png)",
        "[same page](#title)",
        "[case](b.md#Title)",
        "[third](b.md#title-2)",
        "[in a code block](b.md#comment)",
        "```\n```\n[`after a block`](c.md)",
    ] {
        assert_eq!(page_findings(text), ["docs/a.md link"], "{text}");
    }
}

#[test]
fn source_paths_must_exist() {
    let good = "`crates/a/src/page.rs`, `a/src/`, `page.rs::open`, `python x.py`, `.rs`, `a/b`";
    assert_eq!(page_findings(good), Vec::<String>::new());
    for text in ["`gone.rs`", "`age.rs`", "`b/src/page.rs`", "`crates/b/`", "`t.py::test_it`"] {
        assert_eq!(page_findings(text), ["docs/a.md source-path"], "{text}");
    }
}

#[test]
fn documented_functions_must_exist() {
    let found = |names: &str| {
        let row = format!("| file | functions |\n|---|---|\n| `crates/a/src/b.rs` | {names} |\n");
        let code = source("fn open() {}\nfn read<T>(_: T) {}\n");
        findings(&[("docs/development/design.md", row.as_str()), ("crates/a/src/b.rs", &code)])
    };
    assert_eq!(found("`open`, `read`"), Vec::<String>::new());
    assert_eq!(found("`open`, `close`"), ["docs/development/design.md doc-reference"]);
}

#[test]
fn cycles_across_directories_are_found() {
    let crate_of = |upper: &str, lower: &str| {
        findings(&[
            ("crates/a/src/lib.rs", &source("mod front;\nmod room;\npub use front::Door;\n")),
            ("crates/a/src/front.rs", &source(upper)),
            ("crates/a/src/room/mod.rs", &source("mod lamp;\npub(crate) use self::lamp::Lamp;\n")),
            ("crates/a/src/room/lamp.rs", &source(lower)),
        ])
    };
    let cycle = ["crates/a/src cycle"];
    let upper = "use crate::room::Lamp;\n";
    assert_eq!(crate_of(upper, "use crate::{other, front::{self, Door}};\n"), cycle);
    assert_eq!(crate_of(upper, "use crate::Door;\n"), cycle, "through the root");
    assert_eq!(crate_of(upper, "fn open(_: &super::super::front::Door) {}\n"), cycle);
    assert_eq!(crate_of(upper, "#[cfg(test)]\nmod tests {\n    use crate::Door;\n}\n"), [""; 0]);
    assert_eq!(crate_of("", "use crate::front::Door;\n"), [""; 0]);
    assert_eq!(crate_of(upper, "use front::Door;\n"), [""; 0], "another crate");
}

#[test]
fn only_large_cycles_within_a_directory_are_found() {
    // Module `mN` uses the module whose number is `uses[N]`.
    let crate_of = |folder: &str, uses: &[usize]| {
        let file = |(at, used)| {
            (
                format!("crates/a/src/{folder}m{at}.rs"),
                source(&format!("use super::m{used}::Item;\n")),
            )
        };
        let files: Vec<(String, String)> = uses.iter().enumerate().map(file).collect();
        findings(&files.iter().map(|(path, text)| (&**path, &**text)).collect::<Vec<_>>())
    };
    for folder in ["", "inner/"] {
        assert_eq!(crate_of(folder, &[1, 2, 3, 4, 5, 6, 7, 0]), ["crates/a/src large-cycle"]);
        assert_eq!(crate_of(folder, &[1, 2, 3, 4, 5, 6, 0]), [""; 0], "at the limit");
        assert_eq!(crate_of(folder, &[1, 2, 3, 0, 5, 6, 7, 4]), [""; 0], "two small cycles");
        assert_eq!(crate_of(folder, &[1, 2, 3, 4, 5, 6, 7, 8, 7]), [""; 0], "a long chain");
    }
}
