# SPDX-License-Identifier: Apache-2.0
"""A `chmod`, `chown` or `touch` that has succeeded holds, and one that has failed changes nothing."""

import contextlib
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from support.harness import WAIT_S, until
from support.proxied_lake import ProxiedLake, error_of
from support.queuing_lake import QueuingLake
from support.relay import Relay, error

# Each with the field that it sets in the object's metadata, and the end of that field's value.
CHANGES = {
    "chmod": (lambda it: os.chmod(it, 0o700), "mode", "700"),
    "chown": (lambda it: os.chown(it, -1, 7), "gid", "7"),
    "touch": (lambda it: os.utime(it, (5, 5)), "mtime", "5.000000000"),
}


@pytest.fixture
def lake(minio, larder_on, tmp_path):
    made = ProxiedLake(minio, larder_on, tmp_path)
    made.larder.start()
    yield made
    made.proxy.stop()


def field(lake, key, name):
    return {name.lower(): value for name, value in lake.head(key)["Metadata"].items()}.get(name, "")


def shown(path):
    status = os.stat(path)
    return status.st_mode, status.st_gid, status.st_mtime_ns


def new_entries(lake, stem):
    """Yields the keys of entries that were made a moment ago."""
    for name in stem, f".{stem}.aBc123":
        with open(lake.root / name, "x") as file:
            file.write("secret")
        yield name
    with open(lake.root / f"{stem}-open", "wb", 0) as file:
        file.write(b"secret"), os.fsync(file.fileno())
        yield f"{stem}-open"
    (lake.root / f"{stem}-directory").mkdir()
    yield f"{stem}-directory/"


def test_the_store_has_new_metadata_when_the_call_returns(lake):
    for stem, (change, name, value) in CHANGES.items():
        for key in new_entries(lake, stem):
            change(lake.root / key)
            assert field(lake, key, name).endswith(value), key


def test_metadata_that_the_store_denies_fails_its_call_and_does_not_show(lake):
    for stem, (change, _, _) in CHANGES.items():
        for key in new_entries(lake, stem):
            before = shown(lake.root / key)
            lake.refuse(403)
            assert [error_of(change, lake.root / key) for _ in range(2)] == ["EACCES"] * 2, key
            assert shown(lake.root / key) == before, key
            lake.proxy.faults()


@pytest.mark.parametrize("opening", ["ab", "wb"])
def test_the_stored_version_of_an_open_file_gets_a_narrower_mode(lake, opening):
    path = lake.root / "file"
    path.write_text("secret")
    with open(path, opening, 0) as file:
        file.write(b"!"), path.chmod(0o600)
        assert (lake.stored(), field(lake, "file", "mode")) == ({"file": b"secret"}, "0100600")
        path.chmod(0o640)
        # After a truncation, a wider mode is meant for the new content.
        assert field(lake, "file", "mode") == ("0100640" if opening == "ab" else "0100600")
    assert (lake.stored(), field(lake, "file", "mode")) == ({"file": b"secret!" if opening == "ab" else b"!"}, "0100640")


def test_rsync_learns_that_the_mode_of_its_temporary_file_is_denied(lake, tmp_path):
    (tmp_path / "file").write_text("data")
    lake.refuse(403, f"{lake.bucket}/file")
    assert subprocess.run(["rsync", "-a", tmp_path / "file", lake.root], capture_output=True, check=False).returncode == 23


@pytest.mark.parametrize("crashes", [False, True])
def test_a_queued_chmod_outlasts_a_denial(minio, larder_on, tmp_path, crashes):
    """The `chmod` comes during the upload, so it needs a request of its own."""
    is_sent, is_changed, is_denied = threading.Event(), threading.Event(), threading.Event()

    def deny_after_the_upload(request):
        if (request.command, request.key) != ("PUT", "file"):
            return None
        if is_sent.is_set():
            is_denied.set()
            return error(403, "AccessDenied")
        is_sent.set(), is_changed.wait(WAIT_S)
        return None

    lake = QueuingLake(minio, larder_on, tmp_path)
    with Relay(SimpleNamespace(url=lake.proxy.url, environment=minio.environment)) as relay, contextlib.ExitStack() as stack:
        stack.callback(lake.proxy.stop)
        lake.larder.environment["AWS_ENDPOINT_URL"] = relay.url
        lake.start()
        relay.intercept = deny_after_the_upload
        lake.write("file", "secret")
        assert is_sent.wait(WAIT_S)
        (lake.root / "file").chmod(0o600), is_changed.set()
        assert is_denied.wait(WAIT_S)
        assert lake.larder.cli("flush", check=False).returncode != 0
        if crashes:
            lake.restart("kill")
        relay.intercept = lambda _: None
        until(lambda: field(lake, "file", "mode") == "0100600")
        lake.larder.stop()


@pytest.mark.parametrize("way", ["rename", "overwrite"])
def test_a_chmod_reaches_a_file_that_another_node_keeps_replacing(make_cluster, way):
    one, other = (it.fuse / "lake/file" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.write_text("first")

    def replace():
        for number in range(25):
            written = one.with_name("next") if way == "rename" else one
            written.write_text(str(number))
            written.rename(one)

    with ThreadPoolExecutor(1) as pool:
        replacing, errors = pool.submit(replace), []
        while not replacing.done():
            errors.append(error_of(other.chmod, 0o600 | len(errors) % 2 << 5))
        replacing.result()
    assert set(errors) == {None}


@pytest.mark.parametrize("moment", ["check", "comparison"])
def test_a_close_never_says_that_its_file_does_not_exist(lake, moment):
    """Another client keeps removing the file and writing it again, and one request finds it missing."""
    lake.put("log", b"old")
    with open(lake.root / "log", "r+b", 0) as file:
        file.write(b"new")
        if moment == "comparison":
            lake.put("log", b"new")
        match = {"method": "HEAD" if moment == "check" else "GET", "path_contains": "/log", "times": 1}
        lake.proxy.faults({"match": match, "action": {"status": {"code": 404}}})
    assert lake.proxy.stats()["faults"] and lake.stored() == {"log": b"new"}
