# SPDX-License-Identifier: Apache-2.0
"""Cached files stay warm beyond their freshness: by listings, by a peer's answer, or by a rule."""

import contextlib
import json
import random
import time

import pytest
from botocore.exceptions import ClientError
from support.harness import until
from support.idle import until_idle
from support.table_site import Site

KEYS = [f"set/{at % 30}/{at}" for at in range(300)]
FRESHNESS_S = 3


@pytest.fixture
def site(minio, larder_on, tmp_path):
    made = Site(minio, larder_on, tmp_path)
    for key in KEYS:
        made.put(key, key.encode())
    yield made
    made.proxy.stop()


def read(node, key, front_end="s3"):
    if front_end == "mount":
        return (node.fuse / "lake" / key).read_bytes()
    return node.s3.get_object(Bucket="lake", Key=key)["Body"].read()


def epoch(node, front_end="s3"):
    assert all(read(node, it, front_end) == it.encode() for it in random.Random(1).sample(KEYS, len(KEYS)))


def requests_for(node, cause, **labels):
    return node.metric("larder_store_requests_by_cause_total", cause=cause, **labels)


def let_expire():
    time.sleep(FRESHNESS_S + 0.1)


@pytest.mark.parametrize("front_end", ["s3", "mount"])
def test_an_epoch_over_expired_files_is_revalidated_by_listing(site, front_end):
    node = site.node(freshness=f"{FRESHNESS_S}s", writable=False)
    node.cli("load", "/lake/set")
    let_expire()
    site.proxy.reset()
    epoch(node, front_end)
    assert site.proxy.requests() < len(KEYS) / 3
    assert requests_for(node, "revalidation", operation="list") > 0
    assert requests_for(node, "job") >= len(KEYS)


def test_a_flat_listing_renews_the_directories_of_a_writable_mount(site):
    node = site.node(freshness=f"{FRESHNESS_S}s")
    node.cli("load", "/lake/set")

    def read_for(seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            read(node, random.choice(KEYS), "mount")

    read_for(FRESHNESS_S + 1)
    site.proxy.reset()
    before = (node.fuse / "lake/set/7").stat().st_mtime
    site.put("set/7/new", b"new")
    read_for(2 * FRESHNESS_S)
    # Each of the 30 directories would be listed twice.
    assert site.proxy.requests() < 30
    assert (node.fuse / "lake/set/7").stat().st_mtime > before
    assert "new" in [it.name for it in (node.fuse / "lake/set/7").iterdir()]


def test_known_paths_on_the_mount_need_no_listing_of_their_directories(site):
    node = site.node(freshness=f"{FRESHNESS_S}s", writable=False)
    assert all(read(node, it, "mount") for it in KEYS[:3])
    let_expire()
    listings = node.metric("larder_store_requests_total", operation="list")
    assert all(read(node, it, "mount") == it.encode() for it in KEYS[:3])
    assert node.metric("larder_store_requests_total", operation="list") == listings
    site.server.s3.delete_object(Bucket=site.bucket, Key=KEYS[1])
    for key in KEYS[2::30]:
        site.server.s3.delete_object(Bucket=site.bucket, Key=key)
    let_expire()
    assert [(node.fuse / f"lake/set/{it}").is_dir() for it in range(3)] == [True, True, False]


def test_a_listing_shows_changes_in_time_and_stops_with_the_readers(site):
    node = site.node(freshness=f"{FRESHNESS_S}s")
    node.cli("load", "/lake/set")
    let_expire()
    epoch(node)
    site.put(KEYS[0], b"changed")
    site.server.s3.delete_object(Bucket=site.bucket, Key=KEYS[1])
    deadline = time.monotonic() + FRESHNESS_S
    while time.monotonic() < deadline:
        read(node, random.choice(KEYS[2:]))
    assert read(node, KEYS[0]) == b"changed"
    with pytest.raises(node.s3.exceptions.NoSuchKey):
        read(node, KEYS[1])
    until_idle(node)
    site.proxy.reset()
    let_expire()
    assert site.proxy.requests() == 0


@pytest.mark.parametrize("front_end", ["s3", "mount"])
def test_a_denial_at_the_store_reaches_files_that_are_read_often(site, front_end):
    node = site.node(freshness=f"{FRESHNESS_S}s", writable=False)
    node.cli("load", "/lake/set")
    denied = KEYS[7::30]

    def readable():
        """Lists the files, as a query does, and counts those that can be read."""
        node.s3.list_objects_v2(Bucket="lake", Prefix="set/7/")
        count = 0
        for key in denied:
            with contextlib.suppress(ClientError, PermissionError):
                count += bool(read(node, key, front_end))
        return count

    assert readable() == len(denied)
    site.proxy.faults({"match": {"path_contains": "/set/7/"}, "action": {"status": {"code": 403}}})
    until(lambda: readable() == 0)
    assert read(node, KEYS[0], front_end) == KEYS[0].encode()
    site.proxy.faults()
    assert readable() == len(denied)


def test_a_node_accepts_the_fresh_answer_of_a_peer(site):
    one, two = site.cluster()
    assert all(read(one, it) for it in KEYS[:14])
    until_idle(one, two)
    site.proxy.reset()
    assert all(read(two, it) == it.encode() for it in KEYS[:14])
    assert site.proxy.requests() == 0


def test_a_load_sets_the_freshness_of_its_directory(site):
    node = site.node(freshness=f"{FRESHNESS_S}s")
    site.put("other", b"old")
    assert "larder load /lake/set --freshness immutable" in node.cli("explain", "/lake/set").stdout
    node.cli("rules", "set", "/lake/set", "--priority", "high")
    node.cli("load", "/lake/set", "--freshness", "immutable")
    assert read(node, "other") == b"old"
    site.put("other", b"new")
    let_expire()
    site.proxy.reset()
    epoch(node)
    assert site.proxy.requests() == 0 and read(node, "other") == b"new"
    assert "--freshness" not in node.cli("explain", "/lake/set").stdout
    [rule] = map(json.loads, node.cli("rules", "--json").stdout.splitlines())
    assert rule["priority"] == "high"
    # A change through Larder shows at once, and one at the store after another load.
    node.s3.put_object(Bucket="lake", Key=KEYS[0], Body=b"written")
    site.put(KEYS[1], b"changed")
    node.cli("load", "/lake/set")
    assert [read(node, it) for it in KEYS[:2]] == [b"written", b"changed"]


def test_an_immutable_dataset_costs_no_request_on_any_node_until_it_is_loaded_again(make_cluster, origin, bucket, proxy):
    for key in KEYS[:40]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"old")
    cluster = make_cluster(0)
    cluster.more = f'freshness = "{FRESHNESS_S}s"'
    nodes = [cluster.add(), cluster.add()]
    cluster.agree()
    nodes[0].cli("load", "/lake/set", "--freshness", "immutable")
    let_expire()
    proxy.reset()
    assert {read(node, it) for node in nodes for it in KEYS[:40]} == {b"old"}
    assert proxy.requests() == 0
    for key in KEYS[:20]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"new")
    for key in KEYS[20:40]:
        origin.s3.delete_object(Bucket=bucket, Key=key)
    nodes[0].cli("load", "/lake/set")
    let_expire()
    for node in nodes:
        assert {read(node, it) for it in KEYS[:20]} == {b"new"}
        for key in KEYS[20:40]:
            with pytest.raises(node.s3.exceptions.NoSuchKey):
                read(node, key)


def test_a_load_that_fails_sets_no_rule(site):
    node = site.node()
    node.cli("rules", "set", "/lake/set", "--freshness", "5s")
    before = node.cli("rules").stdout
    for arguments in (["/lake/typo"], ["/lake/set", "--zone", "nowhere"]):
        assert node.cli("load", *arguments, "--freshness", "immutable", check=False).returncode != 0
    assert node.cli("rules").stdout == before


def test_a_longer_freshness_does_not_revive_expired_metadata(site):
    node = site.node(freshness=f"{FRESHNESS_S}s")
    assert read(node, KEYS[0]) == KEYS[0].encode()
    site.put(KEYS[0], b"changed")
    let_expire()
    node.cli("rules", "set", "/lake/set", "--freshness", "immutable")
    assert read(node, KEYS[0]) == b"changed"


def test_a_rule_shortens_the_freshness_and_keeps_files_readable_in_an_outage(site):
    node = site.node(settings='[[rules]]\npath = "/lake/set/0"\nfreshness = "always"\n[[rules]]\npath = "/lake/set/1"\nfreshness = "1s"\nstale_if_error = "1h"\n')
    assert all(read(node, it) for it in KEYS[:3])
    for key in KEYS[:3]:
        site.put(key, b"changed")
    assert read(node, KEYS[0]) == read(node, KEYS[0], "mount") == b"changed"
    until(lambda: read(node, KEYS[1]) == b"changed")
    assert read(node, KEYS[2]) == KEYS[2].encode()
    site.proxy.faults({"action": {"status": {"code": 500}}})
    until(lambda: node.s3.get_object(Bucket="lake", Key=KEYS[1])["ResponseMetadata"]["HTTPHeaders"]["x-larder-cache"] == "stale")


def test_status_shows_the_bill_by_cause_and_savings_after_expenses(site):
    node = site.node(freshness=f"{FRESHNESS_S}s", price_per_million_requests=1e6)
    node.cli("load", "/lake/set")
    assert node.metric("larder_store_cost_avoided") <= -len(KEYS)
    let_expire()
    for key in KEYS[:30]:
        read(node, key)
    epoch(node)
    until_idle(node)
    [mount] = json.loads(node.cli("status", "--json").stdout)["workers"][0]["mounts"]
    causes = {it["cause"]: it["requests"] for it in mount["causes"]}
    assert causes["job"] >= len(KEYS) and causes["revalidation"] > 0
    assert sum(causes.values()) == node.metric("larder_store_requests_total")
    assert 0 < mount["accesses_waited"] < mount["accesses"] / 3
    assert "revalidation" in node.cli("status", "--verbose").stdout


def test_status_advises_immutable_only_for_files_that_it_has_not_seen_change(site):
    node = site.node(freshness=f"{FRESHNESS_S}s")
    node.cli("load", "/lake/set")
    let_expire()
    until(lambda: epoch(node) or "--freshness immutable" in node.cli("status").stdout)
    for directory in range(30):
        node.s3.put_object(Bucket="lake", Key=f"set/{directory}/new", Body=b"x")
    status = node.cli("status").stdout
    assert "--freshness immutable" not in status and "a longer freshness" in status
