# SPDX-License-Identifier: Apache-2.0
"""Thread pools and connections follow the machine and the network."""

import concurrent.futures
import json
import pathlib
import random

import pytest
from support.harness import Proxy, free_port
from support.nodes import others, report, until

MIB = 1 << 20


@pytest.mark.parametrize(("threads", "budget", "fill_threads"), [(2, "4GiB", 2), (16, "4GiB", 8), (16, "256MiB", 2)])
def test_pools_follow_the_threads_and_the_memory(make_larder, bucket, threads, budget, fill_threads):
    larder = make_larder({"lake": f"s3://{bucket}"}, config=f'threads = {threads}\nmemory_budget = "{budget}"')
    larder.start()
    tasks = pathlib.Path(f"/proc/{larder.process.pid}/task")
    until(lambda: [it.read_text() for it in tasks.glob("*/comm")].count("larder-fill\n") == fill_threads)


def test_a_large_budget_allows_more_requests(origin, bucket, proxy, make_larder):
    for number in range(160):
        origin.s3.put_object(Bucket=bucket, Key=f"file-{number}", Body=b"x")
    larder = make_larder({"lake": f"s3://{bucket}"}, config='threads = 8\nmemory_budget = "2GiB"')
    larder.start()
    proxy.faults({"match": {"method": "GET", "path_contains": "/file-"}, "action": {"delay": {"ms": 8000}}})
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        loading = pool.submit(larder.cli, "load", "/lake")
        until(lambda: proxy.stats()["in_flight"] > 128)
        loading.result()


def test_a_peer_behind_slow_connections_is_read_on_several(origin, bucket, make_larder, make_cluster, tmp_path):
    content = random.Random(3).randbytes(24 * MIB)
    origin.s3.put_object(Bucket=bucket, Key="large", Body=content)
    origin.s3.put_object(Bucket=bucket, Key="first", Body=content[: 6 * MIB])
    # The link tells requests apart by their paths.
    cluster = make_cluster(0, tls=False)
    port = free_port()
    link = Proxy(f"http://127.0.0.1:{port}", tmp_path / "link.log")
    try:
        link.faults({"match": {"path_contains": "/v1/piece"}, "action": {"slow": {"bytes_per_s": 4 * MIB}}})
        address = link.url.removeprefix("http://")
        config = f'[cluster]\nlisten = "127.0.0.1:{port}"\nadvertise = "{address}"\nkey_file = "{cluster.key}"\ntls = false\n'
        config += f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nshared = true'
        owner = make_larder({}, config=config)
        owner.start()
        owner.cli("load", "/lake")
        cluster.nodes, cluster.first = [owner], port
        reader = cluster.add(cache_only=True)
        until(lambda: others(reader) == ["ok"] and report(reader)[0]["share"] == 0)
        cluster.read(reader, "first")
        assert cluster.read(reader, "large") == content
        requests = [json.loads(line) for line in link.log.read_text().splitlines()]
        assert sum(it["path"] == "/v1/piece" and it["bytes"] > MIB for it in requests) >= 4
    finally:
        link.stop()
