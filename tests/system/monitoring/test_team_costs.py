# SPDX-License-Identifier: Apache-2.0
"""The costs of the teams and of no team add up to the bill, and each is what the store's proxy has counted."""

import os

import pytest
from support.harness import free_port, until
from support.idle import until_idle
from support.named_keys import client, pair_of
from support.overviews import api, own
from support.relay import Relay

# Each request costs one. It continues the table of the cluster's last mount.
PRICES = 'writable = true\nfreshness = "1h"\nprice_per_million_requests = 1_000_000\nprice_per_million_lists = 1_000_000'


def test_a_team_pays_for_its_writes_listings_reads_and_loads_on_any_node(make_cluster, origin, bucket, proxy):
    cluster = make_cluster(0)
    cluster.more = PRICES
    first, second = cluster.add(), cluster.add()
    cluster.agree()
    for number in range(20):
        for directory in ("team/read", "team/loaded", "other"):
            origin.s3.put_object(Bucket=bucket, Key=f"{directory}/{number}", Body=os.urandom(1000))
    pair = pair_of(first.cli("--json", "keys", "add", "team", "--write", "/lake/team", "--share", "100MiB"))
    s3 = client(second, pair)
    s3.put_object(Bucket="lake", Key="team/first", Body=b"x")

    def figures():
        until_idle(first, second)
        overview = api(first, "overview?seconds=3600", own(first))
        assert sum(it["cost"] for it in overview["teams"].values()) == pytest.approx(overview["total"]["cost"])
        return overview["teams"]["team"]["cost"], proxy.requests()

    def paid_part(action):
        cost, requests = figures()
        action()
        cost_after, requests_after = figures()
        assert requests_after - requests >= 20
        return (cost_after - cost) / (requests_after - requests)

    names = range(20)
    assert paid_part(lambda: [s3.put_object(Bucket="lake", Key=f"team/{it}", Body=b"x") for it in names]) > 0.9
    assert paid_part(lambda: [s3.list_objects_v2(Bucket="lake", Prefix=f"team/{it}-") for it in names]) > 0.9
    assert paid_part(lambda: [s3.get_object(Bucket="lake", Key=f"team/read/{it * 7 % 20}")["Body"].read() for it in names]) > 0.9
    assert paid_part(lambda: first.cli("load", "/lake/team/loaded", "--as", "team")) > 0.8
    assert paid_part(lambda: first.cli("load", "/lake/other")) == 0
    assert list(api(second, "overview?seconds=3600", pair)["teams"]) == ["team"]
    assert "(no team)" in first.cli("status", "--since", "1h").stdout


def test_an_outage_is_not_billed_and_its_alarm_ends_by_itself(make_cluster, origin):
    port = free_port()
    cluster = make_cluster(0, environment={"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}"})
    cluster.more = PRICES
    first, _ = cluster.add(), cluster.add()
    cluster.agree()

    def overview():
        return api(first, "overview?seconds=3600", own(first))

    def alarms():
        return [it for it in overview()["findings"] if "store of lake" in it["what"]]

    until(lambda: [it["what"].count("127.0.0.1:") for it in alarms()] == [2])
    assert alarms()[0]["since"] <= overview()["now"]
    assert first.metric("larder_store_requests_total") > 0 == overview()["total"]["cost"]
    with Relay(origin, port=port):
        until(lambda: not alarms(), 90)
