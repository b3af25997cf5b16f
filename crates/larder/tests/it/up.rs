// SPDX-License-Identifier: Apache-2.0
//! Tests for `larder up` and the client commands.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    thread,
    time::Duration,
};

use larder_core::Clock;

use crate::{
    command, decode_output, larder,
    process::{TestServer, arguments},
};

#[test]
fn client_commands_exit_with_4_without_a_server() {
    let home = tempfile::tempdir().expect("a directory");
    for arguments in [
        &["status"][..],
        &["ls"],
        &["stat", "/a/b"],
        &["cat", "/a/b"],
        &["load", "/a/b"],
        &["free", "/a/b"],
        &["explain", "/a/b"],
    ] {
        let result = larder(home.path(), arguments);
        assert_eq!((result.code, result.stdout.as_str()), (4, ""), "{arguments:?}");
        assert!(result.stderr.contains("start it with `larder up`"), "{}", result.stderr);
    }
}

#[test]
fn a_file_is_listed_read_loaded_explained_and_freed() {
    let server = TestServer::start();
    let content: Vec<u8> = (0..200_000_u32).flat_map(|number| number.to_le_bytes()).collect();
    fs::write(server.data().join("big file+%"), &content).expect("written");
    fs::write(server.data().join("sub/x"), "hi\n").expect("written");
    assert_eq!(server.run(&["ls"]).stdout, "data/\n");
    assert_eq!(server.run(&["ls", "/data"]).stdout, "big file+%\nsub/\n");
    assert_eq!(server.run(&["ls", "-r", "/data/"]).stdout, "big file+%\nsub/x\n");
    let listed = server.run_json(&["ls", "/data/sub"]);
    assert_eq!((&listed[0]["path"], &listed[0]["length"]), (&"/data/sub/x".into(), &3.into()));

    let stat = server.run_json(&["stat", "/data/big file+%"]);
    assert_eq!(stat[0]["status"]["length"], content.len());
    let cat = command(server.home.path()).args(["cat", "/data/big file+%"]).output();
    assert!(cat.expect("runs").stdout == content);
    assert_eq!(server.run(&["cat", "/data/sub/x", "--offset", "1", "--length", "1"]).stdout, "i");

    let loaded = server.run_json(&["load", "/data"]);
    let last = &loaded.last().expect("a line");
    assert_eq!((&last["files_loaded"], &last["done"]), (&2.into(), &true.into()));
    let explained = &server.run_json(&["explain", "/data/big file+%"])[0];
    assert_eq!(explained["resident_pages"], explained["total_pages"]);
    assert_eq!(explained["resident_bytes"], content.len());
    let freed = &server.run_json(&["free", "/data/", "--recursive"])[0];
    assert_eq!(freed["files"], 2);
    assert_eq!(server.run_json(&["explain", "/data/big file+%"])[0]["resident_pages"], 0);

    let status = &server.run_json(&["status"])[0];
    assert_eq!((&status["ready"], &status["mounts"][0]["name"]), (&true.into(), &"data".into()));
    assert!(server.run(&["status"]).stdout.contains("ready"));
    for missing in
        [&["stat", "/data/no"][..], &["cat", "/data/no"], &["load", "/data/no"], &["ls", "/sea/x"]]
    {
        assert_eq!(server.run(missing).code, 3, "{missing:?}");
    }
}

#[test]
fn load_refuses_more_than_the_cache_holds() {
    const LENGTH: u64 = 8 << 20;
    let server = TestServer::start();
    let files: Vec<String> = (0..12).map(|at| format!("sub/{at}")).collect();
    for file in &files {
        let file = fs::File::create(server.data().join(file)).expect("made");
        file.set_len(LENGTH).expect("enough disk space");
    }
    let result = server.run(&["load", "/data/sub", "--json"]);
    assert!(result.code == 1 && result.stderr.contains("not fit"), "{}", result.stderr);
    let loaded: serde_json::Value =
        result.stdout.lines().last().expect("a line").parse().expect("JSON");
    let resident = |file: &String| {
        let explained = server.run_json(&["explain", &format!("/data/{file}")]).remove(0);
        explained["resident_bytes"].as_u64().expect("a number")
    };
    let resident: u64 = files.iter().map(resident).sum();
    let counts = ["bytes_found", "bytes_fetched"].map(|name| loaded[name].as_u64());
    assert_eq!((counts, resident), ([Some(12 * LENGTH), Some(0)], 0), "{loaded}");
}

#[test]
fn file_commands_suggest_alternatives_for_directories() {
    let server = TestServer::start();
    fs::write(server.data().join("sub/x"), "hi\n").expect("written");
    for (arguments, expected) in [
        (&["cat", "/data"][..], "/data/ is a mount, but `larder cat` expects a file"),
        (&["cat", "/data"], "try `larder ls /data/`"),
        (&["cat", "/data/sub"], "/data/sub is a directory"),
        (&["cat", "/data/sub/"], "try `larder ls /data/sub/`"),
        (&["stat", "/data/sub"], "try `larder ls --long /data/sub/`"),
        (&["free", "/data"], "try `larder free --recursive /data/`"),
        (&["cat", "/"], "list the mounts with `larder ls /`"),
    ] {
        let refused = server.run(arguments);
        assert_eq!((refused.code, refused.stdout.as_str()), (2, ""), "{arguments:?}");
        assert!(refused.stderr.contains(expected), "{arguments:?}: {}", refused.stderr);
        assert_eq!(refused.stderr.lines().count(), 1, "{}", refused.stderr);
    }
    let missing = server.run(&["cat", "/sea"]);
    assert_eq!(missing.code, 3);
    assert!(missing.stderr.contains("mounted: data"), "{}", missing.stderr);
    let freed = server.run(&["free", "/data/sub"]);
    assert!(freed.stderr.contains("larder free --recursive /data/sub/"), "{}", freed.stderr);
}

#[test]
fn cache_survives_a_restart_and_a_kill() {
    let server = TestServer::start();
    fs::write(server.data().join("f"), vec![7; 300_000]).expect("written");
    assert_eq!(server.run(&["load", "/data"]).code, 0);
    let worker = server.run_json(&["status"])[0]["workers"][0]["id"].clone();
    let (code, log, home) = server.terminate();
    assert_eq!(code, 0, "{log}");
    assert!(!home.path().join(".local/state/larder/larder.sock").exists());

    let server = TestServer::start_in(home);
    assert_eq!(server.run_json(&["status"])[0]["workers"][0]["id"], worker);
    let explained = &server.run_json(&["explain", "/data/f"])[0];
    assert_eq!(explained["resident_pages"], 10, "{explained}");
    // A killed process leaves its socket and lock files behind; they must not block a restart.
    let server = TestServer::start_in(server.kill());
    let cat = command(server.home.path()).args(["cat", "/data/f"]).output().expect("runs");
    assert!(cat.stdout == vec![7; 300_000]);
}

#[test]
fn restart_succeeds_with_a_full_state_disk() {
    let home = tempfile::tempdir().expect("a directory");
    fs::create_dir(home.path().join("data")).expect("made");
    let key = home.path().join("key");
    fs::write(&key, "a secret of the cluster that is long enough\n").expect("written");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("ours");
    let more = ["--peer-listen", "127.0.0.1:0", "--cluster-key", "key"];
    let (_, _, home) = TestServer::start_with(home, &more).terminate();
    let state = home.path().join(".local/state/larder");
    let credentials = fs::read(state.join("cluster-credentials")).expect("made");
    for entry in fs::read_dir(&state).expect("there") {
        // Make every attempt to rewrite a file fail with a full disk.
        let draft = entry.expect("an entry").path().with_extension("new");
        std::os::unix::fs::symlink("/dev/full", draft).expect("made");
    }
    let server = TestServer::start_with(home, &more);
    assert_eq!(fs::read(state.join("cluster-credentials")).expect("there"), credentials);
    assert_eq!(server.terminate().0, 0);
}

#[test]
fn two_processes_never_share_a_state_a_cache_or_a_port() {
    let server = TestServer::start();
    let home = server.home.path();
    let second: Vec<String> = arguments(home);
    let refused = decode_output(command(home).args(&second).output().expect("runs"));
    assert_eq!(refused.code, 7);
    assert!(refused.stderr.contains("already running (pid "), "{}", refused.stderr);

    let apart = ["--state", "other", "--cache", "cache:64MiB"];
    let refused = decode_output(command(home).args(&second).args(apart).output().expect("runs"));
    assert_eq!(refused.code, 7, "{}", refused.stderr);
    assert!(refused.stderr.contains("cache"), "{}", refused.stderr);

    let taken = TcpListener::bind("127.0.0.1:0").expect("free");
    let port = taken.local_addr().expect("bound").to_string();
    for face in ["--s3", "--http"] {
        let mount = format!("data=file://{}/data", home.display());
        let both = if face == "--s3" { "--http" } else { "--s3" };
        let third = ["up", "--state", "third", "--mount", &mount, face, &port, both, "127.0.0.1:0"];
        let refused = larder(home, &third);
        assert_eq!(refused.code, 7, "{}", refused.stderr);
        assert!(
            refused.stderr.contains(&format!("{port} is already in use")),
            "{}",
            refused.stderr
        );
    }
}

#[test]
fn permanent_store_error_aborts_startup() {
    let home = tempfile::tempdir().expect("a directory");
    let missing = larder(home.path(), &["up", "--mount", "a=file:///no/such/directory"]);
    assert_eq!(missing.code, 3);
    assert!(missing.stderr.contains("/no/such/directory does not exist"), "{}", missing.stderr);
    fs::write(home.path().join("file"), "x").expect("written");
    let mount = format!("a=file://{}/file", home.path().display());
    let no_directory = larder(home.path(), &["up", "--mount", &mount]);
    assert_eq!(no_directory.code, 3, "{}", no_directory.stderr);
    assert!(no_directory.stderr.contains("/file"), "{}", no_directory.stderr);
}

#[test]
fn unresponsive_store_does_not_delay_startup() {
    // Accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").expect("free");
    let home = tempfile::tempdir().expect("a directory");
    let config = format!(
        "[[mount]]\nname = \"far\"\nuri = \"s3://bucket\"\nendpoint = \"http://{}\"\n\
         anonymous = true\n",
        silent.local_addr().expect("bound")
    );
    fs::create_dir(home.path().join("data")).expect("made");
    fs::write(home.path().join("data/x"), "hi\n").expect("written");
    fs::write(home.path().join("l.toml"), config).expect("written");
    let clock = Clock::system();
    let started = clock.elapsed();
    let server = TestServer::start_with(home, &["--config", "l.toml"]);
    let last_error = || {
        let status = server.run_json(&["status"]).remove(0);
        let mounts = status["workers"][0]["mounts"].as_array().expect("a list").clone();
        let far = mounts.iter().find(|mount| mount["record"]["name"] == "far").expect("mounted");
        far["last_error"].as_str().map(str::to_owned)
    };
    // Unless this machine is slow, the server is ready before the store probe times out.
    let early = last_error();
    assert!(early.is_none() || clock.elapsed() - started > Duration::from_secs(3), "{early:?}");
    assert_eq!(server.run(&["cat", "/data/x"]).stdout, "hi\n");
    let error = (0..200).find_map(|_| {
        thread::park_timeout(Duration::from_millis(50));
        last_error()
    });
    assert_eq!(error.as_deref(), Some("no response within 3 s"));
    assert!(server.run(&["status"]).stdout.contains("no response within 3 s"));
    let (code, log, _home) = server.terminate();
    assert_eq!(code, 0);
    assert!(log.contains("the store is unavailable"), "{log}");
}

#[test]
fn doctor_reports_every_problem() {
    let home = tempfile::tempdir().expect("a directory");
    let taken = TcpListener::bind("127.0.0.1:0").expect("free");
    // A socket that doesn't listen refuses connections, and keeps its port from other tests.
    let refusing = tokio::net::TcpSocket::new_v4().expect("a socket");
    refusing.bind(([127, 0, 0, 1], 0).into()).expect("free");
    let closed = refusing.local_addr().expect("bound");
    let config = format!(
        "[s3]\nlisten = \"{}\"\ncredentials_files = [\"keys\"]\n\
         [fuse]\nmountpoint = \"full\"\n\
         [[cache]]\npath = \"file\"\nsize = \"1GiB\"\n\
         [[mount]]\nname = \"gone\"\nuri = \"file:///no/such\"\n\
         [[mount]]\nname = \"down\"\nuri = \"s3://bucket\"\n\
         endpoint = \"http://{closed}\"\nanonymous = true\n",
        taken.local_addr().expect("bound")
    );
    fs::write(home.path().join("l.toml"), config).expect("written");
    fs::write(home.path().join("file"), "x").expect("written");
    fs::write(home.path().join("keys"), "[default]\nhunter2\n").expect("written");
    fs::create_dir_all(home.path().join("full/x")).expect("made");
    let doctor = larder(home.path(), &["doctor", "--config", "l.toml", "--json"]);
    assert_eq!(doctor.code, 1, "{}", doctor.stdout);
    let checks: Vec<serde_json::Value> =
        doctor.stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for (verdict, subject, words) in [
        ("fail", "s3", "cannot listen on"),
        ("fail", "keys", "line 2"),
        ("fail", "fuse", "not empty"),
        ("fail", "cache", "is not writable"),
        ("fail", "mount", "gone: "),
        ("warn", "mount", "down: "),
        ("ok", "state", "larder is not running"),
    ] {
        let found = checks.iter().any(|check| {
            let finding = check["finding"].as_str().expect("text");
            check["verdict"] == verdict && check["subject"] == subject && finding.contains(words)
        });
        assert!(found, "{verdict} {subject} {words}: {}", doctor.stdout);
    }
    assert!(!doctor.stdout.contains("hunter2"));
    let text = larder(home.path(), &["doctor", "--config", "l.toml"]);
    assert_eq!(text.code, 1);
    assert!(text.stdout.lines().count() == checks.len() && text.stdout.contains("\nfail  cache"));
}

#[test]
fn unusable_directory_exits_with_2() {
    let home = tempfile::tempdir().expect("a directory");
    fs::create_dir_all(home.path().join("data")).expect("made");
    fs::create_dir_all(home.path().join("foreign/pages")).expect("made");
    fs::write(home.path().join("file"), "x").expect("written");
    for (location, expected) in [
        (["--cache", "file:64MiB"], "is a file"),
        (["--cache", "file/below:64MiB"], "is a file"),
        (["--cache", "foreign:64MiB"], "larder did not create"),
        (["--cache", "tiny:1KiB"], "the minimum is"),
        (["--state", "file"], "is a file"),
    ] {
        let up = arguments(home.path());
        let refused =
            decode_output(command(home.path()).args(up).args(location).output().expect("runs"));
        assert_eq!(refused.code, 2, "{location:?}: {}", refused.stderr);
        assert!(refused.stderr.contains(expected), "{location:?}: {}", refused.stderr);
    }
}

#[test]
fn mounted_home_directory_hides_larder_directories() {
    let home = tempfile::tempdir().expect("a directory");
    for location in ["data/sub", "mnt", "later"] {
        fs::create_dir_all(home.path().join(location)).expect("made");
    }
    fs::write(home.path().join("data/x"), "hello").expect("written");
    let mount = |name: &str| format!("{name}=file://{}", home.path().display());
    let first = mount("nest");
    let second = mount("again");
    let mut more = vec!["--mount", &first, "--mount", &second];
    let mounts = fs::OpenOptions::new().write(true).open("/dev/fuse").is_ok();
    more.extend(mounts.then_some(["--fuse", "mnt"]).into_iter().flatten());
    let server = TestServer::start_with(home, &more);
    let added = server.run(&["cache", "add", "later:64MiB"]);
    let key = server.run(&["cat", "/nest/.local/state/larder/credentials"]);
    let listed = server.run(&["ls", "-r", "/nest"]);
    let loaded = server.run_json(&["load", "/again"]);
    let shown = fs::read(server.home.path().join("mnt/nest/data/x")).ok();
    let again = server.home.path().join("mnt/nest/mnt").exists();
    let (code, log, home) = server.terminate();
    assert_eq!((added.code, code), (0, 0), "{} {log}", added.stderr);
    assert_eq!((key.code, key.stdout.as_str()), (3, ""), "{}", key.stderr);
    let is_ours = |line: &str| {
        ["mnt", "cache", "later", ".local/state/larder/"].iter().any(|own| line.starts_with(own))
    };
    assert!(
        listed.stdout.contains("data/x\n") && !listed.stdout.lines().any(is_ours),
        "{}",
        listed.stdout
    );
    assert_eq!(loaded.last().expect("a line")["done"], true);
    assert!(!mounts || (shown == Some(b"hello".to_vec()) && !again));
    for own in ["mnt", "mnt/nest", "cache", ".local/state/larder"] {
        let store = format!("a=file://{}/{own}", home.path().display());
        let arguments = [
            "--state",
            ".local/state/larder",
            "up",
            "--fuse",
            "mnt",
            "--cache",
            "cache",
            "--mount",
            &store,
        ];
        let refused = larder(home.path(), &arguments);
        assert_eq!(refused.code, 2, "{own}: {}", refused.stderr);
        assert!(refused.stderr.contains("Larder's own"), "{own}: {}", refused.stderr);
    }
}

#[test]
fn http_front_end_responds_and_credentials_are_private() {
    let server = TestServer::start();
    let get = |path: &str| {
        let address = server.address("http");
        let host = address.strip_prefix("http://").expect("an URL");
        let mut stream = TcpStream::connect(host).expect("it listens");
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("sent");
        let mut reply = String::new();
        stream.read_to_string(&mut reply).expect("answered");
        reply
    };
    assert!(get("/readyz").starts_with("HTTP/1.1 200"));
    assert!(get("/metrics").contains("larder_pages_capacity_bytes 67108864"));
    assert!(get("/api/v1/status").contains("\"ready\":true"));
    let credentials = server.home.path().join(".local/state/larder/credentials");
    let secret = fs::read_to_string(&credentials).expect("made");
    let secret = secret.lines().last().expect("a line").rsplit(' ').next().expect("a word");
    let mode = fs::metadata(&credentials).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(!server.started.to_string().contains(secret));
    let (code, log, _home) = server.terminate();
    assert_eq!(code, 0);
    assert!(!log.contains(secret) && log.contains("ready\n"), "{log}");
}
