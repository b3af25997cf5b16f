# SPDX-License-Identifier: Apache-2.0
"""Nodes come, go and differ, and what they hold together stays: counted before the store."""

import configparser
import json
import os
import random
import shutil

import pytest
from support.harness import FULL, s3_client
from support.nodes import others, report, until

KIB = 1 << 10


@pytest.fixture
def put(origin, bucket):
    """Puts so many objects of so many bytes and answers them by key."""

    def put(count, length):
        bodies = {f"object-{number}": os.urandom(length) for number in range(count)}
        for key, body in bodies.items():
            origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
        return bodies

    return put


def read_all(cluster, nodes, bodies, seed=0):
    """Reads each object once, at one of the nodes."""
    chooser = random.Random(seed)
    for key, body in bodies.items():
        assert cluster.read(chooser.choice(nodes), key) == body, key


def test_who_comes_and_who_goes_moves_no_byte_from_the_store(put, proxy, make_cluster):
    bodies = put(120, 300 * KIB)
    size = sum(map(len, bodies.values()))
    cluster = make_cluster(2)
    first, second = cluster.nodes
    first.cli("load", "/lake")
    proxy.reset()

    third = cluster.add()
    cluster.agree()
    # A third of all belongs to it, and comes from those who had it.
    read_all(cluster, [third], bodies)
    assert proxy.bytes() <= size / 100, f"{proxy.bytes()} of {size}"

    told = second.cli("leave").stderr
    assert "handed over" in told and "not accepted by other nodes" not in told, told
    assert second.process.poll() == 0, "the command waits for the server's exit"
    # Else it would leave again with the next start.
    kept = [json.loads(file.read_text()) for file in (second.state / "jobs").glob("*.json")]
    assert {job["order"]["course"] for job in kept} == {"done"}
    cluster.agree()
    fourth = cluster.add()
    cluster.agree()
    read_all(cluster, [fourth], bodies)
    assert proxy.bytes() <= size / 100, f"{proxy.bytes()} of {size}"


def test_a_cache_only_node_takes_nothing_with_it(put, proxy, make_cluster):
    bodies = put(30, 300 * KIB)
    cluster = make_cluster(1)
    (owner,) = cluster.nodes
    assert "no peers" in owner.cli("leave").stderr
    cache = cluster.add(cache_only=True)
    cluster.agree()
    until(lambda: all(sorted(it["share"] for it in report(node)) == [0, 1000] for node in cluster.nodes))
    read_all(cluster, [cache], bodies)
    cache.kill()
    proxy.reset()
    read_all(cluster, [owner], bodies)
    assert proxy.bytes() == 0


@FULL
def test_three_caches_hold_what_one_can_not(put, proxy, make_cluster):
    capacity = 64 << 20
    bodies = put(150, 1 << 20)  # 2.4 times one node's cache
    cluster = make_cluster(3, capacity="64MiB")
    assert sum(map(len, bodies.values())) > 2.3 * capacity
    for seed in range(3):
        read_all(cluster, cluster.nodes, bodies, seed)
    proxy.reset()
    read_all(cluster, cluster.nodes, bodies, seed=3)
    missed = proxy.bytes() / sum(map(len, bodies.values()))
    assert missed <= 0.1, f"{missed:.2f} of it came from the store again"


def test_seven_nodes_fetch_small_objects_once(put, proxy, make_cluster):
    bodies = put(70, 8 * KIB)
    cluster = make_cluster(7)
    proxy.reset()
    for seed in range(3):
        read_all(cluster, cluster.nodes, bodies, seed)
    size = sum(map(len, bodies.values()))
    # A node that owns many of them also lists the bucket.
    fetched = sum(json.loads(it)["bytes"] for it in proxy.log.read_text().splitlines() if "/object-" in it)
    assert 0 < fetched <= 1.01 * size, f"{fetched / size:.3f} times their size"


def test_a_node_without_mounts_has_those_of_the_cluster_and_one_key_pair_holds(
    put, make_cluster
):
    bodies = put(3, 100 * KIB)
    cluster = make_cluster(1, tls=False)
    first = cluster.nodes[0]
    second = cluster.add(mounts={})
    cluster.agree()
    keys = configparser.ConfigParser()
    keys.read(first.state / "cluster-credentials")
    pair = keys["default"]["aws_access_key_id"], keys["default"]["aws_secret_access_key"]
    for node in cluster.nodes:
        s3 = s3_client(node.url, *pair)
        for key, body in bodies.items():
            assert s3.get_object(Bucket="lake", Key=key)["Body"].read() == body
        read_all(cluster, [node], bodies)

    names = {node["id"] for node in report(first)}
    for node in cluster.nodes:
        told = json.loads(node.cli("--json", "explain", "/lake/object-0").stdout)
        assert told["owner"] in names
        assert [holder["bytes"] for holder in told["holders"]] == [100 * KIB]
    second.cli("free", "/lake/object-0")
    for node in cluster.nodes:
        assert json.loads(node.cli("--json", "explain", "/lake/object-0").stdout)["status"] is None


def test_a_bit_that_flips_at_the_owner_reaches_nobody(put, proxy, make_cluster):
    bodies = put(30, 300 * KIB)
    cluster = make_cluster(2)
    first, second = cluster.nodes
    first.cli("load", "/lake")
    flipped = 0
    for page in (second.cache / "pages").rglob("*"):
        if page.is_file():
            with page.open("r+b") as file:
                file.seek(70_000)
                byte = file.read(1)
                file.seek(70_000)
                file.write(bytes([byte[0] ^ 4]))
            flipped += 1
    assert flipped > 5
    proxy.reset()
    read_all(cluster, [first], bodies)
    # The owner looks at what it has, and fetches the bad pages.
    assert 0 < proxy.bytes() < flipped * 100 * KIB, f"{proxy.bytes()} for {flipped} bad pages"


def test_nodes_that_differ_say_so_and_give_no_wrong_byte(origin, bucket, put, make_cluster):
    bodies = put(20, 100 * KIB)
    elsewhere = origin.bucket()
    for key in bodies:
        origin.s3.put_object(Bucket=elsewhere, Key=key, Body=b"another " + key.encode())
    cluster = make_cluster(2)
    odd = cluster.add(mounts={"lake": f"s3://{elsewhere}"})
    cluster.agree()
    read_all(cluster, cluster.nodes[:2], bodies)
    for key in bodies:
        assert cluster.read(odd, key) == b"another " + key.encode()
    first = cluster.nodes[0]
    told = first.cli("status", "--verbose").stdout
    assert "its mount 'lake' points to a different location" in told, told
    assert "'lake' points to a different location" in first.cli("doctor", check=False).stdout
    odd.kill()
    until(lambda: sorted(others(first)) == ["away", "ok"])
    assert first.cli("free", "/lake/object-0", check=False).returncode != 0, "one was not told"


def test_two_nodes_with_one_identity_are_named(put, make_cluster, tmp_path):
    bodies = put(10, 100 * KIB)
    cluster = make_cluster(2)
    first, second = cluster.nodes
    twin = tmp_path / "twin"
    shutil.copytree(second.state, twin / "state", ignore=shutil.ignore_patterns("*.sock"))
    third = cluster.add(disk=twin)
    until(lambda: "have the same ID" in first.cli("status", "--verbose").stdout)
    assert "give each its own --state" in first.cli("doctor", check=False).stdout
    read_all(cluster, [first, second, third], bodies)


def test_a_cluster_is_not_its_own_store(put, make_cluster):
    put(1, 100)
    first = make_cluster(1).nodes[0]
    pair = configparser.ConfigParser()
    pair.read(first.state / "credentials")
    cluster = make_cluster(0, environment={
        "AWS_ENDPOINT_URL": first.url,
        "AWS_ACCESS_KEY_ID": pair["default"]["aws_access_key_id"],
        "AWS_SECRET_ACCESS_KEY": pair["default"]["aws_secret_access_key"],
    })
    cluster.mounts = {"lake": "s3://lake"}
    with pytest.raises(AssertionError, match="is a node of the requesting cluster"):
        node = cluster.add()
        until(lambda: node.process.poll() is not None)
        raise AssertionError(node.log.read_text())
