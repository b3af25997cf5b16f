// SPDX-License-Identifier: Apache-2.0
//! Tests for usage errors, configuration, completions and man pages.

use std::fs;

use crate::{command, decode_output, larder};

#[test]
fn usage_errors_exit_with_2_and_suggest_a_fix() {
    let home = tempfile::tempdir().expect("a directory");
    for (arguments, expected) in [
        (&["nonsense"][..], "unrecognized subcommand 'nonsense'"),
        (&["mount", "add", "a", "file:///", "--set", "freshnes=1s"], "did you mean 'freshness'?"),
        (&["up", "--mount", "lake"], "expected NAME=URI"),
        (&["up", "--mount", "Lake=s3://abc"], "'Lake' is not a mount name"),
        (&["up", "--mount", "a=ftp://abc"], "s3://bucket"),
        (&["up", "--mount", "a=file:///", "--s3", "9710"], "listen (address:port)"),
        (&["up", "--log", "loud", "--mount", "a=file:///"], "'loud' is not a log level"),
        (&["up", "--config", "none.toml"], "failed to read configuration file none.toml"),
    ] {
        let result = larder(home.path(), arguments);
        assert_eq!((result.code, result.stdout.as_str()), (2, ""), "{arguments:?}");
        assert!(result.stderr.contains(expected), "{arguments:?}: {}", result.stderr);
    }
}

#[test]
fn check_reports_file_line_and_key_of_every_error() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("l.toml");
    fs::write(&file, "[s3]\nlisen = 1\n\n[[mount]]\nname = \"a\"\nfreshness = \"60\"\n")
        .expect("ok");
    let checked = larder(home.path(), &["config", "check", "--config", "l.toml"]);
    assert_eq!(checked.code, 2);
    let lines: Vec<&str> = checked.stderr.lines().collect();
    assert_eq!(lines.len(), 3, "{}", checked.stderr);
    assert_eq!(
        lines[0],
        "larder: l.toml:2: unknown setting 'lisen' in [s3]; did you mean 'listen'?"
    );
    assert_eq!(lines[1], "l.toml:4: this [[mount]] is missing uri (string)");
    assert!(lines[2].starts_with("l.toml:6: mount.freshness (duration"), "{}", lines[2]);

    let checked = larder(home.path(), &["config", "check", "--config", "l.toml", "--json"]);
    let report: serde_json::Value = serde_json::from_str(&checked.stdout).expect("one JSON value");
    assert_eq!(
        (checked.code, report["problems"].as_array().map(Vec::len)),
        (2, Some(3)),
        "{report}"
    );

    fs::write(&file, "[[mount]]\nname = \"a\"\nuri = \"s3://abc\"\n").expect("written");
    assert_eq!(larder(home.path(), &["config", "check", "--config", "l.toml"]).code, 0);
    let checked = larder(home.path(), &["config", "check", "--config", "l.toml", "--json"]);
    assert_eq!(checked.stdout, "{\"file\":\"l.toml\",\"mounts\":1,\"problems\":[]}\n");
}

#[test]
fn secrets_in_uris_are_never_printed() {
    let home = tempfile::tempdir().expect("a directory");
    for settings in [
        "uri = \"s3://KEY:hunter2@abc\"",
        "uri = \"http://KEY:hunter2@abc\"",
        "uri = \"s3://abc\"\nendpoint = \"http://u:hunter2@h\"",
        "uri = \"s3://abc\"\nendpoint = \"http://KEY:a/hunter2@h\"",
    ] {
        let text = format!("[[mount]]\nname = \"a\"\n{settings}\n");
        fs::write(home.path().join("l.toml"), text).expect("written");
        for (command, code) in [("check", 2), ("show", 0)] {
            let result = larder(home.path(), &["config", command, "--config", "l.toml"]);
            let output = result.stdout + &result.stderr;
            assert_eq!(result.code, code, "{output}");
            assert!(!output.contains("hunter2"), "{output}");
        }
    }
    for mount in ["a=s3://KEY:hunter2@abc", "s3://KEY:hunter2@abc", "s3://KEY:hunter2=@abc"] {
        let result = larder(home.path(), &["up", "--mount", mount]);
        assert_eq!(result.code, 2);
        assert!(!result.stderr.contains("hunter2"), "{}", result.stderr);
    }
}

#[test]
fn invalid_config_does_not_block_client_commands() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("bad.toml");
    let status =
        |more: &[&str]| larder(home.path(), &[&["--config", "bad.toml", "status"], more].concat());
    fs::write(&file, "state = \"named\"\n[s3]\nlisen = 1\n").expect("written");
    for (more, state) in [(&[][..], "named/larder.sock"), (&["--state", "s"], "s/larder.sock")] {
        let result = status(more);
        assert_eq!(result.code, 4, "no server is running: {}", result.stderr);
        assert!(result.stderr.contains("did you mean 'listen'?"), "{}", result.stderr);
        assert!(result.stderr.contains(state), "{}", result.stderr);
    }
    // If the broken file makes the state directory ambiguous, no server is contacted.
    fs::write(&file, "state = \"named\n").expect("written");
    assert_eq!(status(&[]).code, 2);
    assert_eq!(status(&["--state", "s"]).code, 4);
}

#[test]
fn check_reports_invalid_rules() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("l.toml");
    let start = "[[mount]]\nname = \"a\"\nuri = \"file:///\"\n\
                 [[cache]]\npath = \"c\"\nsize = \"1GiB\"\n";
    let right = "[[rules]]\npath = \"/a/x\"\npin = \"1GiB\"\npriority = \"high\"\nttl = \"7d\"\n\
                 quota = \"2GiB\"\nquota_files = 1000\n\
                 [[rules]]\npath = \"/a/tmp\"\ncache = false\n";
    fs::write(&file, format!("{start}{right}")).expect("written");
    let checked = larder(home.path(), &["config", "check", "--config", "l.toml"]);
    assert_eq!(checked.code, 0, "{}", checked.stderr);
    for (rules, expected) in [
        ("path = \"a/x\"", "l.toml:8: rules.path (path): invalid path 'a/x'"),
        ("pin = \"1GiB\"", "l.toml:7: this [[rules]] is missing path (path)"),
        ("path = \"/a\"\npriority = \"urgent\"", "rules.priority (`low`, `normal` or `high`)"),
        ("path = \"/a\"\npins = \"1GiB\"", "did you mean 'pin'?"),
        ("path = \"/b/x\"\npin = \"1\"", "rule /b/x: there is no mount 'b'; available: a"),
        ("path = \"/a\"\npin = \"2GiB\"", "pin 2 GiB but the cache directories hold only 1 GiB"),
        ("path = \"/a\"\ncache = false\nttl = \"1d\"", "rule /a: other settings have no effect"),
        ("path = \"/a\"\nquota_files = -1", "rules.quota_files (number)"),
    ] {
        fs::write(&file, format!("{start}[[rules]]\n{rules}\n")).expect("written");
        let checked = larder(home.path(), &["config", "check", "--config", "l.toml"]);
        assert_eq!(checked.code, 2, "{rules}");
        assert!(checked.stderr.contains(expected), "{rules}: {}", checked.stderr);
    }
}

#[test]
fn show_prints_the_source_of_each_value() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join(".config/larder/larder.toml");
    fs::create_dir_all(file.parent().expect("not the root")).expect("made");
    fs::write(&file, "[http]\nlisten = \"127.0.0.1:7\"\n").expect("written");
    let output = command(home.path())
        .env("LARDER_S3", "127.0.0.1:8")
        .args(["config", "show", "--mount", "a=s3://abc", "--endpoint", "http://127.0.0.1:9"])
        .output();
    let shown = decode_output(output.expect("the binary runs"));
    assert_eq!(shown.code, 0, "{}", shown.stderr);
    for line in [
        "http.listen = \"127.0.0.1:7\"  # file, line 2",
        "s3.listen = \"127.0.0.1:8\"  # environment",
        "mount[0].uri = \"s3://abc\"  # flag",
        "mount[0].endpoint = \"http://127.0.0.1:9\"  # flag",
        "mount[0].freshness = \"60s\"  # default",
        "# memory_budget is not set",
    ] {
        assert!(shown.stdout.lines().any(|found| found == line), "{line}\n{}", shown.stdout);
    }
}

#[test]
fn completions_manual_pages_and_documentation_come_from_the_code() {
    let home = tempfile::tempdir().expect("a directory");
    let completions = larder(home.path(), &["completions", "bash"]);
    assert!(completions.stdout.contains("_larder()"), "{}", completions.stderr);
    assert_eq!(larder(home.path(), &["completions", "tcsh"]).code, 2);
    assert_eq!(larder(home.path(), &["man", "pages"]).code, 0);
    let page = fs::read_to_string(home.path().join("pages/larder-up.1")).expect("written");
    assert!(page.contains("mount") && page.contains("Exit codes"), "{page}");
    let help = larder(home.path(), &["--help"]);
    assert!(help.stdout.contains("4  larder is not running with this state directory"));
    let docs = larder(home.path(), &["config", "docs"]);
    assert!(docs.stdout.contains("## `[[mount]]`, a list of tables"));
    let docs = larder(home.path(), &["config", "docs", "--json"]);
    let settings: Vec<serde_json::Value> =
        docs.stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let listen = settings.iter().find(|setting| setting["key"] == "s3.listen").expect("there");
    assert_eq!(listen["default"], "127.0.0.1:9710");
    assert!(settings.iter().any(|setting| setting["key"] == "mount[].uri"));
}
