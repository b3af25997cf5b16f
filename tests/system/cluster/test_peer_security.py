# SPDX-License-Identifier: Apache-2.0
"""Who counts as a peer, what the network sees of peers, and that no member runs alone."""

import contextlib
import http.server
import os
import socket
import socketserver
import threading

import pytest
from support import peer_port
from support.harness import WAIT_S, free_port
from support.nodes import Cluster, others, until
from support.stores import mount

UPGRADE_STEP = "restart all nodes together"


@pytest.fixture
def make(larder_on, minio, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")

    def make(count, **options):
        cluster = Cluster(lambda *it, **more: larder_on(minio, *it, **more), key, {"lake": f"s3://{minio.bucket()}"}, **options)
        for _ in range(count):
            cluster.add()
        cluster.agree()
        return cluster

    return make


def status(node):
    return node.cli("status", "--verbose", check=False).stdout


@contextlib.contextmanager
def running(server):
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with server:
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def forwarder(port, passed):
    """A server that forwards to `port`, and adds what passes in each direction to the list `passed`."""

    def pump(source, sink):
        passed.append(seen := bytearray())
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                seen += data
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as node:
                threading.Thread(target=pump, args=(self.request, node), daemon=True).start()
                pump(node, self.request)

    return socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)


def test_without_a_configured_key_only_the_nodes_of_one_user_meet(larder_on, minio, tmp_path):
    seed = f"127.0.0.1:{free_port()}"

    def start(user, address):
        config = f'[cluster]\nlisten = "{address}"\njoin = ["{seed}"]\n'
        node = larder_on(minio, {}, config=config, environment={"XDG_STATE_HOME": str(tmp_path / user)})
        node.config += mount(f"s3://{minio.bucket()}")
        node.start()
        return node

    first, second, stranger = start("ana", seed), *(start(it, f"127.0.0.1:{free_port()}") for it in ("ana", "bob"))
    stranger.wait_for_log("it has a different cluster key")
    until(lambda: others(first) == others(second) == ["ok"])
    assert others(stranger) == []
    assert (tmp_path / "ana/larder.cluster-key").stat().st_mode & 0o777 == 0o600
    first.cli("mount", "add", "more", f"s3://{minio.bucket()}", "--shared")
    assert "more" in second.cli("mount", "list").stdout and "more" not in stranger.cli("mount", "list").stdout


@pytest.mark.parametrize("setting", ["", "tls = false"], ids=["default", "plain"])
def test_peer_traffic_is_readable_only_by_choice(make, larder_on, minio, setting):
    cluster, port, passed = make(0, tls=not setting), free_port(), []
    uri, name, body = cluster.mounts["lake"], "patient-4711", os.urandom(600_000)
    minio.s3.put_object(Bucket=uri.removeprefix("s3://"), Key=name, Body=body)
    with running(forwarder(port, passed)) as cluster.first:
        config = f'[cluster]\nlisten = "127.0.0.1:{port}"\nadvertise = "127.0.0.1:{cluster.first}"\n'
        config += f'key_file = "{cluster.key}"\n{setting}\n' + mount(uri, shared=True)
        (owner := larder_on(minio, {}, config=config)).start()
        cluster.nodes.append(owner)
        owner.cli("load", "/lake")
        reader = cluster.add(cache_only=True)
        cluster.agree()
        until(lambda: reader.cli("free", f"/lake/{name}", check=False) and cluster.read(reader, name) == body and sum(map(len, passed)) > len(body))
        assert [any(text in it for it in passed) for text in (name.encode(), body[:64])] == [bool(setting)] * 2


@pytest.mark.parametrize("number", [None, peer_port.NUMBER + 1])
def test_a_member_with_another_protocol_is_refused_both_ways_and_is_away(make, number):
    cluster = make(2, tls=False)
    other, node = cluster.nodes
    address, accepted = node.config.split('"')[1], []
    assert peer_port.post(address, cluster.key, "/v1/mount-change", "Informed")[0] == 200
    code, text = peer_port.post(address, cluster.key, "/v1/mount-change", "Informed", number)
    assert code == 403 and UPGRADE_STEP in text

    class OtherRelease(http.server.BaseHTTPRequestHandler):
        """Has the key, and checks proofs as that release does. It signs every reply."""

        def do_POST(self):
            body, sent = self.rfile.read(int(self.headers["content-length"])), self.headers["larder-proof"]
            purpose = self.path if number is None else f"protocol {number} {self.path}"
            accepted.append(sent == peer_port.proof(cluster.key, purpose, body))
            self.send_response(200)
            self.send_header("larder-proof", peer_port.proof(cluster.key, "reply", sent.encode()))
            if number is not None:
                self.send_header("larder-protocol", str(number))
            self.end_headers()

        def log_message(self, *_):
            pass

    other.stop()
    with running(http.server.ThreadingHTTPServer(("127.0.0.1", cluster.first), OtherRelease)):
        until(lambda: UPGRADE_STEP in status(node))
        assert others(node) == ["away"] and node.cli("keys", "add", "ana", check=False).returncode == 1
        newcomer = cluster.add()
        until(lambda: UPGRADE_STEP in status(newcomer))
    assert accepted and not any(accepted)
    other.start()
    cluster.agree()
    assert UPGRADE_STEP not in status(node)


def test_nodes_that_differ_in_tls_name_the_cause(make):
    cluster = make(2)
    encrypted, plain = cluster.nodes
    plain.stop()
    plain.config = plain.config.replace("[cluster]\n", "[cluster]\ntls = false\n")
    plain.start()
    cluster.tls = False
    newcomer = cluster.add()
    for node, its in (encrypted, "false"), (plain, "true"), (newcomer, "true"):
        cause = f"it has cluster.tls = {its}"
        until(lambda node=node, cause=cause: cause in status(node))
        node.wait_for_log(cause)
    assert others(encrypted) == ["away"]


def test_a_member_runs_alone_only_after_it_has_left(make):
    cluster = make(2)
    node = cluster.nodes[1]
    member, alone = node.config, node.config[node.config.index("[[mount]]"):]
    until((node.state / "members").exists)
    (node.directory / "larder.toml").write_text(alone)
    assert "`larder leave`" in node.cli("restart", check=False).stderr
    node.stop()
    node.config = alone
    assert node.spawn().process.wait(WAIT_S) != 0
    assert "to rejoin, start it with --peer-listen" in node.log.read_text()
    node.config = member
    node.start()
    cluster.agree()
    node.cli("leave")
    node.process.wait(WAIT_S)
    node.config = alone
    node.start()
