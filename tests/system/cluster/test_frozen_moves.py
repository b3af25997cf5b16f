# SPDX-License-Identifier: Apache-2.0
"""A node that freezes or is killed in the middle of a move loses nothing that others have written meanwhile."""

import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support.harness import WAIT_S, until
from support.nodes import Cluster
from support.relay import Relay
from support.servers import Lake


@pytest.fixture
def lake(minio, larder_on):
    return Lake(minio, larder_on)


@pytest.fixture
def relay(minio):
    with Relay(minio) as running:
        yield running


@pytest.fixture
def nodes(lake, relay, larder_on, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(lambda *it, **options: larder_on(relay, *it, **options), key, {"lake": f"s3://{lake.bucket}"},
                      mounted=True, writable=["lake"])
    cluster.add(), cluster.add(), cluster.agree()
    yield cluster.nodes
    for node in cluster.nodes:
        node.stop()


def freeze_at_last_check(node, relay, source):
    """Freezes `node` when the store has confirmed that the copied `source` is unchanged."""
    is_copied, is_frozen = threading.Event(), threading.Event()

    def intercept(request):
        reply = request.forward()
        if request.command == "PUT" and request.key.startswith("new"):
            is_copied.set()
        elif (request.command, request.key) == ("HEAD", source) and is_copied.is_set() and not is_frozen.is_set():
            node.process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, node.process.pid, os.WSTOPPED | os.WNOWAIT)
            is_frozen.set()
        return reply

    relay.intercept = intercept
    return is_frozen


@pytest.mark.parametrize("route", ["mount", "command", "directory"])
def test_a_frozen_move_does_not_remove_the_next_file_of_that_name(lake, relay, nodes, route):
    one, two = nodes
    source, target = ("old/f", "new/f") if route == "directory" else ("old", "new")
    lake.put(source, b"equal")
    is_frozen = freeze_at_last_check(one, relay, source)
    with ThreadPoolExecutor() as pool:
        try:
            if route == "command":
                move = pool.submit(one.cli, "mv", "/lake/old", "/lake/new", check=False)
            else:
                move = pool.submit(os.rename, one.fuse / "lake/old", one.fuse / "lake/new")
            assert is_frozen.wait(WAIT_S)
            # This waits until the lock of the move has expired.
            two.s3.put_object(Bucket="lake", Key=source, Body=b"equal")
        finally:
            one.process.send_signal(signal.SIGCONT)
    assert {key: data for key, data in lake.stored().items() if not key.startswith(".snapshots-of-larder/")} == {source: b"equal", target: b"equal"}
    has_failed = move.result().returncode != 0 if route == "command" else move.exception() is not None
    assert has_failed == (route != "directory")


@pytest.mark.parametrize("side", ["new", "old"])
def test_a_rename_goes_on_after_a_kill_although_a_side_of_an_unconfirmed_copy_was_overwritten(lake, relay, nodes, side):
    one, two = nodes
    lake.put("old/a", b"a"), lake.put("old/b", b"b")
    is_killed = threading.Event()

    def intercept(request):
        reply = request.forward()
        if (request.command, request.key) == ("PUT", "new/a") and not is_killed.is_set():
            one.crash()
            is_killed.set()
        return reply

    relay.intercept = intercept
    with subprocess.Popen(["mv", "-T", one.fuse / "lake/old", one.fuse / "lake/new"]) as move:
        try:
            assert is_killed.wait(WAIT_S)
            # The killed node has not announced the copy.
            two.cli("load", "--metadata", "/lake/new/")
            (two.fuse / "lake" / side / "a").write_bytes(b"overwritten")
        finally:
            one.start()
    assert move.returncode == 0
    assert {key: data for key, data in lake.stored().items() if not key.startswith(".")} == {"new/a": b"overwritten", "new/b": b"b"}


def pause_copy(relay, key):
    """Holds back the copy to `key`. Returns the events that it has arrived, and that lets it go on."""
    has_arrived, may_go_on = threading.Event(), threading.Event()

    def intercept(request):
        if (request.command, request.key) == ("PUT", key):
            has_arrived.set(), may_go_on.wait(2 * WAIT_S)

    relay.intercept = intercept
    return has_arrived, may_go_on


def test_another_node_never_sees_a_renamed_directory_half_filled(lake, relay, nodes):
    one, two = (it.fuse / "lake" for it in nodes)
    lake.put("old/_SUCCESS", b""), lake.put("old/part", b"data")
    has_arrived, may_go_on = pause_copy(relay, "new/part")
    with ThreadPoolExecutor() as pool:
        move = pool.submit(os.rename, one / "old", one / "new")
        try:
            assert has_arrived.wait(WAIT_S) and until(lambda: "new/_SUCCESS" in lake.stored())
            listing = pool.submit(os.listdir, two / "new")
            # Longer than the timeout of other lookups.
            wait([listing], 11)
        finally:
            may_go_on.set()
    assert (move.result(), sorted(listing.result())) == (None, ["_SUCCESS", "part"])


def test_a_frozen_rename_of_a_directory_reports_a_file_that_was_taken_meanwhile(lake, relay, nodes):
    one, two = (it.fuse / "lake" for it in nodes)
    lake.put("old/job", b"job"), lake.put("old/rest", b"rest")
    has_arrived, may_go_on = pause_copy(relay, "new/rest")
    with ThreadPoolExecutor() as pool:
        move = pool.submit(os.rename, one / "old", one / "new")
        try:
            assert has_arrived.wait(WAIT_S) and until(lambda: "new/job" in lake.stored())
            nodes[0].process.send_signal(signal.SIGSTOP), may_go_on.set()
            os.rename(two / "old/job", two / "taken")
        finally:
            nodes[0].process.send_signal(signal.SIGCONT), may_go_on.set()
    assert isinstance(move.exception(), OSError)
    nodes[0].wait_for_log("moved or removed /lake/old/job")
    # Only the names, because the originals are still being removed.
    assert {"taken", "new/job", "new/rest"} <= set(lake.keys(""))
