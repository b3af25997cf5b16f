// SPDX-License-Identifier: Apache-2.0
//! Parses volume definitions, and calls a plugin over its socket as the kubelet does. Nothing here
//! mounts: `tests/system/operations/test_csi.py` publishes real volumes.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use larder_control::{Problem, socket_path};
use larder_core::{Error, ErrorKind};
use percent_encoding::percent_decode;
use prost::Message;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
};

use super::{
    endpoints::PluginSocket,
    framing,
    messages::{
        AccessMode, MountVolume, NodePublishVolumeRequest, NodeUnpublishVolumeRequest,
        VolumeCapability,
    },
    parse_driver_name,
    publish::Publisher,
    service::NodeService,
    volume::Volume,
};
use crate::status::Code;

const PUBLISH: &str = "/csi.v1.Node/NodePublishVolume";
const UNPUBLISH: &str = "/csi.v1.Node/NodeUnpublishVolume";
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// Returns a valid request, with `attributes` added or replaced.
fn request(attributes: &[(&str, &str)]) -> NodePublishVolumeRequest {
    let defaults = [("path", "/lake"), (TOKENS, r#"{"larder":{"token":"t"}}"#)];
    let attributes = defaults.iter().chain(attributes).map(|it| (it.0.into(), it.1.into()));
    NodePublishVolumeRequest {
        volume_id: "v".into(),
        target_path: "/nonexistent/target".into(),
        volume_capability: capability(1, ""),
        volume_context: attributes.collect(),
        ..Default::default()
    }
}

fn capability(mode: u8, flags: &str) -> Option<VolumeCapability> {
    Some(VolumeCapability {
        mount: Some(MountVolume { mount_flags: flags.split(';').map(Into::into).collect() }),
        access_mode: Some(AccessMode::decode(&[8, mode][..]).unwrap()),
    })
}

#[test]
fn attributes_are_parsed_and_those_of_kubernetes_are_accepted() {
    let volume = Volume::parse(&request(&[
        ("path", "//lake/a b/"),
        ("key", "reader"),
        ("create", "true"),
        ("csi.storage.k8s.io/pod.namespace", "team"),
        ("csi.storage.k8s.io/pod.name", "job"),
        ("storage.kubernetes.io/csiProvisionerIdentity", "x"),
    ]))
    .unwrap();
    assert_eq!(
        [volume.attributes.path(), volume.token().unwrap(), volume.pod],
        ["/lake/a b", "t", "team/job"]
    );
    assert_eq!(
        (volume.attributes.key.as_deref(), volume.attributes.creates),
        (Some("reader"), true)
    );
    let plain = Volume::parse(&request(&[("key", "")])).unwrap();
    assert_eq!((plain.attributes.key, plain.attributes.creates), (None, false));
}

#[test]
fn invalid_definitions_are_refused_by_name() {
    let target = |path: &str| NodePublishVolumeRequest { target_path: path.into(), ..request(&[]) };
    let with = |volume_capability| NodePublishVolumeRequest { volume_capability, ..request(&[]) };
    let paths = ["", "/", "lake", "/lake/../other", "/lake/.", "/lake/a\0"];
    let paths = paths.map(|path| (request(&[("path", path)]), "attribute path"));
    let targets = ["", "/", "relative", "/a/../b"].map(|path| (target(path), "target path"));
    let others = [
        (request(&[("create", "yes")]), "attribute create"),
        (request(&[("Path", "/lake")]), "\"Path\""),
        (NodePublishVolumeRequest { volume_id: String::new(), ..request(&[]) }, "volume id"),
        (with(None), "capability"),
        (with(Some(VolumeCapability::default())), "block volumes"),
        (with(capability(1, "ro,suid")), "\"suid\""),
    ];
    for (request, named) in paths.into_iter().chain(targets).chain(others) {
        let status = Volume::parse(&request).err().expect(named);
        assert_eq!(status.code, Code::InvalidArgument);
        assert!(status.message.contains(named), "{status:?}");
    }
}

#[test]
fn any_request_for_read_only_wins() {
    for (readonly, mode, flags, expected) in [
        (false, 1, "rw,nosuid;nodev, noatime", (false, false)),
        (false, 5, "noexec", (false, true)),
        (true, 1, "rw", (true, false)),
        (false, 2, "", (true, false)),
        (false, 3, "rw", (true, false)),
        (false, 1, "ro;rw", (true, false)),
    ] {
        let volume_capability = capability(mode, flags);
        let request = NodePublishVolumeRequest { readonly, volume_capability, ..request(&[]) };
        let options = Volume::parse(&request).unwrap().options;
        assert_eq!((options.is_read_only, options.is_noexec), expected, "{mode} {flags}");
    }
}

#[test]
fn only_a_token_for_larder_counts_and_it_may_be_a_secret() {
    let mut secret = request(&[]);
    secret.secrets.extend(secret.volume_context.remove_entry(TOKENS));
    assert_eq!(Volume::parse(&secret).unwrap().token().unwrap(), "t");
    for tokens in ["", "not JSON", r#"{"other":{"token":"t"}}"#] {
        let volume = Volume::parse(&request(&[(TOKENS, tokens)])).unwrap();
        assert_eq!(volume.token().unwrap_err().code, Code::PermissionDenied);
    }
}

#[test]
fn driver_names_follow_the_specification() {
    for name in ["a", "csi.larder-2.io", &"a".repeat(63)] {
        assert!(parse_driver_name(name).is_ok(), "{name}");
    }
    for name in ["", ".a", "a-", "a/b", "a_b", &"a".repeat(64)] {
        assert!(parse_driver_name(name).is_err(), "{name}");
    }
}

/// A directory that is both the kubelet's and the server's, with a plugin listening in it.
struct Node(TempDir, PluginSocket);

#[derive(Debug)]
struct Reply {
    code: u8,
    message: String,
    body: Bytes,
}

fn listen(directory: &Path) -> PluginSocket {
    let publisher = Arc::new(Publisher::new(directory.to_owned(), "node-1".into()));
    let mut socket = PluginSocket::new(directory, "d").unwrap();
    socket.listen(&Arc::new(NodeService { driver_name: "d".into(), publisher })).unwrap();
    socket
}

impl Node {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("plugins_registry")).unwrap();
        let socket = listen(directory.path());
        Self(directory, socket)
    }

    fn socket(&self) -> PathBuf {
        self.0.path().join("plugins_registry/d@node.sock")
    }

    async fn call(&self, method: &str, message: &impl Message) -> Reply {
        self.post(method, framing::encode(&message.encode_to_vec())).await
    }

    async fn post(&self, method: &str, body: Bytes) -> Reply {
        let stream = TokioIo::new(UnixStream::connect(self.socket()).await.unwrap());
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post(format!("http://localhost{method}")).body(Full::new(body));
        let response = sender.send_request(request.unwrap()).await.unwrap();
        assert_eq!(response.headers()["content-type"], "application/grpc");
        let body = response.into_body().collect().await.unwrap();
        let trailers = body.trailers().unwrap();
        let message = trailers.get("grpc-message").map_or(&[][..], |it| it.as_bytes());
        Reply {
            code: trailers["grpc-status"].to_str().unwrap().parse().unwrap(),
            message: percent_decode(message).decode_utf8().unwrap().into_owned(),
            body: body.to_bytes(),
        }
    }
}

/// Plays the server: returns a connection on which a whole request has arrived.
async fn next_request(server: &UnixListener) -> UnixStream {
    let mut stream = server.accept().await.unwrap().0;
    while stream.read_u8().await.unwrap() != b'}' {}
    stream
}

async fn refuse(mut stream: UnixStream, error: Error) {
    let body = serde_json::to_string(&Problem::from(error)).unwrap();
    let reply = format!("HTTP/1.1 400 \r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(reply.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn replies_have_the_field_numbers_of_the_specifications() {
    let node = Node::start();
    for (method, expected) in [
        ("/pluginregistration.Registration/GetInfo", "\x0a\x09CSIPlugin\x12\x01d\x22\x051.0.0"),
        ("/csi.v1.Identity/Probe", "\x0a\x02\x08\x01"),
        ("/csi.v1.Node/NodeGetInfo", "\x0a\x06node-1"),
        ("/csi.v1.Node/NodeGetCapabilities", "\x0a\x04\x0a\x02\x08\x02"),
    ] {
        let Reply { code, body, .. } = node.call(method, &()).await;
        assert_eq!((code, body), (0, framing::encode(expected.as_bytes())), "{method}");
    }
}

#[tokio::test]
async fn bad_requests_get_their_status_codes() {
    let node = Node::start();
    let frame = |request: NodePublishVolumeRequest| framing::encode(&request.encode_to_vec());
    for (method, body, code, text) in [
        ("/csi.v1.Node/NodeStageVolume", framing::encode(b""), 12, "does not serve"),
        (PUBLISH, Bytes::from_static(b"\x01\0\0\0\0"), 12, "compression"),
        (PUBLISH, Bytes::from_static(b"\0\0\0\0\x02a"), 3, "not one gRPC message"),
        (PUBLISH, framing::encode(&vec![0; (2 << 20) - 4]), 3, "unreadable request"),
        (PUBLISH, framing::encode(b"\xff"), 3, "malformed request"),
        (UNPUBLISH, framing::encode(b""), 3, "volume id"),
        (PUBLISH, frame(request(&[("ü%41", "")])), 3, "\"ü%41\""),
        (PUBLISH, frame(request(&[(&"a".repeat(100_000), "")])), 3, "unknown volume attribute"),
        (PUBLISH, frame(request(&[(TOKENS, "{}")])), 7, "tokenRequests"),
        (PUBLISH, frame(request(&[])), 14, "is not running on the node node-1"),
    ] {
        let reply = node.post(method, body).await;
        assert!(reply.code == code && reply.message.contains(text), "{text}: {reply:?}");
        assert!(reply.body.is_empty() && reply.message.len() <= 1_000);
    }
}

#[tokio::test]
async fn the_servers_refusal_reaches_the_kubelet() {
    let node = Node::start();
    let request = request(&[]);
    let server = UnixListener::bind(socket_path(node.0.path())).unwrap();
    for (kind, code) in [
        (ErrorKind::Invalid, 3),
        (ErrorKind::NotFound, 5),
        (ErrorKind::Denied, 7),
        (ErrorKind::Exhausted, 8),
        (ErrorKind::Unsupported, 9),
        (ErrorKind::Internal, 13),
        (ErrorKind::Unavailable, 14),
    ] {
        let answer = async { refuse(next_request(&server).await, Error::new(kind, "a\nb")).await };
        let (reply, ()) = tokio::join!(node.call(PUBLISH, &request), answer);
        assert_eq!((reply.code, reply.message.as_str()), (code, "a\nb"));
    }
}

#[tokio::test]
async fn a_second_call_for_a_busy_target_is_aborted() {
    let node = Node::start();
    let request = request(&[]);
    let server = UnixListener::bind(socket_path(node.0.path())).unwrap();
    let second = async {
        let first = next_request(&server).await;
        let reply = node.call(PUBLISH, &request).await;
        refuse(first, Error::denied("no")).await;
        reply
    };
    let (first, second) = tokio::join!(node.call(PUBLISH, &request), second);
    assert_eq!((first.code, second.code), (7, 10));
}

#[tokio::test]
async fn unpublishing_is_idempotent_and_removes_no_file() {
    let node = Node::start();
    let target = node.0.path().join("target");
    fs::create_dir_all(target.join("data")).unwrap();
    let target_path = target.to_str().unwrap().to_owned();
    let request = NodeUnpublishVolumeRequest { volume_id: "v".into(), target_path };
    assert_eq!(node.call(UNPUBLISH, &request).await.code, 9);
    fs::remove_dir(target.join("data")).unwrap();
    for _ in 0..2 {
        assert_eq!(node.call(UNPUBLISH, &request).await.code, 0);
        assert!(!target.exists());
    }
}

#[tokio::test]
async fn a_plugin_leaves_the_socket_of_its_successor() {
    let node = Node::start();
    let path = node.socket();
    let successor = listen(node.0.path());
    node.1.remove();
    assert!(path.exists());
    successor.remove();
    assert!(!path.exists());
}
