# SPDX-License-Identifier: Apache-2.0
"""In a cluster of more than four nodes, a change goes only to the nodes that have something to forget."""

import signal

import pytest
from support.nodes import notified_by, until, wait_for_registration


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster(6, writable=["lake"])
    wait_for_registration(cluster.nodes)
    return cluster


def put(node, key, body=b"x"):
    node.s3.put_object(Bucket="lake", Key=key, Body=body)


def names(node, prefix):
    page = node.s3.list_objects_v2(Bucket="lake", Prefix=prefix)
    return [it["Key"] for it in page.get("Contents", [])]


def test_a_write_is_told_to_the_readers_of_its_directory_alone(cluster):
    writer, reader, *_ = nodes = cluster.nodes
    put(writer, "read/file", b"old")
    assert reader.s3.head_object(Bucket="lake", Key="read/file")["ContentLength"] == 3
    # A node that a busy machine starves withdraws, and everyone is told for some seconds.
    until(lambda: notified_by(lambda: put(writer, "read/file", b"newer"), nodes) == [1])
    assert [cluster.read(node, "read/file") for node in nodes] == [b"newer"] * len(nodes)


def test_a_node_that_was_never_told_does_not_take_an_old_listing_from_the_owner(make_cluster):
    cluster = make_cluster(0)
    cluster.more = 'writable = true\nfreshness = "1h"'
    nodes = [cluster.add() for _ in range(6)]
    wait_for_registration(nodes)
    for count, reader in enumerate(nodes):
        put(nodes[count - 1], f"listed/{count}")
        assert len(names(reader, "listed/")) == count + 1


@pytest.mark.parametrize("fault", ["crash", "freeze"])
def test_changes_are_seen_while_a_registrar_fails_and_returns(cluster, fault):
    writer, reader, *_, failing = cluster.nodes
    # Some of these directories have the failing node as their registrar.
    keys = [f"{number}/file" for number in range(24)]

    def change_and_read(length):
        for key in keys:
            put(writer, key, b"x" * length)
            assert reader.s3.head_object(Bucket="lake", Key=key)["ContentLength"] == length

    change_and_read(1)
    if fault == "crash":
        failing.crash()
        failing.start()
        change_and_read(2)
    else:
        failing.process.send_signal(signal.SIGSTOP)
        try:
            change_and_read(2)
        finally:
            failing.process.send_signal(signal.SIGCONT)
    wait_for_registration(cluster.nodes)
    change_and_read(3)


def test_a_load_asks_only_the_owners_what_they_have_cached(cluster):
    def requests():
        return [it.metric("larder_request_duration_seconds_count", face="peer", **{"class": "other"}) for it in cluster.nodes]

    first = cluster.nodes[0]
    for number in range(100):
        put(first, f"estimated/{number}")
    first.cli("load", "/lake/estimated/")
    before = sum(requests())
    cluster.nodes[1].cli("load", "--dry-run", "/lake/estimated/")
    assert 100 < sum(requests()) - before < 400, "each file has three owners, of six nodes"
