# SPDX-License-Identifier: Apache-2.0
"""Hits, bytes, requests and money saved, compared with what the proxy before the store counted."""

import json
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import until
from support.idle import until_idle
from support.overviews import api, own

KIB, MIB = 1 << 10, 1 << 20
# Each request and each byte costs one. It continues the table of the cluster's last mount.
SETTINGS = """freshness = "1h"
price_per_million_requests = 1_000_000
price_per_gib = 1_073_741_824
[fuse]
passthrough = "off"
"""
# The figures of the history by their names in `larder status`.
FIELDS = {"reads": "reads", "hits": "reads_hit", "saved_bytes": "cache_read_bytes", "saved_requests": "avoided_requests",
          "saved_cost": "cost_avoided", "store_requests": "store_requests", "store_bytes": "store_read_bytes", "cost": "cost"}


class Scene:
    """One node or three over one bucket."""

    def __init__(self, nodes, origin, bucket, proxy):
        self.nodes, self.origin, self.bucket, self.proxy = nodes, origin, bucket, proxy
        self.first, self.last = nodes[0], nodes[-1]
        self.random, self.bodies = random.Random(39), {}
        self.before = self.figures()

    def put(self, prefix, count, length):
        keys = [f"{prefix}/{at:03}" for at in range(count)]
        for key in keys:
            self.bodies[key] = self.random.randbytes(length)
            self.origin.s3.put_object(Bucket=self.bucket, Key=key, Body=self.bodies[key])
        return keys

    def get(self, node, key, start=None, end=None):
        part = {} if start is None else {"Range": f"bytes={start}-{end - 1}"}
        assert node.s3.get_object(Bucket="lake", Key=key, **part)["Body"].read() == self.bodies[key][start:end]

    def figures(self):
        overview = api(self.first, "overview?seconds=3600", own(self.first))
        rows = {name: sum(it[name] for it in overview["prefixes"]) for name in ("bytes", "missed_bytes")}
        return Counter({**overview["total"], **rows, "proxy_requests": self.proxy.requests(), "proxy_bytes": self.object_bytes()})

    def object_bytes(self):
        """What the store has sent apart from listings, by which Larder may revalidate files."""
        lines = self.proxy.log.read_text().split("\n")[:-1]
        return self.proxy.bytes() - sum(it["bytes"] for it in map(json.loads, lines) if "list-type=" in it["path"])

    def since(self, delivered=None):
        """The figures since the last call. A file on the mount reports its last reads after `close`."""
        if delivered:
            until(lambda: self.figures()["bytes"] - self.before["bytes"] >= delivered)
        before, self.before = self.before, self.figures()
        return Counter({name: value - before[name] for name, value in self.before.items()})

    def assert_all_views_agree(self):
        overview = api(self.first, "overview?seconds=3600", own(self.first))
        total = overview["total"]
        mounts = [json.loads(it.cli("--json", "status").stdout)["workers"][0]["mounts"][0] for it in self.nodes]
        for name, field in FIELDS.items():
            sums = [sum(it[field] for it in mounts), overview["mounts"][0]["figures"][name]]
            sums += [sum(it["figures"][name] for it in overview[part]) for part in ("steps", "nodes")]
            assert sums == pytest.approx([total[name]] * 4), name
        for table in ("prefixes", "keys", "clients"):
            assert sum(it["reads"] - it["misses"] for it in overview[table]) == total["hits"], table
            assert sum(it["bytes"] - it["missed_bytes"] for it in overview[table]) == total["saved_bytes"], table
        metric = lambda name, **labels: sum(it.metric(f"larder_{name}", **labels) for it in self.nodes)
        misses = metric("reads_total", outcome="miss") + metric("reads_total", outcome="part")
        assert (metric("reads_total"), misses) == (total["reads"], total["reads"] - total["hits"])
        assert metric("read_bytes_total", source="cache") == total["saved_bytes"]
        assert metric("store_cost_avoided") == pytest.approx(total["saved_cost"])
        assert total["store_requests"] == self.proxy.requests()


@pytest.fixture(params=[1, 3], ids=["one node", "three nodes"])
def scene(request, make_cluster, origin, bucket, proxy):
    cluster = make_cluster(0, mounted=True)
    cluster.more = SETTINGS
    for _ in range(request.param):
        cluster.add()
    cluster.agree()
    return Scene(cluster.nodes, origin, bucket, proxy)


def assert_exact(got, reads, hits, delivered):
    """Without a cache each read would be one request, and each delivered byte would come from the store."""
    assert (got["reads"], got["hits"], got["bytes"]) == (reads, hits, delivered)
    assert (got["store_requests"], got["store_bytes"]) == (got["proxy_requests"], got["proxy_bytes"])
    assert got["saved_bytes"] == delivered - got["proxy_bytes"]
    assert got["saved_requests"] == max(0, reads - got["proxy_requests"])
    assert got["saved_cost"] == pytest.approx(got["saved_requests"] + got["saved_bytes"])
    assert got["cost"] == pytest.approx(got["proxy_requests"] + got["proxy_bytes"])


def test_reads_by_s3_save_what_the_store_was_spared(scene):
    keys = scene.put("small", 12, 20_000) + scene.put("large", 6, MIB)
    size = sum(len(scene.bodies[key]) for key in keys)
    for node, hits in [(scene.first, 0), (scene.first, 18), (scene.last, 18), (scene.last, 18)]:
        for key in keys:
            scene.get(node, key)
        assert_exact(scene.since(), 18, hits, size)

    keys = scene.put("partly", 6, 512 * KIB)
    for key in keys:
        scene.get(scene.first, key, 0, 96 * KIB)
    assert_exact(scene.since(), 6, 0, 6 * 96 * KIB)
    for key in keys:
        scene.get(scene.last, key)
    got = scene.since()
    assert_exact(got, 6, 0, 6 * 512 * KIB)
    assert got["saved_bytes"] == 6 * 96 * KIB

    [key] = scene.put("ranges", 1, 4 * MIB)
    for hits in (0, 64):  # range after range, which Larder fetches ahead
        for start in range(0, 4 * MIB, 64 * KIB):
            scene.get(scene.first, key, start, start + 64 * KIB)
        got = scene.since()
        assert (got["reads"], got["hits"], got["saved_requests"]) == (64, hits, hits)
        assert got["saved_bytes"] == 4 * MIB - got["proxy_bytes"] == hits * 64 * KIB

    keys = scene.put("loaded", 6, 100_000)
    scene.first.cli("load", "/lake/loaded/")
    got = scene.since()
    assert (got["reads"], got["hits"], got["saved_bytes"], got["store_bytes"]) == (0, 0, 0, 600_000)
    for key in keys:
        scene.get(scene.last, key)
    assert_exact(scene.since(), 6, 6, 600_000)

    [key] = scene.put("shared", 1, 2 * MIB)
    scene.proxy.delay(delay_ms=200)
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda node: scene.get(node, key), (scene.nodes * 6)[:6]))
    got = scene.since()
    assert (got["reads"], got["saved_bytes"]) == (6, 12 * MIB - got["proxy_bytes"]) and got["hits"] < 6
    scene.assert_all_views_agree()


def test_read_ahead_on_the_mount_is_no_saving(scene):
    keys = scene.put("siblings", 30, 20_000) + scene.put("stream", 1, 12 * MIB)
    size = sum(len(scene.bodies[key]) for key in keys)
    for key in keys:
        assert (scene.first.fuse / "lake" / key).read_bytes() == scene.bodies[key]
    got = scene.since(size)
    assert (got["hits"], got["saved_bytes"], got["missed_bytes"], got["store_bytes"]) == (0, 0, size, size)
    for key in keys:
        scene.get(scene.last, key)
    until_idle(*scene.nodes)
    got = scene.since()
    assert (got["hits"], got["saved_bytes"], got["proxy_bytes"]) == (31, size, 0)

    keys = scene.put("warm", 1, 3 * MIB)
    scene.get(scene.first, keys[0])
    scene.since()
    assert (scene.last.fuse / "lake" / keys[0]).read_bytes() == scene.bodies[keys[0]]
    got = scene.since(3 * MIB)
    assert (got["hits"], got["saved_bytes"], got["store_bytes"]) == (got["reads"], 3 * MIB, 0)
    scene.assert_all_views_agree()
