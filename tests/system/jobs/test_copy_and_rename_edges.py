# SPDX-License-Identifier: Apache-2.0
"""Copies and renames in rare situations, and the requests that they must not send."""

import errno
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from io import FileIO

import pytest
from support.harness import WAIT_S, until
from support.preconditions import with_all_conditions
from support.relay import DROP, Relay, error
from support.servers import Lake


@pytest.fixture
def lake(minio, larder_on):
    return Lake(minio, larder_on)


@pytest.fixture
def relay(minio):
    with Relay(minio) as running:
        yield running


@pytest.fixture
def larder(lake, relay, tmp_path):
    running = lake.start(fuse=tmp_path / "mnt", environment={"AWS_ENDPOINT_URL": relay.url})
    yield running
    running.stop()


@pytest.fixture
def directory(minio, larder_on, tmp_path):
    """A mounted directory, and its place on the mount."""
    (files := tmp_path / "files").mkdir()
    running = larder_on(minio, {"lake": f"file://{files}"}, writable=["lake"], fuse=tmp_path / "mnt")
    running.start()
    return files, running.fuse / "lake"


def count(relay, method, key):
    return sum((it.command, it.key) == (method, key) and not it.query for it in relay.answered)


@pytest.mark.parametrize(("status", "code", "is_moved"), [(403, "AccessDenied", True), (500, "InternalError", False)])
def test_mv_does_without_a_listing_of_its_copy_only_if_that_is_refused(lake, relay, larder, status, code, is_moved):
    lake.put("old", b"precious")
    relay.intercept = lambda it: error(status, code) if it.query.get("prefix") == "new" else None
    done = larder.cli("mv", "/lake/old", "/lake/new", check=False)
    assert (done.returncode == 0) == is_moved, done.stderr
    assert lake.stored() == dict.fromkeys(["new"] if is_moved else ["new", "old"], b"precious")


def test_a_tree_is_moved_without_a_listing_for_each_file(lake, relay, larder):
    lake.put("old/a", b"a"), lake.put("old/b", b"b")
    larder.cli("mv", "-r", "/lake/old", "/lake/new")
    assert lake.stored() == {"new/a": b"a", "new/b": b"b"}
    assert {it.query.get("prefix") for it in relay.answered} & {"new/", "new/a", "new/b"} == {"new/"}


def test_the_rename_of_a_directory_reads_no_file_that_the_store_copies(lake, relay, larder):
    lake.put("old/f", b"cold")
    relay.intercept = lambda it: with_all_conditions(lake, it)
    os.rename(larder.fuse / "lake/old", larder.fuse / "lake/new")
    assert (lake.stored(), count(relay, "GET", "old/f")) == ({"new/f": b"cold"}, 0)


def test_the_rename_of_a_directory_copies_an_open_file_once(lake, relay, larder):
    lake.put("old/log", b"0")
    with FileIO(larder.fuse / "lake/old/log", "a") as log:
        log.write(b"1")
        os.rename(larder.fuse / "lake/old", larder.fuse / "lake/new")
        assert count(relay, "PUT", "new/log") == 1
    assert lake.stored() == {"new/log": b"01"}


def test_a_rename_gives_up_on_a_marker_that_outlives_its_removal(lake, relay, larder):
    lake.put("old/", b""), lake.put("old/f", b"f")
    relay.intercept = lambda it: (204, {}, b"") if (it.command, it.key) == ("DELETE", "old/") else None
    os.rename(larder.fuse / "lake/old", larder.fuse / "lake/new")
    assert (lake.stored(), count(relay, "DELETE", "old/")) == ({"new/f": b"f"}, 1)


def test_a_directory_is_moved_into_one_that_has_only_an_unsaved_file(lake, larder):
    top = larder.fuse / "lake"
    lake.put("d/f", b"d"), lake.put("e/f", b"e")
    with FileIO(top / "d/open", "w") as file:
        file.write(b"unsaved")
        larder.s3.delete_object(Bucket="lake", Key="d/f")
        # The kernel caches a directory for a second.
        time.sleep(1.1)
        os.rename(top / "e", top / "d/e")
    assert lake.stored() == {"d/open": b"unsaved", "d/e/f": b"e"}


def test_a_directory_stays_if_the_removal_of_its_last_file_only_seems_to_fail(lake, relay, larder):
    def fail_afterwards(request):
        if (request.command, request.key) == ("DELETE", "d/f"):
            request.forward()
            return error(500, "InternalError")
        return None

    lake.put("d/f", b"f")
    relay.intercept = fail_afterwards
    with pytest.raises(OSError):
        os.rename(larder.fuse / "lake/d/f", larder.fuse / "lake/f")
    until(lambda: lake.keys() == ["d/", "f"])
    assert (larder.fuse / "lake/d").is_dir()


def test_a_resent_rename_succeeds_if_it_has_moved_a_version_that_the_kernel_never_saw(lake, relay, larder):
    is_replaced, is_removed, is_killed = (threading.Event() for _ in range(3))

    def intercept(request):
        # The kernel looks up the new name after the old one.
        if request.key == "to/new" and not is_replaced.is_set():
            is_replaced.set()
            larder.s3.put_object(Bucket="lake", Key="from/old", Body=b"second")
        elif (request.command, request.key) == ("DELETE", "from/old") and not is_removed.is_set():
            request.forward()
            is_removed.set()
            is_killed.wait(WAIT_S)
            return DROP
        return None

    lake.put("from/old", b"first"), lake.put("to/new", b"replaced")
    relay.intercept = intercept
    with ThreadPoolExecutor(1) as pool:
        rename = pool.submit(os.rename, larder.fuse / "lake/from/old", larder.fuse / "lake/to/new")
        assert is_removed.wait(WAIT_S)
        larder.crash()
        is_killed.set()
        larder.start()
        rename.result(WAIT_S)
    assert lake.stored() == {"to/new": b"second"}


def test_a_local_file_that_is_renamed_over_an_unsaved_one_survives_its_close(directory):
    files, top = directory
    (files / "old").write_bytes(b"renamed")
    with FileIO(top / "new", "w") as replaced:
        replaced.write(b"unsaved")
        os.rename(top / "old", top / "new")
    assert {it.name: it.read_bytes() for it in files.iterdir()} == {"new": b"renamed"}
    assert (top / "new").read_bytes() == b"renamed"


def test_the_rename_of_a_local_directory_to_another_file_system_asks_for_a_copy(directory):
    files, top = directory
    (files / "old").mkdir(), (files / "other").mkdir()
    (files / "old/f").write_bytes(b"f")
    if subprocess.run(["mount", "-t", "tmpfs", "none", files / "other"], check=False).returncode:
        pytest.skip("no tmpfs can be mounted here")
    try:
        with pytest.raises(OSError) as raised:
            os.rename(top / "old", top / "other/new")
        assert (raised.value.errno, os.listdir(files / "old"), os.listdir(files / "other")) == (errno.EXDEV, ["f"], [])
    finally:
        subprocess.run(["umount", "--lazy", files / "other"], check=True)
