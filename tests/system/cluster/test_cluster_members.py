# SPDX-License-Identifier: Apache-2.0
"""A cluster knows its members across restarts, and never reports a change as complete without them."""

import contextlib
import json
import re
import shutil
import signal
import socket
import subprocess

import pytest
from support.harness import ROOT, WAIT_S, free_port
from support.named_keys import allow, client, get, give
from support.nodes import others, report, until


def verdict(node):
    return node.cli("status", "--since", "1h", check=False).stdout.partition("\n")[0]


def away(node):
    return {it["id"] for it in report(node) if it["state"] == "away"}


def move(node):
    """Gives a stopped node another address, and no address to join."""
    node.config = re.sub(r'listen = "\S+"', f'listen = "127.0.0.1:{free_port()}"', node.config)
    node.config = re.sub(r"join = .*", "", node.config)


@pytest.fixture
def cluster(make_cluster, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    return make_cluster(3)


def test_hundreds_of_peers_can_connect_to_a_busy_node(make_cluster):
    cluster = make_cluster(1)
    with contextlib.ExitStack() as stack:
        cluster.nodes[0].process.send_signal(signal.SIGSTOP)
        stack.callback(cluster.nodes[0].process.send_signal, signal.SIGCONT)
        connections = [stack.enter_context(socket.create_connection(("127.0.0.1", cluster.first), 5)) for _ in range(300)]
        assert all(it.getpeername() for it in connections)


def test_nodes_meet_again_after_the_first_has_left(cluster):
    first, second, third = cluster.nodes
    ana, missing = give(second, "ana", [allow("*")]), report(third)[0]
    first.cli("leave")
    first.process.wait(WAIT_S)
    until(lambda: others(second) == others(third) == ["ok"])
    second.cli("purge", "/lake")
    second.cli("free", "/lake/a")
    second.kill()
    third.kill()

    second.start()
    until(lambda: away(second) == {missing["id"]})
    assert "is away" in verdict(second)
    for command in ("status", "doctor"):
        assert "Only 1 of 2 known nodes" in second.cli(command, check=False).stdout
    for command in (["keys", "remove", "ana"], ["purge", "/lake"]):
        done = second.cli(*command, check=False)
        assert done.returncode == 1, done.stderr
        assert all(it in done.stderr for it in (missing["id"], missing["address"], "larder forget"))
    assert second.cli("free", "/lake/a", check=False).returncode == 6

    move(third)
    third.start()
    assert get(client(third, ana), "a") == "InvalidAccessKeyId"
    until(lambda: others(second) == others(third) == ["ok"])
    assert verdict(second) == "All is well."
    second.cli("purge", "/lake")


def test_a_dead_node_is_forgotten_everywhere_and_a_live_one_nowhere(cluster):
    first, second, third = cluster.nodes
    own, asleep, dead = (report(node)[0] for node in cluster.nodes)
    code = lambda *names: first.cli("forget", *names, check=False).returncode
    assert [code(dead["id"]), code(own["address"]), code("nobody:1"), code("")] == [2, 2, 3, 3]
    second.stop()
    third.kill()
    late = cluster.add()
    until(lambda: away(late) == {asleep["id"], dead["id"]})
    assert code(dead["id"], report(late)[0]["id"]) == 2 and dead["id"] in away(first), "all or none"
    told = json.loads(first.cli("--json", "forget", dead["address"]).stdout)
    assert told == {"id": dead["id"], "address": dead["address"]}
    assert away(first) == away(late) == {asleep["id"]} and code(dead["id"][:8]) == 0

    first.kill()
    first.start()
    second.start()  # with a list from before the tombstone
    until(lambda: all(others(node) == ["ok", "ok"] for node in (first, second, late)))
    give(second, "ana", [allow("*")])
    third.start()
    until(lambda: all(others(node) == ["ok"] * 3 for node in cluster.nodes))
    third.kill()
    until(lambda: away(first) == {dead["id"]})


def test_a_wiped_node_replaces_itself_and_a_damaged_list_comes_back(cluster):
    first, second, third = cluster.nodes
    for node in cluster.nodes:
        node.stop()
    shutil.rmtree(third.state)
    third.start()
    assert "has not reached the cluster" in verdict(third)
    assert third.cli("purge", "/lake", check=False).returncode == 1

    members = first.state / "members"
    members.write_bytes(members.read_bytes().replace(b"127.0.0.1", b"127.0.0.3", 1))
    third.stop()
    first.start()
    assert "member list was corrupt" in verdict(first)
    second.start()
    third.start()
    until(lambda: all(others(node) == ["ok", "ok"] for node in cluster.nodes))
    assert verdict(first) == "All is well."
    first.cli("purge", "/lake")


def test_a_node_with_another_key_is_away_until_all_have_that_key(make_cluster):
    cluster = make_cluster(2)
    first, second = cluster.nodes
    cluster.key.write_text("another secret of the cluster, long enough\n")
    second.stop()
    second.start()
    for node in cluster.nodes:
        until(lambda node=node: "a different cluster key" in node.cli("status", "--verbose").stdout)
        assert node.cli("purge", "/lake", check=False).returncode == 1
    first.stop()
    first.start()
    cluster.agree()
    assert verdict(first) == "All is well."


def test_the_packed_list_of_members_opens(make_cluster, tmp_path):
    """Format 1: this node, one member that is away, one node that left and one that was forgotten."""
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/members-1.tar.gz", "-C", tmp_path], check=True)
    node = make_cluster(0).add(disk=tmp_path)
    [member] = report(node)[1:]
    assert (member["state"], member["address"]) == ("away", "127.0.0.1:2") and member["away_since"]
    node.cli("forget", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4")
    assert verdict(node) == "All is well."
