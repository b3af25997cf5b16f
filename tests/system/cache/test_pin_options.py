# SPDX-License-Identifier: Apache-2.0
"""A pin combines with `--everywhere` and with `--as`."""

import os

import pytest
from support.idle import until_idle
from support.named_keys import client, pair_of
from support.nodes import report, until
from support.overviews import api, own
from support.snapshots import lines, refusal

MIB = 1 << 20


@pytest.fixture
def fill(origin, bucket):
    def put(directory, count):
        keys = [f"{directory}/{it}" for it in range(count)]
        for key in keys:
            origin.s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(MIB))
        return keys

    return put


def is_read_locally(cluster, node, keys, proxy):
    def received():
        return sum(it["read_bytes"] for it in report(node)) + proxy.bytes()

    until_idle(*cluster.nodes)
    before = received()
    for key in keys:
        cluster.read(node, key)
    return received() - before < MIB


def test_a_pin_on_every_node_survives_other_loads_and_reaches_a_new_node(make_cluster, fill, proxy):
    cluster, keys = make_cluster(2, capacity="32MiB"), fill("model", 12)
    first, second = cluster.nodes
    first.cli("load", "/lake/model", "--pin", "--everywhere")
    first.cli("load", "/lake/model", "--pin", "--for", "1h")
    assert second.cli("pins").stdout == "/lake/model on every node, 12 MiB, until it is released\n"
    fill("other", 14)
    assert "left for pins" in refusal(first, "load", "/lake/other", "--pin", "--everywhere")
    fill("large", 26)
    assert "left for pins" in refusal(first, "load", "/lake/large", "--pin")
    for directory in ("large", "other", "large"):
        second.cli("load", f"/lake/{directory}", "--everywhere", check=False)
    assert all(is_read_locally(cluster, it, keys, proxy) for it in cluster.nodes)

    third = cluster.add(cache_only=True)
    until(lambda: sum(it["resident_files"] for it in lines(third, "status")[0]["workers"][0]["rules"]) == len(keys), 90)


def test_a_pin_counts_against_the_share_of_its_team(make_cluster, fill):
    cluster = make_cluster(2, capacity="64MiB")
    first, second = cluster.nodes
    pair = pair_of(first.cli("--json", "keys", "add", "team", "--read", "/lake", "--share", "24MiB"))
    other = pair_of(first.cli("--json", "keys", "add", "other", "--write", "/lake", "--share", "1MiB"))
    first.cli("keys", "add", "unlimited", "--read", "/lake")
    fill("set", 16)
    rest = fill("rest", 20)
    assert "has no share" in refusal(first, "load", "/lake/set", "--pin", "--as", "unlimited")
    first.cli("load", "/lake/set", "--pin", "--as", "team")
    assert second.cli("pins").stdout == "/lake/set for team, 16 MiB, until it is released\n"
    assert "the 8 MiB that pins leave of the share of team" in refusal(second, "load", "/lake/rest", "--pin", "--as", "team")
    assert [api(first, "dataset?path=%2Flake%2Fset", it)["pins"][0].get("share") for it in (pair, other)] == ["team", None]

    def used():
        overview = api(first, "overview", own(first))
        return next(it["resident_bytes"] for it in overview["rules"] if it["path"] == "key team") / MIB

    assert list(api(first, "overview", own(first))["team_pins"]) == ["team"]
    assert used() == pytest.approx(16, abs=0.1)
    for key in rest:
        client(second, pair).get_object(Bucket="lake", Key=key)["Body"].read()
    until_idle(first, second)
    until(lambda: 16 < used() <= 24.1)
    second.cli("explain", "/lake/set", "--warm")
    second.cli("pins", "--release", "/lake/set")
    until(lambda: used() <= 8.1)
