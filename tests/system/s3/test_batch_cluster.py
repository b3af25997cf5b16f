# SPDX-License-Identifier: Apache-2.0
"""Batch reads in a cluster: few requests to each peer, and one to the store for each file."""

import os
import signal
import types

import pytest
from support.batches import Failed, ask, post, put_all, read, results
from support.harness import FULL, Proxy, until
from support.nodes import Cluster


@pytest.fixture
def site(minio, larder_on, tmp_path):
    bucket, proxy = minio.bucket(), Proxy(minio.url, tmp_path / "requests.log")
    (key := tmp_path / "key").write_text("k" * 64)
    make = lambda mounts, **options: larder_on(minio, mounts, environment={"AWS_ENDPOINT_URL": proxy.url}, **options)
    cluster = Cluster(make, key, {"lake": f"s3://{bucket}"})

    def plant(prefix, sizes):
        files = {f"{prefix}/{at}": os.urandom(size) for at, size in enumerate(sizes)}
        put_all(minio, bucket, files)
        proxy.reset()
        return {f"/lake/{key}": data for key, data in files.items()}

    yield types.SimpleNamespace(cluster=cluster, proxy=proxy, plant=plant)
    proxy.stop()
    minio.empty(bucket)


def start(cluster, count):
    nodes = [cluster.add() for _ in range(count)]
    cluster.agree()
    until(lambda: len(ask(nodes[0], "v1/info", {})["nodes"]) == count - 1)
    return nodes


def requests_from_peers(nodes):
    name = "larder_request_duration_seconds_count"
    return sum(node.metric(name, face="peer") for node in nodes)


def test_three_nodes(site):
    first, *others = start(site.cluster, 3)
    assert sorted(ask(first, "v1/info", {})["nodes"]) == sorted(node.url for node in others)
    # One by one, the files take about 120 requests in every round. How often a group is split
    # depends on the scheduler, so a round with many splits is repeated with other files.
    counts = []
    while len(counts) < 4 and min(counts, default=120) >= 40:
        files, before = site.plant(f"small{len(counts)}", [100 << 10] * 60), requests_from_peers(others)
        assert read(first, list(files)) == list(files.values())
        assert site.proxy.requests() == len(files)
        until(lambda before=before: requests_from_peers(others) > before)
        counts.append(requests_from_peers(others) - before)
    assert counts[-1] < 40, counts
    assert read(others[0], list(files)) == list(files.values())
    assert site.proxy.bytes() == len(files) * (100 << 10)

    files = site.plant("mixed", [0, 1, 70_000, 262_144, 262_145, 2 << 20] * 3)
    ranges = [{"path": path, "offset": len(data) // 2, "length": 50_000} for path, data in files.items()]
    expected = [data[len(data) // 2:][:50_000] for data in files.values()]
    assert read(first, [*ranges, "/lake/absent", *files]) == [*expected, Failed(404, "NoSuchKey"), *files.values()]

    files = site.plant("announced", [100 << 10] * 20)
    ask(first, "v1/prefetch", {"entries": list(files)})
    until(lambda: site.proxy.requests() >= len(files))
    assert read(first, list(files)) == list(files.values())
    assert site.proxy.requests() == len(files)


@FULL
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_a_peer_that_fails_during_a_batch_costs_no_entry(site, how):
    first, victim, _ = start(site.cluster, 3)
    files = site.plant("small", [100 << 10] * 300)
    site.proxy.delay(delay_ms=200)
    try:
        with post(first, "v1/read", {"entries": list(files)}) as reply:
            found = results(reply)
            head = next(found)
            victim.process.send_signal(how)
            assert [it.data for it in [head, *found]] == list(files.values())
    finally:
        victim.kill()
