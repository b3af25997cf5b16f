# SPDX-License-Identifier: Apache-2.0
"""Several nodes over one store are one cache: real processes, the store's bytes counted before it."""

import contextlib
import hashlib
import os
import signal
import threading
import time

import pytest
from support.harness import FULL, stop_all
from support.nodes import others, until

MIB = 1 << 20
# More than two pieces of 128 MiB and a footer, so that both nodes own some of it.
LENGTH = 300 * MIB + 12_345


@pytest.fixture
def content():
    """The same bytes each time, of which no two pages are equal."""
    block = b"".join(hashlib.sha256(b"%d" % number).digest() for number in range(MIB // 32))
    marks = (number.to_bytes(8, "little") for number in range(LENGTH // MIB + 1))
    return b"".join(mark + block[8:] for mark in marks)[:LENGTH]


def read_everywhere(nodes, content, readers, during=lambda: None):
    """`readers` at each node read all of `cold`; what was wrong."""
    wrong = []

    def read(node):
        try:
            body = node.s3.get_object(Bucket="lake", Key="cold")["Body"]
            at = 0
            while chunk := body.read(MIB):
                if content[at : at + len(chunk)] != chunk:
                    wrong.append(f"other bytes at {at}")
                    return
                at += len(chunk)
            if at != len(content):
                wrong.append(f"{at} bytes")
        except Exception as error:  # whatever it is, a reader met it
            wrong.append(repr(error))

    threads = [threading.Thread(target=read, args=[node]) for node in nodes for _ in range(readers)]
    for thread in threads:
        thread.start()
    during()
    for thread in threads:
        thread.join(300)
        assert not thread.is_alive(), "a reader hangs"
    return wrong


def test_many_readers_on_all_nodes_are_one_fetch(origin, bucket, proxy, make_cluster, content):
    origin.s3.put_object(Bucket=bucket, Key="cold", Body=content)
    # Where several streams bring more than one, a request may be cut short for another; what the
    # sockets held of it, some MiB, has come in vain.
    allowed = 1.1 * LENGTH
    # A node that a busy machine starves counts as failed or late, and is rightly bypassed. The excess
    # of such a round shows nothing, so it is repeated with new nodes.
    for _ in range(5):
        nodes = make_cluster(2, environment={"LARDER_LOG": "debug"}).nodes
        proxy.reset()
        assert read_everywhere(nodes, content, 4) == []
        logs = "".join(node.log.read_text() for node in nodes)
        if proxy.bytes() <= allowed or not ("node is unreachable" in logs or "peer read failed" in logs):
            break
        stop_all(nodes)
    assert proxy.bytes() <= allowed, f"{proxy.bytes() / LENGTH:.3f} times its size"


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP])
def test_a_node_dies_and_no_reader_of_the_other_notices(origin, bucket, make_cluster, content, how):
    origin.s3.put_object(Bucket=bucket, Key="cold", Body=content)
    nodes = make_cluster(2).nodes

    def die():
        until(lambda: nodes[0].metric("larder_read_bytes_total") > 20 * MIB)
        os.kill(nodes[1].process.pid, how)

    try:
        assert read_everywhere(nodes[:1], content, 8, die) == []
        until(lambda: others(nodes[0]) == ["away"])
    finally:
        if how == signal.SIGSTOP:
            os.kill(nodes[1].process.pid, signal.SIGCONT)


@FULL
def test_an_owner_that_grows_slower_is_not_taken_for_hung(origin, bucket, proxy, make_cluster, content):
    origin.s3.put_object(Bucket=bucket, Key="cold", Body=content)
    cluster = make_cluster(1)
    owner = cluster.nodes[0]
    reader = cluster.add(cache_only=True)
    cluster.agree()
    owner.cli("load", "/lake/cold")
    proxy.reset()

    def slow_down():
        until(lambda: reader.metric("larder_read_bytes_total") > 0, interval=0.005)
        for pause in [0.1, 0.2, 0.3, 0.5, 1.2]:
            owner.process.send_signal(signal.SIGSTOP)
            time.sleep(pause)
            owner.process.send_signal(signal.SIGCONT)
            time.sleep(0.02)

    assert read_everywhere([reader], content, 1, slow_down) == []
    assert proxy.bytes() < MIB


@contextlib.contextmanager
def busy(process):
    """Others have the cores: it runs for 20 ms of every 500."""
    over = threading.Event()

    def others_run():
        while not over.wait(0.02):
            os.kill(process.pid, signal.SIGSTOP)
            time.sleep(0.48)
            os.kill(process.pid, signal.SIGCONT)

    thread = threading.Thread(target=others_run)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


@pytest.mark.parametrize("what", ["cores", "cache", "state", "dead"])
def test_a_node_that_comes_to_nothing_holds_up_no_reader_of_the_other(
        origin, bucket, make_cluster, content, disk, what):
    if what == "dead" and not os.path.isdir("/sys/fs/cgroup/blkio"):
        pytest.skip("no control group for disks (version 1) is here")
    origin.s3.put_object(Bucket=bucket, Key="cold", Body=content)
    cluster = make_cluster(1)
    place = {"cache": {"cache": disk.path}, "cores": {}}.get(what, {"disk": disk.path})
    node, other = cluster.nodes[0], cluster.add(**place)
    cluster.agree()
    with contextlib.ExitStack() as trouble:
        def begin():
            until(lambda: node.metric("larder_read_bytes_total") > 20 * MIB)
            if what == "dead":
                trouble.enter_context(disk.dead(other.process))
            else:
                trouble.enter_context(busy(other.process) if what == "cores" else disk.stuck())

        assert read_everywhere([node], content, 8, begin) == []
    assert read_everywhere([other], content, 1) == []


def test_who_has_another_key_is_no_node(origin, bucket, make_cluster, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="cold", Body=b"bytes")
    other = tmp_path / "other-key"
    other.write_text("a secret of somebody else, long enough too\n")
    cluster = make_cluster(1)
    stranger = cluster.add(key=other)
    stranger.wait_for_log("it has a different cluster key")
    for node in cluster.nodes:
        assert others(node) == []
        assert cluster.read(node, "cold") == b"bytes"
