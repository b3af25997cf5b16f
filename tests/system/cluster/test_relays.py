# SPDX-License-Identifier: Apache-2.0
"""Nodes that read one file pass it on to each other, and a busy owner is not given up for the store."""

import collections
import concurrent.futures
import contextlib
import os
import random
import signal
import time

import pytest
from support.idle import until_idle
from support.nodes import report, until

MIB = 1 << 20
MODEL = random.Random(1).randbytes(20 * MIB + 123)


@pytest.fixture
def rollout(origin, bucket, make_cluster):
    """A factory of clusters with one server and some cache-only nodes, before a store that has a model."""

    def make(readers, **options):
        origin.s3.put_object(Bucket=bucket, Key="model/weights", Body=MODEL)
        cluster = make_cluster(1, **options)
        for _ in range(readers):
            cluster.add(cache_only=True)
        cluster.agree()
        until(lambda: all(report(node)[0]["share"] == 0 for node in cluster.nodes[1:]))
        return cluster

    return make


def copies_sent(nodes):
    """How often each node, by its address, has sent the model to `nodes`."""
    sent = collections.Counter()
    for node in nodes:
        sent.update({peer["address"]: peer["read_bytes"] / len(MODEL) for peer in report(node)})
    return sent


def read_at_once(cluster, nodes):
    with concurrent.futures.ThreadPoolExecutor(len(nodes)) as pool:
        return all(pool.map(lambda node: cluster.read(node, "model/weights") == MODEL, nodes))


@contextlib.contextmanager
def kept_busy(origin, bucket, cluster, nodes):
    """Each of `nodes` keeps reading new pages of another file from the server."""
    origin.s3.put_object(Bucket=bucket, Key="other", Body=MODEL)
    cluster.nodes[0].cli("load", "/lake/other")
    pages = random.Random(2).sample(range(0, 20 * MIB, 32 << 10), 640)
    is_over = False

    def read(node, offset):
        node.s3.get_object(Bucket="lake", Key="other", Range=f"bytes={offset}-{offset}")["Body"].read()

    def keep_reading(node):
        for offset in pages[2:]:
            if is_over:
                return
            read(node, offset)
            time.sleep(0.1)

    with concurrent.futures.ThreadPoolExecutor(len(nodes)) as pool:
        for offset in pages[:2]:
            list(pool.map(read, nodes, [offset] * len(nodes)))
        readers = [pool.submit(keep_reading, node) for node in nodes]
        try:
            yield
        finally:
            is_over = True
        for reader in readers:
            reader.result()


def test_readers_pass_a_model_on(rollout, proxy):
    cluster = rollout(6)
    server, *readers = cluster.nodes
    server.cli("load", "/lake/model")
    proxy.reset()
    assert read_at_once(cluster, readers)
    assert max(copies_sent(readers).values()) <= 4
    assert proxy.bytes() < MIB


def corrupt(node):
    [path] = [it for it in node.cache.rglob("*") if it.is_file() and it.stat().st_size == len(MODEL)]
    with path.open("r+b") as file:
        file.seek(3 * MIB)
        file.write(b"not the model")


@pytest.mark.parametrize("fault", ["killed", "frozen", "corrupt", "evicted"])
def test_a_bad_relay_costs_only_time(origin, bucket, rollout, proxy, fault):
    cluster = rollout(4)
    server, bystander, *relays, reader = cluster.nodes
    server.cli("load", "/lake/model")
    with kept_busy(origin, bucket, cluster, [bystander]):
        for relay in relays:
            assert cluster.read(relay, "model/weights") == MODEL
            until_idle(relay)
        last = relays[-1]
        if fault == "corrupt":
            corrupt(last)
        elif fault == "evicted":
            last.cli("cache", "drain", str(last.cache))
            until_idle(last)
        else:
            os.kill(last.process.pid, signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
        proxy.reset()
        try:
            assert cluster.read(reader, "model/weights") == MODEL
        finally:
            if fault == "frozen":
                os.kill(last.process.pid, signal.SIGCONT)
    assert proxy.bytes() < MIB


def test_a_busy_owner_that_stalls_causes_no_stampede(origin, bucket, rollout, proxy):
    cluster = rollout(6)
    server, *readers = cluster.nodes
    server.cli("load", "/lake/model")
    with kept_busy(origin, bucket, cluster, readers), concurrent.futures.ThreadPoolExecutor(1) as pool:
        proxy.reset()
        os.kill(server.process.pid, signal.SIGSTOP)
        try:
            reading = pool.submit(read_at_once, cluster, readers)
            # Three times as long as an owner with one reader may be silent.
            time.sleep(1)
        finally:
            os.kill(server.process.pid, signal.SIGCONT)
        assert reading.result()
    assert proxy.bytes() < MIB


def test_load_everywhere_fills_each_disk(origin, bucket, rollout, proxy):
    cluster = rollout(4)
    files = {"model/weights": MODEL, "model/config": b"{}", "model/empty": b""}
    for key in ["model/config", "model/empty"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=files[key])
    proxy.reset()
    cluster.nodes[1].cli("load", "/lake/model", "--everywhere")
    sent = copies_sent(cluster.nodes)
    assert max(sent.values()) <= 3
    for node in cluster.nodes:
        assert {key: cluster.read(node, key) for key in files} == files
    assert copies_sent(cluster.nodes) == sent
    assert proxy.bytes() < 1.1 * len(MODEL)


def test_load_everywhere_makes_room_in_a_full_cache(origin, bucket, make_cluster):
    for number in range(100):
        origin.s3.put_object(Bucket=bucket, Key=f"old/{number}", Body=MODEL[:MIB])
    for number in range(10):
        origin.s3.put_object(Bucket=bucket, Key=f"new/{number}", Body=MODEL[: 2 * MIB])
    cluster = make_cluster(2, capacity="40MiB")
    for number in range(100):
        cluster.read(cluster.nodes[0], f"old/{number}")
    cluster.nodes[0].cli("load", "/lake/new", "--everywhere")
    sent = copies_sent(cluster.nodes)
    for node in cluster.nodes:
        assert all(cluster.read(node, f"new/{number}") == MODEL[: 2 * MIB] for number in range(10))
    assert copies_sent(cluster.nodes) == sent


def test_load_everywhere_fails_unless_each_node_has_the_files(origin, bucket, make_cluster):
    for number in range(3):
        origin.s3.put_object(Bucket=bucket, Key=f"model/{number}", Body=MODEL)
    node, other = make_cluster(2, capacity="40MiB").nodes

    def refusal(*arguments):
        done = node.cli("load", "--everywhere", *arguments, check=False)
        assert done.returncode != 0
        return done.stderr + done.stdout

    assert "left for pins in the cache of node" in refusal("/lake/model", "--pin")
    assert "do not fit in the cache of node" in refusal("/lake/model")
    identity = report(other)[0]["id"]
    other.kill()
    assert f"not cached on node {identity}" in refusal("/lake/model/0")
