# SPDX-License-Identifier: Apache-2.0
"""Input beyond a limit is refused before it is worked on, and the HTTP port shows no location."""

import json
import socket
import subprocess

import pytest
from support.harness import WAIT_S, call
from support.named_keys import allow, deny
from support.stores import mount


@pytest.fixture
def node(minio, larder_on, tmp_path):
    (tmp_path / "files").mkdir()
    node = larder_on(minio, {"lake": f"s3://{minio.bucket()}/hidden-prefix", "files": f"file://{tmp_path}/files"}, config="", fuse=tmp_path / "mnt")
    node.start()
    return node


def test_too_many_key_changes_are_refused(node):
    request = ["curl", "-sS", "--unix-socket", node.state / "larder.sock", "http://localhost/v1/keys", "--json", "@-"]
    for changes, expected in [
        ([{}] * 300_000, "more than 500000 JSON values"),
        ([{"name": f"k{it}"} for it in range(40_001)], "at most 40000 key changes"),
        ([{"name": "ana"}] * 5, "at most 4 times"),
    ]:
        assert expected in subprocess.check_output(request, input=json.dumps(changes), text=True, timeout=WAIT_S)


def test_a_policy_that_is_too_costly_to_evaluate_is_refused(node, tmp_path):
    def add(name, places):
        statements = [allow("s3:*"), deny("s3:*", Resource=[f"arn:aws:s3:::lake/{it}" for it in places])]
        (tmp_path / "policy").write_text(json.dumps({"Statement": statements}))
        return node.cli("keys", "add", name, "--policy", tmp_path / "policy", check=False)

    assert add("ana", [f"*/{it}/*" for it in range(256)] + ["*" + "?" * 500]).returncode == 0
    for places in [f"*/{it}/*" for it in range(257)], ["*" + "a?" * 65 + "*"]:
        assert "too costly" in add("bob", places).stderr


def test_a_long_request_head_is_refused_before_it_ends(node):
    for port in node.s3_port, node.http_port:
        with socket.create_connection(("127.0.0.1", port), WAIT_S) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\nx-long: " + b"a" * 33_000)
            assert connection.recv(100).startswith(b"HTTP/1.1 431")


def test_a_reload_of_too_many_tables_is_refused(node, tmp_path):
    mounts = "".join(mount(f"file://{tmp_path}/files", f"mount{it}") for it in range(1_001))
    for text in mounts, "".join(f'[[rules]]\npath = "/lake/{it}"\n' for it in range(1_001)):
        (node.directory / "larder.toml").write_text(text)
        done = node.cli("reload", check=False)
        assert done.returncode != 0 and "1001 given" in done.stdout + done.stderr


def test_the_http_port_shows_no_location_without_a_key(node, minio, tmp_path):
    node.cli("ls", "/lake"), node.cli("ls", "/files")
    for route in "/api/v1/status", "/api/v1/overview", "/metrics":
        text = call(node.http + route)
        assert "lake" in text
        for location in "hidden-prefix", "s3://", "file://", str(tmp_path), str(node.directory), minio.url:
            assert location not in text, route
    assert "hidden-prefix" in node.cli("--json", "status").stdout
