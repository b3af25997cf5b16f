# SPDX-License-Identifier: Apache-2.0
"""Members that expire: machines that an autoscaler removes, and nodes that are only cut off."""

import errno
import json
import os

import pytest
from support.machines import Machines
from support.named_keys import allow, client, get, give
from support.nodes import Cluster, others, until
from support.stores import mount

EXPIRY = 'expire_after = "6s"\n'


def problems(node):
    return " ".join(it["detail"] for it in json.loads(node.cli("status", "--json").stdout)["problems"])


def test_commands_work_again_after_most_machines_have_been_replaced(make_larder, tmp_path):
    (tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    (tmp_path / "files").mkdir()
    cluster = Cluster(make_larder, tmp_path / "key", {})
    cluster.more = EXPIRY
    for _ in range(4):
        cluster.add()
    cluster.agree()
    for node in cluster.nodes[1:]:
        node.kill()
    new = cluster.add()
    until(lambda: others(new) == ["ok"] and others(cluster.nodes[0]) == ["ok"], 60)
    give(new, "team", [allow("s3:*")])
    new.cli("mount", "add", "files", f"file://{tmp_path}/files", "--shared")
    until(lambda: problems(new) == "")


def test_nodes_that_are_cut_off_refuse_keys_before_the_others_stop_waiting_for_them(tmp_path):
    """The side without the seed is the larger one."""
    (store := tmp_path / "store").mkdir()
    (store / "file").write_text("data")
    settings = EXPIRY + mount(f"file://{store}", shared=True, writable=True)
    with Machines(3) as machines, machines.cluster(tmp_path, settings, has_fuse=True) as (seed, *far):
        revoked, kept = [give(seed, name, [allow("s3:*")]) for name in ("revoked", "kept")]
        assert get(client(far[0], revoked), "file") == b"data"
        for number in (1, 2):
            machines.cut(0, number), machines.cut(number, 0)
        until(lambda: others(seed) == [], 60)
        seed.cli("keys", "remove", "revoked")
        assert [get(client(it, revoked), "file") for it in far] == ["AccessDenied"] * 2
        assert get(client(seed, kept), "file") == get(far[0].s3, "file") == b"data"
        assert "refuses named keys" in problems(far[0]) and "away" in others(far[0])
        with pytest.raises(OSError) as refused:
            os.rename(far[0].fuse / "lake/file", far[0].fuse / "lake/taken")
        assert refused.value.errno == errno.EIO

        far[1].stop()
        far[1].start()
        assert get(client(far[1], revoked), "file") == "AccessDenied"

        def has_resumed(node):
            is_honoured = get(client(node, kept), "file") == b"data"
            assert get(client(node, revoked), "file") != b"data"
            return is_honoured

        machines.heal()
        until(lambda: all(has_resumed(it) for it in far) and others(seed) == ["ok", "ok"])
        os.rename(far[0].fuse / "lake/file", far[0].fuse / "lake/taken")


def test_a_node_with_another_expiry_is_reported(make_larder, tmp_path):
    (tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(make_larder, tmp_path / "key", {})
    first = cluster.add()
    cluster.more = EXPIRY
    cluster.add()
    until(lambda: "another cluster.expire_after" in problems(first))
