# SPDX-License-Identifier: Apache-2.0
"""The data of the dashboard's graphs, compared with what the nodes export to Prometheus."""

import collections
import re
import subprocess
import time

import pytest
from support.harness import ROOT, call, until
from support.named_keys import client, get
from support.overviews import api, own


def buckets(nodes, label=""):
    """The cumulative S3 latency buckets of the nodes' metrics that have the label, summed."""
    sums = collections.Counter()
    for node in nodes:
        for labels, count in re.findall(r"(?m)^larder_request_duration_seconds_bucket\{(.*)\} (\d+)", call(f"{node.http}/metrics")):
            if 'face="s3"' in labels and label in labels:
                sums[float(re.search(r'\ble="([^"]+)"', labels)[1])] += int(count)
    return sorted(sums.items())


def percentiles(cumulative):
    """As Prometheus documents `histogram_quantile`."""
    def quantile(rank):
        pairs = zip([(0, 0), *cumulative], cumulative, strict=False)
        return next(low + (high - low) * (rank - below) / (upto - below) for (low, below), (high, upto) in pairs if upto >= rank)

    requests = cumulative[-1][1]
    return {"requests": requests, **{f"p{it}": quantile(requests * it / 100) for it in (50, 90, 99)}}


def total(node, query=""):
    return api(node, f"overview?{query}seconds=900")["timeline"]["total"]


def test_percentiles_of_a_cluster_and_of_each_node_match_the_metrics(make_cluster, origin, bucket, proxy):
    fast, slow = nodes = make_cluster(2).nodes
    for key in "abcd":
        origin.s3.put_object(Bucket=bucket, Key=key, Body=bytes(1_000))
    assert get(fast.s3, "a") == bytes(1_000)
    # Until the page is cached, a read joins the fetch and is no hit.
    until(lambda: fast.metric("larder_pages_filled_total") == 1)
    assert all(get(fast.s3, "a") == bytes(1_000) for _ in range(59))
    proxy.delay(delay_ms=300)
    assert all(get(slow.s3, key) == bytes(1_000) for key in "bcd")
    until(lambda: buckets(nodes)[-1][1] == 63)
    whole = total(fast)
    assert whole["latency"]["s3"] == pytest.approx(percentiles(buckets(nodes)))
    assert whole["bytes"] == {"cache": 59_000, "store": 4_000} and whole["errors"] == {}
    assert whole["read_latency"]["hit"]["requests"] == 59
    assert whole["read_latency"]["hit"] == pytest.approx(percentiles(buckets(nodes, 'outcome="hit"')))
    assert sum(it["requests"] for it in whole["read_latency"].values()) == 63
    for node, told in zip(nodes, api(fast, "overview")["nodes"], strict=True):
        expected = pytest.approx(percentiles(buckets([node])))
        assert told["activity"]["latency"]["s3"] == expected
        assert all(total(fast, f"node={told[it]}&")["latency"]["s3"] == expected for it in ("id", "address"))
    assert api(fast, "overview?node=gone") == 404


def test_failures_and_denials_are_errors_and_outlast_a_restart(larder, origin, bucket, proxy):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    assert get(larder.s3, "missing") == "NoSuchKey"
    assert get(client(larder, {**own(larder), "SecretAccessKey": "wrong"}), "a") == "SignatureDoesNotMatch"
    assert total(larder)["errors"] == {"denied": 1}
    proxy.faults({"match": {}, "action": {"status": {"code": 500, "body": ""}}})
    assert get(larder.s3, "a") != b"a"
    until(lambda: "s3" in total(larder)["errors"])
    proxy.faults()
    before = total(larder)
    assert before["errors"]["store"] >= before["errors"]["s3"] == 1
    larder.stop()
    larder.start()
    until(lambda: "s3" in total(larder)["latency"])
    assert all(total(larder)[it]["s3"] == before[it]["s3"] for it in ("latency", "errors"))


def test_stored_activity_opens_and_downtime_is_a_gap(make_larder, bucket, tmp_path):
    """The packed node served 20 reads of 1,000 bytes, was idle, was stopped for 25 seconds, and ran again."""
    larder = make_larder({"lake": f"s3://{bucket}"})
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/history-2.tar.gz", "-C", tmp_path], check=True)
    (larder.state / "history").mkdir(parents=True)
    files = {int(it.stem[3:]): it for it in tmp_path.glob("history/10-*")}
    shift = int(time.time()) // 10 * 10 - 300 - min(files)
    for start, file in files.items():
        file.rename(larder.state / f"history/10-{start + shift}.json")
    larder.start()
    until(lambda: total(larder)["bytes"])
    timeline = api(larder, "overview?seconds=900")["timeline"]
    assert timeline["total"]["bytes"] == {"cache": 19_000, "store": 1_000}
    assert timeline["total"]["latency"]["s3"]["requests"] == 20
    packed = [it for it in timeline["points"] if min(files) <= it["at"] // 1000 - shift <= max(files)]
    shape = "".join("r" if it["bytes_per_second"] else "i" if it["nodes"] else "-" for it in packed)
    assert re.fullmatch("r+i+-+i+", shape), shape
