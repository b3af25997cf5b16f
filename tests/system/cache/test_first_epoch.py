# SPDX-License-Identifier: Apache-2.0
"""Programs that work through a tree in any order have the rest of it loaded, within bounds."""

import os
import random

import pytest
from support.harness import until
from support.idle import until_idle
from support.table_site import Site

FILES = {f"train/{at % 8}/{at:03}": at.to_bytes(2, "big") * 3000 for at in range(200)}
ORDER = random.Random(3).sample(list(FILES), len(FILES))


@pytest.fixture
def site(minio, larder_on, tmp_path):
    made = Site(minio, larder_on, tmp_path)
    for key, content in {**FILES, "other/unread": bytes(1 << 20)}.items():
        made.put(key, content)
    yield made
    made.proxy.stop()


def read(node, keys, front_end):
    for key in keys:
        body = node.s3.get_object(Bucket="lake", Key=key)["Body"] if front_end == "s3" else (node.fuse / "lake" / key).open("rb")
        with body:
            assert body.read() == FILES[key]


def prefetched(nodes):
    return sum(it.metric("larder_prefetch_fetched_bytes_total", predictor="siblings") for it in nodes) / 6000


def settled(node):
    """Returns the number of prefetched files, once it has stopped growing."""
    until_idle(node)
    return prefetched([node])


@pytest.mark.parametrize(("front_end", "is_writable"), [("mount", True), ("mount", False), ("s3", False)])
def test_a_shuffled_epoch_is_loaded_ahead_with_one_request_for_each_file(site, front_end, is_writable):
    node = site.node(writable=is_writable, freshness="10m")
    if front_end == "mount":
        assert sum(len(names) for _, _, names in os.walk(node.fuse / "lake/train")) == len(FILES)
    site.proxy.reset()
    read(node, ORDER[:45], front_end)
    assert settled(node) >= len(FILES) - 45
    read(node, ORDER[45:], front_end)
    # Over S3 the tree is listed, and a read can begin in the same instant as its load.
    assert site.proxy.requests() <= len(FILES) + 4
    assert site.proxy.bytes() < 1.2 * 6000 * len(FILES)


def test_a_reader_that_goes_from_package_to_package_gets_the_other_small_ones(site):
    packages = {f"lib/{name}": [f"lib/{name}/{it}.py" for it in range(8)] for name in random.Random(4).sample(range(30), 30)}
    for key in [key for keys in packages.values() for key in keys]:
        site.put(key, bytes(6000))
    for at in range(200):
        site.put(f"lib/archive/{at % 20}/{at}.py", b"unread")
    node = site.node(freshness="10m", writable=False)
    for package, keys in list(packages.items())[:6]:
        assert len(os.listdir(node.fuse / "lake" / package)) == 8
        assert all((node.fuse / "lake" / it).read_bytes() for it in random.Random(5).sample(keys, 8))
    assert settled(node) >= 24 * 8
    assert "/lib/archive/" not in site.proxy.log.read_text()


@pytest.mark.parametrize("order", ["by partition", "by size"])
def test_a_query_gets_none_of_the_partitions_that_it_has_pruned(site, order):
    """The files have no suffix, as Hive and Athena write them."""
    days = {day: [f"events/day={day}/{it:06}_0" for it in range(4)] for day in range(10, 100)}
    for key in [key for keys in days.values() for key in keys]:
        site.put(key, bytes(6000))
    node = site.node(freshness="10m")
    node.s3.list_objects_v2(Bucket="lake", Prefix="events/")
    wanted = [key for day in random.Random(6).sample(list(days), 24) for key in days[day]]
    if order == "by size":
        random.Random(7).shuffle(wanted)
    for key in wanted:
        assert node.s3.get_object(Bucket="lake", Key=key)["Body"].read()
        until_idle(node)
    assert prefetched([node]) <= len(wanted)
    assert site.proxy.bytes() < 1.5 * 6000 * len(wanted)


@pytest.mark.parametrize("readers", [1, 2])
def test_each_node_loads_its_share_whoever_reads(site, readers):
    nodes = site.cluster()
    for at, key in enumerate(ORDER[:110]):
        read(nodes[at % readers], [key], "mount")
    until(lambda: all(prefetched([it]) >= 10 for it in nodes))
    read(nodes[0], ORDER[110:], "mount")
    assert site.proxy.bytes() < 1.5 * 6000 * len(FILES)


def test_a_scan_of_a_tree_that_the_cluster_has_cached_lists_nothing(site):
    nodes = site.cluster()
    nodes[0].cli("load", "/lake/train")
    read(nodes[0], sorted(FILES), "s3")
    until_idle(*nodes)
    assert "start-after=train%2F" not in site.proxy.log.read_text()


def test_loading_stops_with_the_readers_and_after_a_purge(site):
    node = site.node()
    read(node, ORDER[:25], "s3")
    assert settled(node) > 0
    node.cli("purge", "/lake/train/")
    assert (loaded := settled(node)) <= (25 - 16) ** 2
    read(node, ORDER[25:38], "s3")
    assert settled(node) == loaded


@pytest.mark.parametrize("setting", ["prefetch = false", 'quota = "1MiB"'])
def test_a_rule_or_too_little_room_prevents_it(site, setting):
    node = site.node(settings=f'[[rules]]\npath = "/lake/train"\n{setting}\n')
    read(node, ORDER, "s3")
    assert settled(node) == 0
