# SPDX-License-Identifier: Apache-2.0
"""Volumes that ask for a load, a pin or write-back, on two nodes of a cluster."""

import contextlib
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.csi import Node, refusal
from support.harness import WAIT_S, free_port, until
from support.nodes import others
from support.relay import Relay

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root for bind mounts")


@pytest.fixture
def relay(minio):
    with Relay(minio) as made:
        yield made


@pytest.fixture
def nodes(minio, relay, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    relay.bucket, addresses = minio.bucket(), [f"127.0.0.1:{free_port()}" for _ in range(2)]
    environment = {**minio.environment(), "AWS_ENDPOINT_URL": relay.url}
    with contextlib.ExitStack() as stack:
        made = []
        for number, address in enumerate(addresses):
            cluster = f'[cluster]\nlisten = "{address}"\njoin = ["{addresses[0]}"]\nkey_file = "{key}"\n'
            cluster += f'[[mount]]\nname = "lake"\nuri = "s3://{relay.bucket}"\nshared = true\n'
            made.append(stack.enter_context(contextlib.closing(Node(tmp_path / str(number), f"s3://{relay.bucket}", environment, cluster))))
            made[-1].start_plugin()
            made[-1].server.start()
        until(lambda: all(others(it.server) == ["ok"] for it in made))
        made[0].add_key("ana"), made[0].add_key("bob")
        yield made


def lines(node, *command):
    return [json.loads(it) for it in node.server.cli(*command, "--json").stdout.splitlines()]


def test_the_pods_of_all_nodes_share_one_load_and_its_pin(nodes, minio, relay):
    for number in range(20):
        minio.s3.put_object(Bucket=relay.bucket, Key=f"ana/train/{number}", Body=bytes(1000))
    publish = lambda it: nodes[it % 2].publish(f"pod{it}", "ana", "/lake/ana/train", pin="1h")
    with ThreadPoolExecutor(3) as pool:
        # One node begins, because two that begin at the same moment may each start a job.
        first = list(pool.map(publish, [0, 2, 4]))
        until(lambda: lines(nodes[1], "jobs"))
        volumes = [first[0], *pool.map(publish, [1, 3, 5])]
    until(lambda: [it["state"] for it in lines(nodes[1], "jobs")] == ["done"])
    nodes[0].server.cli("explain", "/lake/ana/train", "--warm")
    assert "/lake/ana/train" in nodes[1].server.cli("pins").stdout
    fetched = []
    relay.intercept = lambda request: fetched.append(request.key) if request.command == "GET" and request.key else None
    assert [(volumes[it % 2] / str(it)).read_bytes() for it in range(20)] == [bytes(1000)] * 20
    assert not [it for it in fetched if it.startswith("ana/")] and len(lines(nodes[0], "jobs")) == 1


def test_a_volume_loads_and_pins_only_what_its_key_may(nodes, minio, relay):
    node = nodes[0]
    minio.s3.put_object(Bucket=relay.bucket, Key="bob/file", Body=b"x")
    assert "may not list and read all" in refusal(node.publish, "a", "ana", "/lake", load="true")
    for time in ["true", "0s", "31d"]:
        assert "at most 30 days" in refusal(node.publish, "a", "ana", "/lake/ana", pin=time)
    assert "NOT_FOUND" in refusal(node.publish, "a", "ana", "/lake/ana/missing", pin="1h")
    node.server.cli("keys", "set", "bob", "--share", "10MiB")
    assert "limited to a share" in refusal(node.publish, "b", "bob", "/lake/bob", pin="1h")
    node.publish("b", "bob", "/lake/bob", load="true")
    (job,) = until(lambda: lines(node, "jobs"))
    assert job["choice"]["share"] == "bob" and "/lake" not in node.server.cli("pins").stdout


def test_a_deleted_claim_leaves_no_pin(nodes):
    volume = nodes[0].create_volume("pvc-1")
    (nodes[0].publish("a", "ana", volume) / "file").write_bytes(b"x")
    nodes[1].publish("b", "ana", volume, pin="1h")
    until(lambda: volume in nodes[0].server.cli("pins").stdout)
    nodes[0].delete_volume(volume)
    assert volume not in nodes[1].server.cli("pins").stdout


def test_only_the_volume_that_asks_for_write_back_has_it_also_after_a_restart(nodes, minio, relay):
    def stored():
        return {it["Key"] for it in minio.s3.list_objects_v2(Bucket=relay.bucket, Prefix="ana/f").get("Contents", [])}

    def hold(request):
        if request.command == "PUT" and request.key == "ana/fast/queued":
            assert released.wait(WAIT_S)

    node, released = nodes[0], threading.Event()
    minio.s3.put_object(Bucket=relay.bucket, Key="ana/fast/", Body=b"")
    fast, plain = node.publish("a", "ana", "/lake/ana/fast", writeBack="true"), node.publish("b", "ana", "/lake/ana")
    node.server.cli("restart")
    until(lambda: all(others(it.server) == ["ok"] for it in nodes))
    relay.intercept = hold
    (fast / "queued").write_bytes(b"data")
    (plain / "file").write_bytes(b"data")
    assert stored() == {"ana/fast/", "ana/file"}
    threading.Timer(1, released.set).start()
    node.unpublish("a")
    assert "ana/fast/queued" in stored() and (plain / "fast/queued").read_bytes() == b"data"
