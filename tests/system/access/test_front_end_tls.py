# SPDX-License-Identifier: Apache-2.0
"""The S3 and HTTP faces behind certificates of their own."""

import configparser
import http.client
import os
import shutil
import socket
import ssl
import subprocess
import urllib.request

import pytest
from support.harness import WAIT_S, s3_client, until


@pytest.fixture
def secured(make_larder, bucket, tmp_path):
    for name in ["first", "second"]:
        command = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}
            -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.pem"""
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    for end in ["pem", "key"]:
        shutil.copy(tmp_path / f"first.{end}", tmp_path / f"face.{end}")
    files = f'certificate_file = "{tmp_path}/face.pem"\nkey_file = "{tmp_path}/face.key"\n'
    return make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], config=f"[s3]\n{files}[http]\n{files}")


def test_a_renewed_certificate_is_served_without_a_start(secured, tmp_path, monkeypatch):
    def is_ready(name):
        context = ssl.create_default_context(cafile=tmp_path / f"{name}.pem")
        try:
            return urllib.request.urlopen(f"https://127.0.0.1:{secured.http_port}/readyz", None, 5, context=context).read()
        except OSError:
            return False

    def serves(name):
        monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / f"{name}.pem"))
        keys, body = configparser.ConfigParser(), os.urandom(3 << 20)
        keys.read(secured.state / "credentials")
        s3 = s3_client(f"https://127.0.0.1:{secured.s3_port}", *keys["default"].values(),
                       request_checksum_calculation="when_required")
        s3.put_object(Bucket="lake", Key=name, Body=body)
        return all(s3.get_object(Bucket="lake", Key=name)["Body"].read() == body for _ in range(4))

    secured.spawn()
    until(lambda: is_ready("first"))
    # Whoever connects and says nothing holds nobody up.
    with socket.create_connection(("127.0.0.1", secured.http_port)), socket.create_connection(("127.0.0.1", secured.s3_port)):
        assert is_ready("first") and serves("first")
    with pytest.raises((OSError, http.client.BadStatusLine)):
        urllib.request.urlopen(f"http://127.0.0.1:{secured.http_port}/readyz", timeout=10)
    secured.wait_for_log("https://")
    shutil.copy(tmp_path / "second.pem", tmp_path / "face.pem")
    until(lambda: is_ready("first") and "keeping the previous one" in secured.log.read_text())
    shutil.copy(tmp_path / "second.key", tmp_path / "face.key")
    until(lambda: is_ready("second"))
    assert serves("second")


def test_a_key_of_another_certificate_is_one_sentence(secured, tmp_path):
    shutil.copy(tmp_path / "second.key", tmp_path / "face.key")
    assert secured.spawn().process.wait(WAIT_S) == 2
    assert "face.key does not match the certificate" in secured.log.read_text()
