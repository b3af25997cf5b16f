# SPDX-License-Identifier: Apache-2.0
"""Listings through the cluster."""

from concurrent.futures import ThreadPoolExecutor

from support.stores import mount


def names(node):
    return [it["Key"] for it in node.s3.list_objects_v2(Bucket="lake", Prefix="t/")["Contents"]]


def test_all_nodes_share_a_listing_and_miss_no_write(make_cluster, origin, bucket, proxy):
    cluster = make_cluster(0)
    cluster.more = mount(f"s3://{bucket}", shared=True, writable=True, freshness="10m")
    nodes = [cluster.add({}) for _ in range(4)]
    cluster.agree()
    origin.s3.put_object(Bucket=bucket, Key="t/a", Body=b"")
    proxy.delay(delay_ms=300)
    proxy.reset()
    assert list(ThreadPoolExecutor(4).map(names, nodes)) == [["t/a"]] * 4 and proxy.requests() == 1
    proxy.delay(delay_ms=0)
    while nodes:
        nodes[0].s3.put_object(Bucket="lake", Key=f"t/{len(nodes)}", Body=b"")
        assert all(f"t/{len(nodes)}" in names(it) for it in nodes)
        nodes.pop().kill()
