# SPDX-License-Identifier: Apache-2.0
"""The mounts that a node has brought into a cluster belong to the cluster once that node is gone."""

import pytest
from support.harness import until
from support.nodes import others
from support.snapshots import lines, refusal


def mounts(node):
    return {it["name"]: it["settings"].get("freshness") for it in lines(node, "mount", "list")}


@pytest.mark.parametrize("departure", ["leave", "forget"])
def test_commands_change_the_mounts_after_their_node_has_gone(make_cluster, origin, bucket, departure):
    origin.s3.put_object(Bucket=bucket, Key="pond/a", Body=b"rows")
    cluster = make_cluster(0)
    first = cluster.add({"lake": f"s3://{bucket}", "pond": f"s3://{bucket}/pond"})
    second, third = cluster.add({}), cluster.add({})
    cluster.agree()
    assert "another node's configuration" in refusal(second, "mount", "set", "lake", "--set", "freshness=10m")
    if departure == "leave":
        first.cli("leave")
    else:
        first.kill()
        name = (first.state / "worker-id").read_text().strip()
        until(lambda: second.cli("forget", name, check=False).returncode == 0)
    until(lambda: others(second) == others(third) == ["ok"])
    assert not second.cli("mount", "set", "lake", "--set", "freshness=10m").stderr
    assert mounts(second) == mounts(third) == {"lake": "10m", "pond": None}
    third.cli("mount", "remove", "lake")
    second.stop(), second.start()
    assert mounts(second) == mounts(third) == {"pond": None}
    assert second.cli("cat", "/pond/a").stdout == "rows"
