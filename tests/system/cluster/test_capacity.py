# SPDX-License-Identifier: Apache-2.0
"""A node's share of the ring follows its cache capacity."""

import os

from support.nodes import Cluster, report, until


def test_added_and_drained_directories_change_the_share(larder_on, minio, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(lambda mounts, **options: larder_on(minio, mounts, **options), key, {"lake": f"s3://{minio.bucket()}"})
    first = cluster.add()
    cluster.add()
    cluster.agree()
    own = report(first)[0]["id"]

    def all_see(gib, share):
        rows = [it for node in cluster.nodes for it in report(node) if it["id"] == own]
        return all(it["capacity_bytes"] == gib << 30 and abs(it["share"] - share) < 20 for it in rows)

    until(lambda: all_see(1, 500))
    first.cli("cache", "add", f"{tmp_path}/second:3GiB")
    until(lambda: all_see(4, 800))
    if "LARDER_TEST_FULL" in os.environ:
        first.cli("cache", "drain", first.cache)
        until(lambda: all_see(3, 750))
    warnings = [text for node in cluster.nodes for it in report(node) for text in it.get("differs", [])]
    assert warnings == []
