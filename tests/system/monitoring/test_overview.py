# SPDX-License-Identifier: Apache-2.0
"""How a cluster does and did, in a terminal and by the API."""

import json
import time
from io import FileIO

import openapi_spec_validator
from support.harness import WAIT_S, call, until
from support.named_keys import allow, client, deny, get, give, pair_of
from support.nodes import others, report
from support.overviews import api, own, write_past
from support.proxied_lake import error_of


def rows(told, table, field):
    return {it["name"]: it[field] for it in told[table]}


def test_the_past_outlasts_restarts_and_a_broken_file(mounted, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="t/day=1/a", Body=bytes(3_000))
    assert get(mounted.s3, "t/day=1/a") == (mounted.fuse / "lake/t/day=1/a").read_bytes()
    mounted.stop()
    write_past(mounted)
    (mounted.state / "history/3600-0.json").write_text('{"mou')
    mounted.start()
    top = lambda since: json.loads(mounted.cli("--json", "top", "--since", since).stdout)
    until(lambda: top("1h")["total"]["reads"])
    assert rows(top("1h"), "prefixes", "bytes") == {"/lake/t/": 6_000}
    assert rows(top("1h"), "keys", "reads") == {mounted.access: 1, "uid:0": 1}
    assert [top(it)["prefixes"][0]["name"] for it in ("1d", "31d")] == ["/lake/logs/", "/lake/sales/"]
    assert "etl /lake/logs/" in mounted.cli("top", "--since", "1d").stdout
    said = mounted.cli("status", "--since", "1d").stdout
    assert said.startswith("All is well") and said.count("59.0%") == 6 and "87.0%" in said
    assert [mounted.cli("top", "--since", it, check=False).returncode for it in ("32d", "yesterday")] == [2, 2]


def test_each_key_sees_the_names_that_it_may_list(writable):
    openapi_spec_validator.validate(json.loads(call(f"{writable.http}/api/v1/openapi.json")))
    for key in ["open/a b", "hidden/a"]:
        writable.s3.put_object(Bucket="lake", Key=key, Body=b"x")
        assert get(writable.s3, key) == b"x"
    writable.cli("load", "/lake/hidden")
    writable.cli("snapshot", "create", "lake", "v", "hidden", "--no-keep")
    hide = deny("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "hidden*"}})
    ana, bob, owner = give(writable, "ana", [allow("*"), hide]), give(writable, "bob", [deny("*")]), own(writable)
    wrong = {**owner, "SecretAccessKey": "other"}
    assert [get(client(writable, it), "hidden/a") for it in (bob, wrong)] == ["AccessDenied", "SignatureDoesNotMatch"]
    public, hers, whole = (api(writable, "overview", it) for it in (None, ana, owner))
    assert not any(it in json.dumps([public, hers]) for it in ("hidden", "bob", writable.access, str(writable.cache)))
    assert [len(it["prefixes"]) for it in (public, hers, whole)] == [0, 1, 2] and public["total"]["refusals"] == 2
    assert rows(whole, "refusals", "key") == {"/lake/hidden/": "bob", "/": "-"}
    assert [len(api(writable, "snapshots?path=%2Flake", it)) for it in (ana, owner)] == [0, 1]
    explain = lambda key, pair: api(writable, f"explain?path=%2Flake%2F{key}", pair)
    assert explain("open%2Fa%20b", ana)["status"]["length"] == 1
    assert [explain("open", ana), explain("open", None), explain("hidden%2Fa", ana)] == [409, 403, 403]
    order = {"path": "/lake/open/", "recursive": True}
    assert [api(writable, "free", it, order) for it in (None, ana, wrong)] == [403] * 3
    assert api(writable, "free", owner, order, sent={**order, "path": "/lake/"}) == 403
    assert api(writable, "free", owner, order, service="s3") == 403
    assert api(writable, "free", owner, order)["files"] == 1


def test_a_team_has_the_pins_of_the_directories_that_it_may_write(larder, origin, bucket):
    for key, length in [("vision/a", 1_000), ("vision/inner/b", 200), ("visionary/c", 30), ("drop/d", 4)]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=bytes(length))
    reads = allow(["s3:GetObject", "s3:ListBucket"])
    vision = give(larder, "vision", [reads, allow("s3:PutObject", "lake/vision/*")], "--share", "1MiB")
    reader = give(larder, "reader", [reads], "--share", "1MiB")
    blind = give(larder, "blind", [allow("s3:PutObject", "lake/drop/*")], "--share", "1MiB")
    unshared = give(larder, "unshared", [reads, allow("s3:PutObject", "lake/vision/inner/*")])
    for directory in ["vision/inner", "vision", "visionary", "drop"]:
        larder.cli("load", f"/lake/{directory}", "--pin")
    assert get(client(larder, unshared), "drop/d") == bytes(4)
    pins = lambda pair: api(larder, "overview", pair)["team_pins"]
    assert pins(own(larder)) == {
        "vision": {"paths": ["/lake/vision/"], "bytes": 1_200},
        "unshared": {"paths": ["/lake/vision/inner/"], "bytes": 200},
        "blind": {"paths": ["/lake/drop/"], "bytes": 4},
    }
    assert [list(pins(it)) for it in (vision, reader, blind, None)] == [["vision"], [], [], []]
    larder.cli("pins", "--release", "/lake/drop")
    assert "blind" not in pins(own(larder))


def test_any_node_counts_the_pending_writes_of_each(make_cluster, proxy):
    writer, other = make_cluster(2, mounted=True, writable=["lake"]).nodes
    pending = lambda: [it["pending_writes"] for it in api(other, "overview")["nodes"]]
    none = {"files": 0, "bytes": 0, "since": None, "failing_files": 0, "kept_files": 0, "kept_bytes": 0}
    assert pending() == [none, none]
    unsynced = FileIO(writer.fuse / "lake/unsynced", "w")
    unsynced.write(b"123")
    proxy.faults({"match": {"method": "PUT", "path_contains": "refused"}, "action": {"status": {"code": 403}}})
    assert error_of((writer.fuse / "lake/refused").write_text, "12345")
    idle, busy = pending()
    assert idle == none and abs(busy["since"] / 1_000 - time.time()) < WAIT_S
    assert busy == {**none, "files": 2, "bytes": 8, "since": busy["since"], "failing_files": 1}
    assert "unsynced" not in json.dumps(api(other, "overview"))
    writer.kill()
    error_of(unsynced.close)
    assert pending() == [none, None]
    proxy.faults()
    writer.start()
    until(lambda: pending() == [none, {**none, "kept_files": 1, "kept_bytes": 3}], explain=pending)


def test_a_job_with_failures_is_not_hidden_by_later_ones(larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="d/a", Body=b"a")
    (tmp_path / "to/a").mkdir(parents=True)
    (tmp_path / "to/a/in the way").touch()
    assert larder.cli("sync", "/lake/d", f"file://{tmp_path}/to", check=False).returncode == 1
    for _ in range(6):
        larder.cli("load", "/lake/d")
    assert "has failures" in larder.cli("status", "--since", "1h").stdout


def test_any_node_tells_of_all_and_of_who_is_away(make_cluster, origin, bucket):
    first, dying, leaving = nodes = make_cluster(3).nodes
    for at in range(12):
        origin.s3.put_object(Bucket=bucket, Key=f"d/{at}", Body=bytes(1_000))
    first.cli("load", "/lake/d")
    assert all(get(node.s3, f"d/{at}") == bytes(1_000) for node in nodes for at in range(12))
    told = api(first, "overview", own(first))
    assert [told["total"][it] for it in ("reads", "hits", "saved_bytes")] == [36, 36, 36_000]
    assert rows(told, "prefixes", "misses") == {"/lake/d/": 0} and not told["findings"]
    address = report(dying)[0]["address"]
    leaving.cli("leave")
    dying.kill()
    until(lambda: others(first) == ["away"])
    said = first.cli("status").stdout
    assert "away since" in said and "port is open" not in said and first.metric("larder_nodes_away") == 1
    said = first.cli("status", "--since", "1h", check=False)
    assert f"Node {address} is away since" in said.stdout and said.returncode == 1


def test_a_team_reaches_its_dataset_by_its_bare_name_and_sees_its_snapshots(writable):
    for directory in ("vision", "speech"):
        writable.s3.put_object(Bucket="lake", Key=f"{directory}/a", Body=b"x")
        writable.cli("snapshot", "create", "lake", directory, directory, "--no-keep")
    team = pair_of(writable.cli("--json", "keys", "add", "team", "--read", "/lake/vision"))
    assert api(writable, "dataset?path=%2Flake%2Fvision", team)["files"] == 1
    assert [api(writable, f"explain?path=%2Flake%2F{it}", team) for it in ("vision", "speech", "vis")] == [409, 403, 403]
    assert [it["name"] for it in api(writable, "snapshots?path=%2Flake", team)] == ["vision"]
