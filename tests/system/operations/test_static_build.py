# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""The release build of the static tarball and of the image, each alone in a root directory."""

import os
import shutil
import subprocess

import pytest
from support.harness import FULL, WAIT_S, until
from support.hdfs import hdfs
from support.named_keys import get
from support.releases import (  # noqa: F401
    NATIVE,
    confined,
    dist,
    image,
    is_static,
    output,
    static_build,
    unpack,
    untar,
)
from support.stores import mount, refusal
from support.tls import tls  # noqa: F401

pytestmark = FULL

UP, STATE = ["/larder", "up"], {"LARDER_STATE": "/state"}
BODY = os.urandom(3 << 20)
NAME_SERVER = "127.0.97.53"


@pytest.fixture(scope="module")
def binary(static_build, tmp_path_factory):
    out = dist(tmp_path_factory.mktemp("tarball"), "--only", "tarball", *static_build)
    return untar(out, NATIVE, out)


@pytest.fixture
def root(binary, tmp_path):
    (tmp_path / "root/etc").mkdir(parents=True)
    shutil.copy(binary, tmp_path / "root")
    return tmp_path / "root"


@pytest.fixture(autouse=True)
def stored_file(origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=BODY)


@pytest.fixture
def name_server():
    """dnsmasq, which knows `store.lake.test` and forwards nothing."""
    command = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces"]
    command += [f"--listen-address={NAME_SERVER}", "--local=/test/", "--host-record=store.lake.test,127.0.0.1"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
        try:
            assert "started" in (line := server.stderr.readline()), line + server.stderr.read()
            yield NAME_SERVER
        finally:
            server.terminate()
            server.wait(WAIT_S)


def reads_and_writes_files(larder, stored):
    assert larder.path("/mnt/lake/a").read_bytes() == BODY
    larder.path("/mnt/lake/b").write_bytes(BODY[::-1])
    until(lambda: stored("b") == {"b": BODY[::-1]})


def test_the_binary_needs_no_interpreter_and_no_library(binary):
    assert is_static(binary) and not is_static("/bin/true")


def test_s3_and_fuse_work_in_an_empty_root(root, confined, stored):
    (root / "mnt").mkdir()
    larder = confined(root, [*UP, "--fuse", "/mnt"], STATE)
    assert get(larder.s3, "a") == BODY
    reads_and_writes_files(larder, stored)
    assert larder.keeper() is not None


def test_names_are_resolved_from_the_hosts_file(root, confined, origin):
    (root / "etc/hosts").write_text("127.0.0.1 store\n")
    assert get(confined(root, UP, STATE, endpoint=f"http://store:{origin.port}").s3, "a") == BODY


def test_names_are_resolved_by_dns_with_a_search_domain(root, confined, origin, name_server):
    (root / "etc/resolv.conf").write_text(f"nameserver {name_server}\nsearch other.test lake.test\noptions ndots:5\n")
    assert get(confined(root, UP, STATE, endpoint=f"http://store:{origin.port}").s3, "a") == BODY


def test_name_service_modules_of_the_host_are_not_loaded(root, confined, origin):
    """systemd's modules crash a static glibc only in some versions; this one always does."""
    (root / "lib").mkdir()
    crash = "__attribute__((constructor)) void crash(void) { __builtin_trap(); }"
    output("gcc", "-shared", "-nostdlib", "-xc", "-", "-o", root / "lib/libnss_crash.so.2", input=crash)
    (root / "etc/nsswitch.conf").write_text("hosts: crash files\npasswd: crash files\n")
    (root / "etc/hosts").write_text("127.0.0.1 store\n")
    assert get(confined(root, UP, STATE, endpoint=f"http://store:{origin.port}").s3, "a") == BODY


def test_hdfs_with_kerberos_is_refused_although_the_host_has_the_library(binary, make_larder, tmp_path):
    with hdfs(tmp_path, "kerberos") as (environment, _, _):
        environment.update(KRB5_CONFIG=next(tmp_path.glob("*/krb5.conf")))
        larder = make_larder({}, config=mount("hdfs://both/lake", trust_times=True), environment=environment, binary=binary)
        assert "use a dynamically linked build" in refusal(larder)


@pytest.fixture
def container(image, confined, tmp_path):
    """The image's root directory, and a function that starts its command with more arguments."""
    root, process = unpack(image, tmp_path)
    variables = dict(it.split("=", 1) for it in process["env"])
    own_user = "{uid}:{gid}".format(**process["user"])

    def start(*arguments, user=own_user, **options):
        return confined(root, [*process["args"], *arguments], variables, user, **options)

    return root, start


def test_the_image_serves_s3_as_its_user(container):
    root, start = container
    assert is_static(root / "usr/bin/larder")
    larder = start()
    assert get(larder.s3, "a") == BODY
    assert (root / "var/lib/larder/credentials").stat().st_uid == 65532
    larder.stop()
    assert larder.process.returncode == 0


def test_the_image_mounts_as_root(container, stored):
    root, start = container
    (root / "mnt").mkdir()
    reads_and_writes_files(start("--fuse", "/mnt", user="0:0"), stored)


def test_the_image_trusts_the_authorities_of_its_bundle_and_no_others(container, tls):
    (root, start), (folder, endpoint) = container, tls
    larder = start(endpoint=endpoint)
    assert "is not trusted" in larder.cli("cat", "/lake/a", check=False).stderr
    larder.stop()
    with open(root / "etc/ssl/certs/ca-certificates.crt", "a") as bundle:
        bundle.write((folder / "good.pem").read_text())
    assert get(start(endpoint=endpoint).s3, "a") == BODY
