# SPDX-License-Identifier: Apache-2.0
"""Keys from a machine's role: stand-ins for the metadata service and the token service hand out
temporary keys that the origin itself has issued, so a signature made with them is really checked."""

import datetime
import http.server
import itertools
import json
import os
import threading
import time
import urllib.parse

import pytest
from botocore.exceptions import ClientError
from support.clouds import daemon
from support.harness import until
from support.relay import Relay

XML = """<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>{AccessKeyId}</AccessKeyId><SecretAccessKey>{SecretAccessKey}</SecretAccessKey>
<SessionToken>{SessionToken}</SessionToken><Expiration>{Expiration}</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""


class Identity:
    """Both services on one port. `lifetimes` says how long each set of keys claims to live."""

    def __init__(self, origin, lifetimes):
        self.origin, self.lifetimes, self.served, self.seen = origin, list(lifetimes), [], []
        identity = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def answer(self, text, status=200):
                self.send_response(status)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text.encode())

            def do_PUT(self):
                self.answer("metadata-token")

            def do_GET(self):
                if self.headers.get("x-aws-ec2-metadata-token") != "metadata-token":
                    return self.answer("", 401)
                if self.path.endswith("/security-credentials/"):
                    return self.answer("the-role")
                keys = identity.issue()
                told = {"Code": "Success", "Token": keys.pop("SessionToken"), **keys}
                self.answer(json.dumps(told))

            def do_POST(self):
                form = self.rfile.read(int(self.headers["Content-Length"])).decode()
                identity.seen.append(dict(urllib.parse.parse_qsl(form)))
                self.answer(XML.format(**identity.issue()))

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def issue(self):
        keys = self.origin.temporary_keys()
        lifetime = self.lifetimes[min(len(self.served), len(self.lifetimes) - 1)]
        ends = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=lifetime)
        self.served.append(keys["AccessKeyId"])
        return {**keys, "Expiration": ends.strftime("%Y-%m-%dT%H:%M:%SZ")}


@pytest.fixture
def make_identity(origin):
    made = []

    def make(*lifetimes):
        origin.temporary_keys()  # its clients are made here and not while a request waits
        made.append(Identity(origin, lifetimes))
        return made[-1]

    yield make
    for identity in made:
        identity.server.shutdown()
        identity.server.server_close()


@pytest.fixture
def without_keys(make_larder, bucket, tmp_path):
    """A Larder that has no keys of its own, started with these variables."""

    def start(**environment):
        larder = make_larder({"lake": f"s3://{bucket}"})
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            del larder.environment[name]
        larder.environment.update(HOME=str(tmp_path), **environment)
        larder.start()
        return larder

    return start


def test_a_web_identity_signs(origin, bucket, make_identity, without_keys, tmp_path):
    body = os.urandom(300_000)
    origin.s3.put_object(Bucket=bucket, Key="file", Body=body)
    token = tmp_path / "token"
    token.write_text("who-i-am\n")
    identity = make_identity(900)
    larder = without_keys(
        AWS_ROLE_ARN="arn:aws:iam::1:role/reader", AWS_WEB_IDENTITY_TOKEN_FILE=str(token),
        AWS_ENDPOINT_URL_STS=identity.url,
    )
    assert larder.s3.get_object(Bucket="lake", Key="file")["Body"].read() == body
    assert identity.seen[0]["WebIdentityToken"] == "who-i-am"
    assert identity.seen[0]["RoleArn"].endswith("role/reader")


def test_instance_metadata_signs_and_is_renewed_before_it_expires(
    origin, bucket, make_identity, without_keys
):
    for key in ("one", "two", "three"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    identity = make_identity(120, 900)
    larder = without_keys(
        AWS_EC2_METADATA_SERVICE_ENDPOINT=identity.url, AWS_EC2_METADATA_DISABLED="false"
    )
    assert larder.s3.get_object(Bucket="lake", Key="one")["Body"].read() == b"one"
    assert len(identity.served) == 1
    # The chain is asked once in five seconds, also by keys that end soon.
    time.sleep(5.5)
    assert larder.s3.get_object(Bucket="lake", Key="two")["Body"].read() == b"two"
    # Behind that read: nobody waits for keys while those in use still serve.
    until(lambda: len(set(identity.served)) >= 2, 60)
    assert len(set(identity.served)) == 2, "renewed while in use"
    time.sleep(5.5)
    assert larder.s3.get_object(Bucket="lake", Key="three")["Body"].read() == b"three"
    assert len(identity.served) == 2, "keys that live on are kept"


def program_of_profile(directory, origin, lifetime):
    """A profile whose program prints keys that live so many seconds from then; it lies where
    many programs of users lie, and works as long as `keys.json` is there."""
    keys = {"Version": 1, **origin.temporary_keys(), "Expiration": "ENDS"}
    (directory / "keys.json").write_text(json.dumps(keys))
    (directory / "my tools").mkdir()
    program = directory / "my tools" / "keys"
    program.write_text(
        f"#!/bin/sh\nends=$(date -ud '+{lifetime} seconds' +%FT%TZ)\n"
        f"[ \"$1\" = 'a  b' ] && sed \"s/ENDS/$ends/\" '{directory}/keys.json'\n"
    )
    program.chmod(0o755)
    (directory / "config").write_text(f"[default]\ncredential_process = \"{program}\" 'a  b'\n")
    return str(directory / "config")


def test_a_program_of_the_profile_gives_keys(origin, bucket, without_keys, tmp_path):
    body = os.urandom(300_000)
    origin.s3.put_object(Bucket=bucket, Key="file", Body=body)
    config = program_of_profile(tmp_path, origin, lifetime=900)
    larder = without_keys(AWS_CONFIG_FILE=config, AWS_EC2_METADATA_DISABLED="true")
    assert larder.s3.get_object(Bucket="lake", Key="file")["Body"].read() == body


def test_a_program_that_fails_makes_nobody_else_of_us(
    origin, bucket, make_larder, make_identity, tmp_path
):
    """The role of the machine stands by. What is known is served on when the keys have ended."""
    origin.s3.put_object(Bucket=bucket, Key="known", Body=b"known")
    role = make_identity(900)
    mount = f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\n'
    larder = make_larder({}, config=mount + 'freshness = "always"\nstale_if_error = "1h"\n')
    larder.environment = {
        "AWS_ENDPOINT_URL": larder.environment["AWS_ENDPOINT_URL"], "HOME": str(tmp_path),
        "AWS_CONFIG_FILE": program_of_profile(tmp_path, origin, lifetime=10),
        "AWS_EC2_METADATA_SERVICE_ENDPOINT": role.url, "AWS_EC2_METADATA_DISABLED": "false",
    }
    larder.start()
    assert larder.s3.get_object(Bucket="lake", Key="known")["Body"].read() == b"known"
    (tmp_path / "keys.json").unlink()
    numbers = itertools.count()

    def is_unavailable():
        with pytest.raises(ClientError) as refused:
            larder.s3.get_object(Bucket="lake", Key=f"unknown-{next(numbers)}")
        if refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503:
            return True
        assert refused.value.response["Error"]["Code"] == "NoSuchKey"
        return False

    until(is_unavailable, 60, interval=0.5)
    assert larder.s3.get_object(Bucket="lake", Key="known")["Body"].read() == b"known"
    larder.wait_for_log("failed to refresh the store's credentials")
    assert not role.served


def test_a_program_that_gives_none_is_quoted(make_larder, bucket, tmp_path):
    config = tmp_path / "config"
    config.write_text("[default]\ncredential_process = echo 'log in first' >&2; exit 3\n")
    larder = make_larder({"lake": f"s3://{bucket}"})
    larder.environment = {
        "HOME": str(tmp_path), "AWS_CONFIG_FILE": str(config), "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": larder.environment["AWS_ENDPOINT_URL"],
    }
    larder.spawn()
    assert larder.process.wait(60) == 5
    assert larder.log.read_text().count("log in first") == 1, larder.log.read_text()


def test_a_role_is_assumed_at_a_real_token_service(minio, tmp_path):
    bucket = minio.bucket()
    minio.s3.put_object(Bucket=bucket, Key="file", Body=b"body")
    profile = "[default]\nrole_arn = arn:aws:iam::111111111111:role/reader\ncredential_source = Environment\n"
    (tmp_path / "config").write_text(profile)
    with Relay(minio) as relay:
        environment = minio.environment() | {"AWS_CONFIG_FILE": f"{tmp_path}/config", "AWS_ENDPOINT_URL": relay.url}
        with daemon(tmp_path, None, environment) as larder:
            larder.start()
            larder.cli("mount", "add", "lake", f"s3://{bucket}", "--set", "profile=default")
            assert larder.cli("cat", "/lake/file").stdout == "body"
    [read] = [it for it in relay.answered if it.command == "GET" and it.key == "file"]
    assert "x-amz-security-token" in read.headers and minio.access not in read.headers["authorization"]
