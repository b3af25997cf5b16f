// SPDX-License-Identifier: Apache-2.0
//! Runs keepers in threads, and talks to them over their sockets. A pipe stands in for a mount or a
//! listener: its reader sees the end only once the last holder has closed the writer.

use std::{
    fs::{self, File},
    io::{PipeReader, Read, Write, pipe},
    os::{fd::AsFd, unix::fs::PermissionsExt},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use larder_core::{ErrorKind, Result};
use larder_fuse::MountDescriptors;
use rustix::net::{self, RecvFlags, SendFlags};
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::{
    Holdings, Keeper, KeeperLink, PluginEnding, Role, SOCKET, is_holding,
    poll::{has_hung_up, wait_until_readable},
    run_in_plugin,
    socket::{Connection, Message, SocketDirectory},
};

const HOUR: Duration = Duration::from_secs(3_600);
/// Bounds a wait that ends at once unless the test fails.
const PATIENCE: Duration = Duration::from_secs(60);

struct Running<T> {
    directory: SocketDirectory,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<T>>,
}

impl<T: Send + 'static> Running<T> {
    fn spawn(state: &Path, run: impl FnOnce(&AtomicBool) -> Result<T> + Send + 'static) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&stop);
        let thread = thread::spawn(move || run(&flag));
        Self { directory: SocketDirectory::open(state).unwrap(), stop, thread }
    }

    fn stop(self) -> Result<T> {
        self.stop.store(true, Ordering::Relaxed);
        // Either ends the keeper's wait, as a signal would.
        drop(self.directory.connect());
        self.thread.thread().unpark();
        self.thread.join().unwrap()
    }
}

fn start(state: &Path, role: Role) -> Running<()> {
    let keeper = Keeper::start(state, role).unwrap();
    Running::spawn(state, |stop| keeper.run(stop))
}

/// Starts a plugin. The channel tells whether it is the keeper, after each change.
fn start_plugin(state: &Path) -> (Running<PluginEnding>, mpsc::Receiver<bool>) {
    let (sender, changes) = mpsc::channel();
    let path = state.to_owned();
    let set_active = move |is_active| {
        let _ = sender.send(is_active);
        Ok(())
    };
    let plugin = Running::spawn(state, move |stop| run_in_plugin(&path, stop, set_active));
    assert!(changes.recv_timeout(PATIENCE).unwrap());
    (plugin, changes)
}

/// Returns holdings with the only writer of a pipe, named `s3`.
fn holdings(keep_for: Duration) -> (Holdings, PipeReader) {
    let (reader, writer) = pipe().unwrap();
    let descriptors = [("s3".to_owned(), writer.into())].into();
    (Holdings { descriptors, mountpoint: Some("/nonexistent/mnt".into()), keep_for }, reader)
}

/// Plays a server that gives the keeper a pipe, and dies.
fn serve_and_die(state: &Path, keep_for: Duration) -> PipeReader {
    let (holdings, reader) = holdings(keep_for);
    let server = greeted(state);
    server.request(Message::Hold { is_serving: true }, &holdings).unwrap();
    reader
}

fn greeted(state: &Path) -> Connection {
    let connection = SocketDirectory::open(state).unwrap().connect().unwrap().unwrap();
    connection.receive().unwrap();
    connection
}

fn assert_keeper_holds(state: &Path, reader: &mut PipeReader) {
    let writer = KeeperLink::open(state).unwrap().1.descriptors.remove("s3").unwrap();
    File::from(writer).write_all(b"x").unwrap();
    assert_eq!(reader.read(&mut [0; 2]).unwrap(), 1);
}

fn assert_closes(end: impl AsFd) {
    assert_eq!(wait_until_readable(&[end.as_fd()], PATIENCE).unwrap(), [true]);
    assert!(has_hung_up(end));
}

fn send_text(connection: &Connection, text: &str) {
    net::send(connection, text.as_bytes(), SendFlags::empty()).unwrap();
}

fn receive_json(connection: &Connection) -> Value {
    let mut text = vec![0; 4_096];
    let (length, _) = net::recv(connection, &mut text[..], RecvFlags::empty()).unwrap();
    serde_json::from_slice(&text[..length]).unwrap()
}

/// Returns what a server takes over from a keeper that greets it with `text`, or hangs up.
fn open_after_greeting(text: Option<&'static str>) -> Result<Holdings> {
    let state = tempdir().unwrap();
    let listener = SocketDirectory::open(state.path()).unwrap().listen().unwrap();
    thread::spawn(move || {
        wait_until_readable(&[listener.as_fd()], PATIENCE).unwrap();
        let connection = Connection::accept(&listener).unwrap();
        text.inspect(|text| send_text(&connection, text));
    });
    KeeperLink::open(state.path()).map(|(_, holdings)| holdings)
}

#[test]
fn the_next_server_takes_back_what_the_last_one_handed_over() {
    let state = tempdir().unwrap();
    assert!(!is_holding(state.path()));
    let keeper = start(state.path(), Role::Separate);
    let (link, inherited) = KeeperLink::open(state.path()).unwrap();
    assert!(link.is_separate() && inherited.descriptors.is_empty());
    let (own, mut reader) = holdings(Duration::ZERO);
    link.hold(own);
    link.prepare_handover().unwrap();
    drop(link);

    let (link, inherited) = KeeperLink::open(state.path()).unwrap();
    assert_eq!(inherited.mountpoint.as_deref(), Some(Path::new("/nonexistent/mnt")));
    assert_eq!(inherited.keep_for, Duration::from_secs(60));
    assert!(is_holding(state.path()));
    assert_keeper_holds(state.path(), &mut reader);
    drop(inherited);
    link.release();
    assert_closes(reader);
    keeper.stop().unwrap();
    assert!(!state.path().join(SOCKET).exists());
}

#[test]
fn the_deadline_runs_only_while_no_server_is_serving() {
    let state = tempdir().unwrap();
    let keeper = start(state.path(), Role::Separate);
    let (own, mut reader) = holdings(Duration::ZERO);
    let server = greeted(state.path());
    server.request(Message::Hold { is_serving: true }, &own).unwrap();
    drop(own);
    assert_keeper_holds(state.path(), &mut reader);
    drop(server);
    assert_closes(reader);
    keeper.stop().unwrap();
}

#[test]
fn a_server_that_is_only_starting_does_not_suspend_the_deadline() {
    let state = tempdir().unwrap();
    let keeper = start(state.path(), Role::Separate);
    let (own, reader) = holdings(Duration::ZERO);
    let (link, _) = KeeperLink::open(state.path()).unwrap();
    link.retain(&own);
    drop(own);
    assert_closes(reader);
    keeper.stop().unwrap();
}

#[test]
fn an_orphaned_keeper_lets_go_when_the_mount_ends() {
    let state = tempdir().unwrap();
    let keeper = start(state.path(), Role::Separate);
    let (mut own, reader) = holdings(HOUR);
    let (kernel, device) = pipe().unwrap();
    own.add("fuse-device", device).unwrap();
    greeted(state.path()).request(Message::Hold { is_serving: true }, &own).unwrap();
    drop((own, kernel));
    assert_closes(reader);
    keeper.stop().unwrap();
}

#[test]
fn a_server_gives_its_holdings_to_the_keeper_that_replaces_a_dead_one() {
    let state = tempdir().unwrap();
    let first = start(state.path(), Role::Separate);
    let (link, _) = KeeperLink::open(state.path()).unwrap();
    let (own, mut reader) = holdings(HOUR);
    link.hold(own);
    first.stop().unwrap();
    let second = start(state.path(), Role::Separate);
    link.change(|_| {});
    assert_keeper_holds(state.path(), &mut reader);
    second.stop().unwrap();
}

#[test]
fn a_separate_keeper_inherits_from_a_transient_one_and_is_not_replaced() {
    let state = tempdir().unwrap();
    let transient = start(state.path(), Role::Transient);
    let mut reader = serve_and_die(state.path(), HOUR);
    let separate = start(state.path(), Role::Separate);
    transient.thread.join().unwrap().unwrap();
    for role in [Role::Transient, Role::Separate, Role::Standby] {
        let refused = Keeper::start(state.path(), role).err().unwrap();
        assert_eq!(refused.kind(), ErrorKind::AlreadyExists, "{role:?}");
    }
    assert_keeper_holds(state.path(), &mut reader);
    separate.stop().unwrap();
    assert_closes(reader);
}

#[test]
fn a_plugin_yields_to_its_successor_and_returns_when_that_stops() {
    let state = tempdir().unwrap();
    let (old, changes) = start_plugin(state.path());
    let mut reader = serve_and_die(state.path(), HOUR);
    let (new, _) = start_plugin(state.path());
    assert!(!changes.recv_timeout(PATIENCE).unwrap());
    assert_keeper_holds(state.path(), &mut reader);
    KeeperLink::open(state.path()).unwrap().0.release();
    let ending = new.stop().unwrap();
    assert!(matches!(ending, PluginEnding::Abandoned(Some(it)) if it.ends_with("mnt")));
    assert!(changes.recv_timeout(PATIENCE).unwrap());
    old.stop().unwrap();
}

#[test]
fn a_client_that_sends_garbage_is_disconnected_and_changes_nothing() {
    let state = tempdir().unwrap();
    let keeper = start(state.path(), Role::Separate);
    let mut reader = serve_and_die(state.path(), HOUR);
    let packet = |version: u32, message: Value, names: &[&str]| {
        json!({ "version": version, "message": message, "names": names, "keep_for_ms": 0 })
            .to_string()
    };
    for text in [
        "not JSON".to_owned(),
        "[".repeat(100_000),
        packet(2, json!({ "kind": "release" }), &[]),
        packet(1, json!({ "kind": "explode" }), &[]),
        packet(1, json!({ "kind": "done" }), &[]),
        // Only a plugin yields.
        packet(1, json!({ "kind": "yield" }), &[]),
        packet(1, json!({ "kind": "hold", "is_serving": true }), &["missing"]),
    ] {
        let client = greeted(state.path());
        send_text(&client, &text);
        assert_closes(client);
        assert_keeper_holds(state.path(), &mut reader);
    }
    keeper.stop().unwrap();
}

#[test]
fn the_socket_is_private_and_the_keeper_ends_without_it() {
    let state = tempdir().unwrap();
    let keeper = Keeper::start(state.path(), Role::Separate);
    let socket = state.path().join(SOCKET);
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    fs::remove_file(socket).unwrap();
    let error = keeper.unwrap().run(&AtomicBool::new(false)).unwrap_err();
    assert!(error.message().contains("was removed"), "{error}");
}

#[test]
fn a_server_refuses_a_keeper_that_it_does_not_understand() {
    for (greeting, cause) in [
        ("not JSON", "expected"),
        (r#"{"version":2}"#, "protocol version 2"),
        (r#"{"version":1,"message":{"kind":"done"},"names":[],"keep_for_ms":0}"#, "greeting"),
        (r#"{"version":1,"message":{"kind":"done"},"names":["s3"],"keep_for_ms":0}"#, "lost"),
    ] {
        let error = open_after_greeting(Some(greeting)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert!(error.message().contains(cause), "{error}");
    }
}

#[test]
fn a_keeper_that_dies_before_its_greeting_holds_nothing() {
    assert!(open_after_greeting(None).unwrap().descriptors.is_empty());
}

#[test]
fn a_server_understands_version_1_with_unknown_fields() {
    let text = r#"{"version":1,"message":{"kind":"holding","pid":7,"is_transient":false,"x":1},
        "names":[],"mountpoint":{"Unix":[47]},"keep_for_ms":5,"y":2}"#;
    let Holdings { mountpoint, keep_for, .. } = open_after_greeting(Some(text)).unwrap();
    assert_eq!((mountpoint, keep_for), (Some("/".into()), Duration::from_millis(5)));
}

#[test]
fn a_keeper_speaks_version_1() {
    let state = tempdir().unwrap();
    let (plugin, changes) = start_plugin(state.path());
    let packet = |message: Value| {
        json!({ "version": 1, "message": message, "names": [], "mountpoint": null,
            "keep_for_ms": 0 })
    };
    let client = plugin.directory.connect().unwrap().unwrap();
    let greeting = json!({ "kind": "holding", "pid": std::process::id(), "is_transient": false });
    assert_eq!(receive_json(&client), packet(greeting));
    for kind in ["hold", "release", "yield"] {
        send_text(&client, &packet(json!({ "kind": kind, "is_serving": true })).to_string());
        assert_eq!(receive_json(&client), packet(json!({ "kind": "done" })));
    }
    assert!(!changes.recv_timeout(PATIENCE).unwrap());
    plugin.stop().unwrap();
}

#[test]
fn mounts_are_held_under_the_names_of_earlier_releases() {
    let mut holdings = Holdings::default();
    for key in [None, Some("a:b")] {
        let (device, journal) = pipe().unwrap();
        holdings.set_mount(
            key,
            Some(MountDescriptors { device: device.into(), journal: journal.into() }),
        );
    }
    let names = ["fuse-device", "fuse-device:a:b", "fuse-journal", "fuse-journal:a:b"];
    assert_eq!(Vec::from_iter(holdings.descriptors.keys()), names);
    assert_eq!(holdings.keys(), ["a:b"]);
    let MountDescriptors { device, journal } = holdings.take_mount(Some("a:b")).unwrap();
    File::from(journal).write_all(b"x").unwrap();
    assert_eq!(File::from(device).read(&mut [0; 2]).unwrap(), 1);
    holdings.set_mount(None, None);
    assert!(holdings.descriptors.is_empty());
}
