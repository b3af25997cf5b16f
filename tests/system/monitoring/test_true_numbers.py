# SPDX-License-Identifier: Apache-2.0
"""Everything that Larder says about reads and jobs, against the proxy before the store."""

import collections
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import call, until

LENGTH = 100_000


def document(node, *words):
    return json.loads(node.cli(*words, "--json").stdout.splitlines()[-1])


@pytest.fixture
def keys(origin, bucket):
    names = [f"{directory}/{it}" for directory in ("loaded", "cold") for it in range(12)]
    for key in names:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(LENGTH))
    return names


def read(node, key):
    reply = node.s3.get_object(Bucket="lake", Key=key)
    assert len(reply["Body"].read()) == LENGTH
    return reply["ResponseMetadata"]["HTTPHeaders"]["x-larder-cache"]


def test_every_report_of_a_mixed_workload_agrees_with_the_store(make_cluster, keys, proxy, tmp_path):
    def sent():
        return sum(it["bytes"] for it in map(json.loads, proxy.log.read_text().splitlines()) if re.search(r"/\d+$", it["path"]))

    def logged():
        entries = [json.loads(it) for log in tmp_path.glob("access-*") for it in log.read_text().splitlines()]
        return collections.Counter(it["cache"] for it in entries if it.get("bytes_sent") == LENGTH)

    cluster = make_cluster(0, mounted=True)
    for at in range(3):
        cluster.more = f'[access_log]\nfile = "{tmp_path}/access-{at}"'
        cluster.add()
    cluster.agree()
    one, two, three = cluster.nodes
    assert document(one, "load", "/lake/loaded")["bytes_fetched"] == 12 * LENGTH
    assert document(two, "explain", "/lake")["dataset"]["load_bytes"] == 12 * LENGTH
    headers = collections.Counter(read(node, key) for node in (one, two) for key in keys)
    assert headers == {it: sum(node.metric("larder_reads_total", outcome=it) for node in cluster.nodes) for it in headers}
    assert all((three.fuse / "lake" / key).read_bytes() for key in keys)
    until(lambda: sent() == 24 * LENGTH and logged().total() == 72)
    assert (headers["miss"], logged()["miss"], logged()["part"]) == (12, 12, 0)
    mounts = [document(it, "status")["workers"][0]["mounts"][0] for it in cluster.nodes]
    assert sum(it["reads"] - it["reads_hit"] for it in mounts) == 12
    top, dashboard = document(three, "top"), json.loads(call(f"{two.http}/api/v1/overview"))["total"]
    assert (dashboard["reads"] - dashboard["hits"], dashboard["store_bytes"]) == (12, sent())
    assert {it["name"]: it["missed_bytes"] for it in top["prefixes"]} == {"/lake/cold/": 12 * LENGTH, "/lake/loaded/": 0}
    assert sum(it["misses"] for it in top["teams"].values()) == 12
    one.cli("leave"), one.process.wait()
    until(lambda: two.cli("top", check=False).returncode == 0)
    assert document(two, "status", "--since", "1h")["total"]["reads"] == dashboard["reads"]


def test_a_slow_store_is_named_although_a_peer_has_waited_for_it(make_cluster, keys, proxy):
    cluster = make_cluster(1)
    node = cluster.add(cache_only=True)
    cluster.agree()
    proxy.faults({"match": {"path_contains": keys[0]}, "action": {"delay": {"ms": 4_000}}})
    with ThreadPoolExecutor() as pool:
        pool.submit(read, node, keys[0])
        until(lambda: node.metric("larder_requests_waiting", on="store"))
    until(lambda: any(it["waited"].get("store", 0) > 3.9 for it in document(node, "top")["teams"].values()))


def test_the_wait_of_a_lookup_on_the_mount_is_counted(mounted, keys, proxy):
    proxy.faults({"match": {"path_contains": keys[0]}, "action": {"delay": {"ms": 2_000}}})
    (mounted.fuse / "lake" / keys[0]).stat()
    until(lambda: any(it["waited"].get("store", 0) > 1.9 for it in document(mounted, "top")["teams"].values()))


@pytest.mark.parametrize("words", [["cp", "-r", "/lake/cold", "/lake/copy"], ["rm", "-r", "/lake/cold"]])
def test_a_job_says_why_it_retries_and_keeps_its_counts_over_a_crash(writable, keys, proxy, words):
    proxy.faults({"match": {"path_contains": "/7"}, "action": {"status": {"code": 503}}})
    job = writable.cli(*words, "--detach").stdout.strip()
    until(lambda: "retrying" in (it := document(writable, "jobs", job)).get("waiting", "") and it["tally"]["files"])
    writable.crash(), proxy.faults(), writable.start()
    writable.cli("jobs", job, "--follow")
    assert document(writable, "jobs", job)["tally"]["files"] == 12


def test_a_node_that_has_just_joined_is_no_error(make_cluster):
    cluster = make_cluster(2)
    for node in (cluster.add(), *cluster.nodes):
        assert "error" not in node.cli("status").stdout
