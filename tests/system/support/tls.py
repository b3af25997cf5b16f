# SPDX-License-Identifier: Apache-2.0
"""A store behind TLS."""

import contextlib
import socket
import subprocess

import pytest

from support.harness import WAIT_S, free_port, until

NGINX = """
daemon off;
pid {folder}/nginx.pid;
error_log {folder}/error.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {folder}/server.pem;
        ssl_certificate_key {folder}/server.key;
        location / {{
            proxy_pass {origin};
            proxy_set_header Host $http_host;
        }}
    }}
}}
"""


def openssl(folder, *arguments):
    command = ["openssl", *arguments]
    subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=WAIT_S)


def authority(folder, name):
    openssl(folder, "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2",
            "-keyout", f"{name}.key", "-out", f"{name}.pem", "-subj", f"/CN={name}")
    return folder / f"{name}.pem"


@pytest.fixture
def tls(origin, tmp_path):
    """The folder with `good.pem` and `other.pem`, and the HTTPS address of the origin."""
    folder = tmp_path / "tls"
    folder.mkdir()
    authority(folder, "good")
    authority(folder, "other")
    openssl(folder, "req", "-newkey", "rsa:2048", "-nodes", "-keyout", "server.key",
            "-out", "server.csr", "-subj", "/CN=127.0.0.1")
    (folder / "names").write_text("subjectAltName=IP:127.0.0.1\nbasicConstraints=CA:FALSE\n")
    openssl(folder, "x509", "-req", "-in", "server.csr", "-CA", "good.pem", "-CAkey", "good.key",
            "-CAcreateserial", "-days", "2", "-out", "server.pem", "-extfile", "names")
    with served(folder, origin.url) as endpoint:
        yield folder, endpoint


@contextlib.contextmanager
def served(folder, origin_url):
    """Serves a store with `server.pem` and `server.key` of `folder`, and yields its address."""
    port = free_port()
    config = folder / "nginx.conf"
    config.write_text(NGINX.format(folder=folder, port=port, origin=origin_url))
    server = subprocess.Popen(["nginx", "-e", folder / "error.log", "-c", config])

    def is_listening():
        assert server.poll() is None
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        until(is_listening)
        yield f"https://127.0.0.1:{port}"
    finally:
        server.terminate()
        server.wait(WAIT_S)
