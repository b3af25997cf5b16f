# SPDX-License-Identifier: Apache-2.0
"""Keys, purges and jobs across partitions and restored state."""

import json
import shutil
import subprocess

import pytest
from support.harness import ROOT
from support.machines import Machines
from support.named_keys import allow, client, code, give, pair_of
from support.nodes import others, until
from support.stores import mount

EVERYTHING = [allow("s3:*")]


def listed(node, *command):
    return map(json.loads, node.cli("--json", *command).stdout.splitlines())


def keys(node):
    return {key["name"]: key for key in listed(node, "keys", "list")}


def is_valid(node, pair):
    return code(client(node, pair).list_objects_v2, Bucket="lake") == "ok"


def unconfirmed(node, *arguments):
    """Changes a key while a member is unreachable."""
    done = node.cli("--json", "keys", *arguments, check=False)
    assert done.returncode == 1 and "confirm" in done.stderr, done.stderr
    return pair_of(done)


@pytest.fixture
def far_nodes(tmp_path):
    """Two nodes in network namespaces of their own, and those namespaces."""
    (tmp_path / "store").mkdir()
    mounts = mount(f"file://{tmp_path}/store", shared=True)
    with Machines(2) as machines, machines.cluster(tmp_path, mounts) as nodes:
        yield nodes, machines


def test_key_changes_on_both_sides_of_a_partition_are_merged(far_nodes):
    nodes, machines = far_nodes
    left, right = nodes
    pairs = {name: give(left, name, EVERYTHING) for name in ("edited", "rotated", "renewed", "kept")}
    machines.cut(0, 1)
    machines.cut(1, 0)
    until(lambda: all(others(node) == ["away"] for node in nodes))
    unconfirmed(left, "remove", "edited")
    unconfirmed(left, "remove", "rotated")
    renewed = unconfirmed(left, "rotate", "renewed")
    unconfirmed(left, "add", "left")
    # These come later, so the clock is on their side.
    unconfirmed(right, "set", "edited", "--requests-per-second", "500")
    rotated = unconfirmed(right, "rotate", "rotated", "--keep", "1h")
    unconfirmed(right, "set", "renewed", "--requests-per-second", "500")
    unconfirmed(right, "add", "right")
    assert is_valid(right, rotated)
    machines.heal()
    until(lambda: keys(left) == keys(right))
    assert sorted(keys(left)) == ["kept", "left", "renewed", "right"]
    for node in nodes:
        assert [name for name, pair in pairs.items() if is_valid(node, pair)] == ["kept"]
        assert is_valid(node, renewed) and not is_valid(node, rotated)


def test_a_removed_key_does_not_return_from_a_backup_or_after_a_wipe(make_cluster, tmp_path):
    cluster = make_cluster(2)
    first, second = cluster.nodes
    removed, kept = give(first, "removed", EVERYTHING), give(first, "kept", EVERYTHING)
    shutil.copy(second.state / "register", tmp_path / "backup")
    second.cli("keys", "remove", "removed")
    first.kill()
    (first.state / "register").unlink()
    first.start()
    assert is_valid(first, kept)
    until(lambda: b'"removed"' in (first.state / "register").read_bytes())
    first.kill()
    second.kill()
    shutil.copy(tmp_path / "backup", second.state / "register")
    second.start()
    unconfirmed(second, "rotate", "removed", "--keep", "1h")
    first.start()
    until(lambda: list(keys(first)) == list(keys(second)) == ["kept"])
    assert not is_valid(first, removed) and not is_valid(second, removed)


def test_the_packed_key_store_opens(make_cluster, tmp_path):
    """Format 1: the key ana, the tombstone of bob, and a purge."""
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/register-1.tar.gz", "-C", tmp_path], check=True)
    node = make_cluster(0).add(disk=tmp_path)
    assert list(keys(node)) == ["ana"]
    node.cli("keys", "add", "bob")
    assert list(keys(node)) == ["ana", "bob"]
