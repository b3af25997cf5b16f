# SPDX-License-Identifier: Apache-2.0
"""In a full cache, pins, shares and hot files keep their room, and new data gets in."""

import os
import random

import pytest
from support.harness import until
from support.idle import until_idle
from support.named_keys import client, pair_of

KIB, MIB = 1 << 10, 1 << 20


@pytest.fixture
def fill(origin, bucket):
    def put(directory, count, size=MIB // 2):
        keys = [f"{directory}/{it:03}" for it in range(count)]
        for key in keys:
            origin.s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(size))
        return keys

    return put


@pytest.fixture
def start(make_larder, bucket, proxy):
    def started(rules=""):
        node = make_larder({"lake": f"s3://{bucket}"}, capacity="32MiB", config=rules, writable=["lake"])
        node.start()
        return node

    return started


def read(node, keys, s3=None, **more):
    for key in keys:
        assert (s3 or node.s3).get_object(Bucket="lake", Key=key, **more)["Body"].read()
    until_idle(node)


def shuffled(keys):
    return random.Random(2).sample(keys, len(keys))


def prefetched(node):
    return node.metric("larder_prefetch_fetched_bytes_total", predictor="siblings")


def team(node, name, *options):
    return client(node, pair_of(node.cli("--json", "keys", "add", name, *options)))


@pytest.mark.parametrize("change", ["replaced", "grown"])
def test_a_pin_keeps_its_files_beside_one_that_changes(start, fill, proxy, origin, bucket, change):
    node, model, features = start(), fill("model", 16), fill("features/0", 20)
    node.cli("load", "/lake/model", "--pin")
    node.cli("load", "/lake/features", "--pin")
    for night in "123":
        for key in features if change == "replaced" else []:
            origin.s3.delete_object(Bucket=bucket, Key=key)
        read(node, features := fill(f"features/{night}", 20))
    read(node, fill("other", 70))
    proxy.reset()
    read(node, model)
    assert proxy.bytes() < MIB // 2


def test_a_first_epoch_is_prefetched_into_a_full_cache(start, fill, proxy):
    node, old, keys = start(), fill("old", 70), shuffled(fill("new", 300, 32 * KIB))
    read(node, old)
    proxy.reset()
    read(node, keys[:60])
    before = proxy.requests()
    read(node, keys[60:])
    assert before > 280 and proxy.requests() < before + 10


@pytest.mark.parametrize(("kind", "count"), [("pinned", 300), ("shared", 300), ("hot", 100), ("read once", 34)])
def test_a_guess_leaves_other_data_its_room(start, fill, proxy, kind, count):
    """The kept files and the tree each fit into the cache, but not together."""
    node, kept, keys = start(), fill("kept", 40), shuffled(fill("tree", 300, 64 * KIB))
    s3 = team(node, "vision", "--read", "/lake/kept", "--share", "24MiB") if kind == "shared" else None
    if kind == "pinned":
        node.cli("load", "/lake/kept", "--pin")
    read(node, kept * (3 if kind == "hot" else 1), s3)
    proxy.reset()
    read(node, keys[:count])
    assert proxy.bytes() < 1.1 * count * 64 * KIB
    proxy.reset()
    read(node, kept, s3)
    assert proxy.bytes() < MIB


@pytest.mark.parametrize("size", [4 * KIB, 2 * MIB])
def test_a_scan_over_s3_gets_its_next_files_and_no_others(make_larder, bucket, fill, proxy, size):
    node, keys = make_larder({"lake": f"s3://{bucket}"}, capacity="1GiB"), fill("set", 100, size)[::2]
    node.start()
    node.settle()
    proxy.reset()
    for key in keys[:40]:
        read(node, [key])
    assert prefetched(node) >= 8 * size
    read(node, keys[40:])
    assert proxy.requests() == len(keys) + 1, "one listing"


def test_a_scan_across_small_directories_fetches_nothing_that_its_key_may_not_read(start, fill, proxy):
    node, directories = start(), [fill(f"set/{it:02}", 4, 4 * KIB) for it in range(14)]
    rights = [word for it in range(13) for word in ("--read", f"/lake/set/{it:02}")]
    s3 = team(node, "vision", *rights)
    for keys in directories[:12]:
        read(node, keys, s3)
    log = proxy.log.read_text()
    assert "set/12/003" in log and "set/13/0" not in log


def test_writes_spare_hot_files(start, fill, proxy):
    node, hot = start(), fill("hot", 100, 128 * KIB)
    read(node, hot * 4)
    for at in range(40):
        node.s3.put_object(Bucket="lake", Key=f"checkpoints/{at}", Body=bytes(2 * MIB))
    until_idle(node)
    proxy.reset()
    read(node, hot)
    assert proxy.bytes() <= 2 * 128 * KIB + KIB


def test_a_rule_leaves_the_share_and_the_quota_around_it_in_force(start, fill):
    rules = '[[rules]]\npath = "/lake/logs"\nquota = "4MiB"\n'
    rules += "".join(f'[[rules]]\npath = "/lake/{it}"\nprefetch = false\n' for it in ("logs/old", "team"))
    node = start(rules)
    read(node, fill("logs/old", 20))
    read(node, fill("team", 30), team(node, "vision", "--read", "/lake/team", "--share", "4MiB"))
    until(lambda: node.metric("larder_pages_resident_bytes") <= 9 * MIB)
    warnings = node.cli("config", "check", node.directory / "larder.toml").stderr
    assert "rule /lake/logs/old now inherits quota from /lake/logs" in warnings
    assert "rule /lake/team now leaves the shares of keys in force" in warnings


def test_a_rule_that_does_not_inherit_keeps_its_earlier_meaning(start, fill):
    node = start('[[rules]]\npath = "/lake/logs"\nquota = "4MiB"\n[[rules]]\npath = "/lake/logs/old"\nprefetch = false\ninherit = false\n')
    read(node, fill("logs/old", 20))
    assert node.metric("larder_pages_resident_bytes") >= 10 * MIB
    assert "inherit" not in node.cli("config", "check", node.directory / "larder.toml").stderr


def test_prefetching_fetches_nothing_that_a_key_may_not_read(start, fill, proxy):
    node, allowed = start(), fill("set/a", 100, 4 * KIB) + fill("set/c", 100, 4 * KIB)
    fill("set/b", 100, 4 * KIB)
    read(node, shuffled(allowed)[:100], team(node, "vision", "--read", "/lake/set/a", "--read", "/lake/set/c"))
    assert prefetched(node) > 0 and "set/b/0" not in proxy.log.read_text()


def test_headers_load_no_files(start, fill, proxy):
    node, photos = start(), fill("photos", 60, 300 * KIB)
    read(node, shuffled(photos), Range="bytes=0-2047")
    assert proxy.bytes() < 60 * 64 * KIB


@pytest.mark.parametrize(("rule", "is_prefetched"), [("", False), ('[[rules]]\npath = "/lake"\nprefetch = true\n', True)])
def test_nothing_is_prefetched_where_bytes_are_charged_unless_a_rule_asks(make_larder, fill, bucket, proxy, rule, is_prefetched):
    node = make_larder({}, config=f'{rule}[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nprice_per_gib = 0.09\n')
    node.start()
    read(node, shuffled(fill("set", 100, 4 * KIB))[:50])
    assert (prefetched(node) > 0) == is_prefetched


def test_credentials_that_may_not_list_still_read(start, fill, proxy):
    keys = fill("set", 40, 4 * KIB)
    denial = {"status": {"code": 403, "body": "<Error><Code>AccessDenied</Code></Error>"}}
    proxy.faults({"match": {"path_contains": "list-type"}, "action": denial})
    node = start()
    node.settle()
    read(node, shuffled(keys))
    assert node.process.poll() is None
