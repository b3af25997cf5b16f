# SPDX-License-Identifier: Apache-2.0
"""Pins, rules and shares of a cluster, and what `larder explain` says of a directory."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import threading
import time

import pytest
from support.harness import FULL, until

MIB = 1 << 20


@pytest.fixture
def fill(origin, bucket):
    def put(directory, count):
        keys = [f"{directory}/{it}" for it in range(count)]
        for key in keys:
            origin.s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(MIB // 2))
        return keys

    return put


def lines(node, *words):
    return [json.loads(it) for it in node.cli(*words, "--json").stdout.splitlines()]


def dataset(node, path):
    return lines(node, "explain", path)[0]["dataset"]


def is_warm(node, path):
    return node.cli("explain", path, "--warm", check=False).returncode == 0


def test_a_pinned_directory_survives_other_loads_and_the_loss_of_a_node(make_cluster, fill, proxy):
    cluster, keys = make_cluster(3, capacity="32MiB"), fill("set", 30)
    one, two, three = cluster.nodes
    assert not is_warm(two, "/lake/set") and dataset(two, "/lake/set")["load_bytes"] == 15 * MIB
    one.cli("load", "/lake/set", "--pin")
    for name in "abc":
        fill(name, 90), two.cli("load", f"/lake/{name}", check=False)
    assert is_warm(two, "/lake/set") and not is_warm(two, "/lake/a")
    three.crash()
    assert not is_warm(two, "/lake/set")
    until(lambda: is_warm(two, "/lake/set"))
    proxy.reset()
    assert all(cluster.read(one, it) for it in keys) and proxy.bytes() < MIB // 2
    assert [it["path"] for it in lines(two, "pins", "--release", "/lake")] == ["/lake/set"]
    assert lines(one, "pins") == []


def test_a_pin_is_loaded_again_after_a_crash_that_the_other_node_has_not_noticed(make_cluster, fill):
    cluster, _ = make_cluster(2), fill("set", 30)
    cluster.nodes[0].cli("load", "/lake/set", "--pin")
    for node in cluster.nodes:
        node.crash()
        shutil.rmtree(node.cache)
        node.start()
        until(lambda: all(is_warm(it, "/lake/set") for it in cluster.nodes))


def test_a_load_waits_for_an_owner_that_stalls(make_cluster, fill, proxy):
    (one, two, three), keys = make_cluster(3).nodes, fill("set", 30)
    proxy.delay(delay_ms=400)  # A node that steals the range would share the fetches in flight.
    three.process.send_signal(signal.SIGSTOP)
    threading.Timer(2, three.process.send_signal, [signal.SIGCONT]).start()
    one.cli("load", "/lake/set")
    until(lambda: is_warm(two, "/lake/set"))
    assert lines(two, "jobs")[0]["tally"]["fetched_bytes"] == 15 * MIB
    proxy.delay(delay_ms=0)
    assert all(three.s3.get_object(Bucket="lake", Key=it)["Body"].read() for it in keys) and proxy.bytes() < 15.5 * MIB


def test_a_load_replaces_what_a_node_that_it_loses_has_cached(make_cluster, fill, proxy):
    cluster, _ = make_cluster(3), fill("set", 40)
    one, two, three = cluster.nodes
    proxy.reset()
    job = one.cli("load", "/lake/set", "--bwlimit", "4M", "--detach").stdout.strip()
    for step in range(4, 9, 4):
        until(lambda step=step: proxy.bytes() > step * MIB)
    three.crash()
    one.cli("jobs", job, "--follow")
    until(lambda: is_warm(two, "/lake/set"))
    assert lines(one, "jobs")[0]["tally"]["files"] == 40


def test_a_load_replaces_what_a_restarted_node_has_lost(make_cluster, fill, proxy):
    nodes, _ = make_cluster(2).nodes, fill("set", 40)
    proxy.reset()
    job = nodes[0].cli("load", "/lake/set", "--bwlimit", "2M", "--detach").stdout.strip()
    until(lambda: proxy.bytes() > 6 * MIB)
    nodes[1].crash(), shutil.rmtree(nodes[1].cache), nodes[1].start()
    nodes[0].cli("jobs", job, "--follow")
    until(lambda: is_warm(nodes[0], "/lake/set"))


def test_a_load_fails_if_it_overflows_the_quota_on_one_node(make_cluster, fill):
    cluster, _ = make_cluster(3), fill("set", 23)
    cluster.nodes[0].cli("rules", "set", "/lake/set", "--quota", "12MiB")
    for node in cluster.nodes:
        done = node.cli("load", "/lake/set", check=False)
        assert is_warm(node, "/lake/set") if done.returncode == 0 else "not cached" in done.stderr


def test_a_pin_survives_a_restart_and_ends_in_time(larder, fill):
    fill("long", 1), fill("short", 1)
    larder.cli("load", "/lake/long", "--pin"), larder.cli("load", "/lake/short/", "--pin", "--for", "3s")
    larder.cli("load", "/lake/long", "--pin", "--for", "1s")
    larder.stop(), larder.start()
    until(lambda: [(it["path"], it["resident_files"]) for it in lines(larder, "rules")] == [("pinned: /lake/long", 1)])


def test_a_load_that_cannot_succeed_fails_before_it_fetches(make_cluster, fill, proxy):
    node, _ = make_cluster(1, capacity="32MiB").nodes[0], fill("set", 70)
    proxy.reset()
    for words in (["/lake/set"], ["/lake/set", "--pin"]):
        done = node.cli("load", *words, check=False)
        assert done.returncode == 1 and "do not fit" in done.stderr
    assert all(node.cli("load", "/lake/typo", *more, check=False).returncode for more in ([], ["--pin"]))
    assert proxy.bytes() < MIB // 2 and lines(node, "pins") == []
    assert [it["outcome"] for it in lines(node, "jobs")] == ["failed"] * 2
    assert "All is well" in node.cli("status").stdout


def test_rules_and_shares_are_stated_once_for_the_cluster(make_cluster, fill):
    cluster, logs, _ = make_cluster(2), fill("logs", 40), fill("team", 8)
    cluster.nodes[0].cli("rules", "set", "/lake/logs/", "--quota", "9MiB")
    cluster.nodes[0].cli("keys", "add", "team", "--read", "/lake/team", "--share", "30MiB")
    late = cluster.add()
    cluster.agree()
    until(lambda: len(lines(late, "status")[0]["workers"][0]["rules"]) == 2)
    assert all(cluster.read(late, it) for it in logs)
    late.cli("load", "/lake/team", "--as", "team")
    until(lambda: 3 * MIB < lines(late, "rules")[0]["resident_bytes"] <= 9 * MIB)
    assert lines(late, "keys", "list")[0]["usage"]["cached_bytes"] == pytest.approx(4 * MIB, rel=0.05)
    assert "quota of /lake/logs" in late.cli("load", "/lake/logs", check=False).stderr
    assert [it["path"] for it in lines(late, "rules", "remove", "/lake/logs")] == ["key team"]
    cluster.more = '[[rules]]\npath = "/lake/x"\ncache = false'
    cluster.add()
    until(lambda: "configured rules differ" in late.cli("status").stdout)


def test_a_team_loads_with_its_key_and_within_its_share(make_cluster, fill):
    node, _, _ = make_cluster(1).nodes[0], fill("team", 8), fill("teammates", 1)
    added = node.cli("keys", "add", "team", "--read", "/lake/team", "--share", "30MiB").stdout
    pair = ":".join(line.split()[-1] for line in added.splitlines() if line.startswith("aws_"))

    def load(path):
        command = ["curl", "-s", "--aws-sigv4", "aws:amz:us-east-1:larder", "--user", pair]
        return subprocess.check_output([*command, "--json", json.dumps({"path": path}), f"{node.http}/api/v1/load"], text=True)

    assert "may not list and read all" in load("/lake") and "may not list and read all" in load("/lake/teammates")
    node.cli("jobs", json.loads(load("/lake/team"))["id"], "--follow")
    assert lines(node, "keys", "list")[0]["usage"]["cached_bytes"] == pytest.approx(4 * MIB, rel=0.05)


def test_a_list_of_files_to_load_may_name_directories(make_cluster, fill, tmp_path):
    node = make_cluster(1).nodes[0]
    fill("a/deep", 2), fill("ab", 1), fill("b", 3)
    (tmp_path / "list").write_text("/lake/a/\nb/1\n")
    node.cli("load", "/lake", "--files-from", tmp_path / "list")
    assert [round(dataset(node, f"/lake/{it}")["cached"], 1) for it in ["a", "ab", "b"]] == [1, 0, 0.3]
    for line, remedy in ("/lake/b", "with a slash"), ("/lake/none/", "no files"):
        (tmp_path / "list").write_text(line)
        assert remedy in node.cli("load", "/lake", "--files-from", tmp_path / "list", check=False).stderr


@FULL
def test_a_large_directory_is_measured_by_a_sample(make_larder, tmp_path):
    for at in range(24_000):
        name = hashlib.md5(b"%d" % at).hexdigest()
        (path := tmp_path / "store" / name[0] / str(at % 4) / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x"), os.utime(path, (0, 0))
    node = make_larder({"lake": f"file://{tmp_path}/store"})
    node.start()
    node.cli("load", "/lake/1"), node.cli("load", "/lake/e")
    found = dataset(node, "/lake")
    assert found["is_size_estimated"] and found["files"] == pytest.approx(24_000, rel=0.1)
    assert abs(found["cached"] - 1 / 8) < found["error"] < 0.1
    node.cli("load", "/lake"), node.cli("free", f"/lake/{path.relative_to(tmp_path / 'store')}")
    assert not is_warm(node, "/lake")


def test_a_snapshot_names_a_versioned_bucket_as_it_was(writable, origin, bucket):
    def now():
        time.sleep(1.1)
        return time.strftime("%FT%TZ", time.gmtime())

    def put(key, body):
        origin.s3.put_object(Bucket=bucket, Key=f"set/{key}", Body=body, Metadata={"age": body.decode()})

    put("a +b", b"old")
    assert "versioning is off" in writable.cli("snapshot", "create", "lake@v", "--at", now(), check=False).stderr
    origin.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put("removed", b"old"), put("earlier", b"old"), origin.s3.delete_object(Bucket=bucket, Key="set/earlier")
    then = now()
    put("a +b", b"new"), put("later", b"new"), origin.s3.delete_object(Bucket=bucket, Key="set/removed")
    writable.cli("snapshot", "create", "/lake/set", "v", "--at", then)
    listed = writable.s3.list_objects_v2(Bucket="lake--v")["Contents"]
    files = {it["Key"]: writable.s3.get_object(Bucket="lake--v", Key=it["Key"]) for it in listed}
    assert {key: (it["Body"].read(), it["Metadata"]) for key, it in files.items()} == dict.fromkeys(["set/a +b", "set/removed"], (b"old", {"age": "old"}))


def test_pins_share_their_room_and_a_release_spares_the_shares(make_cluster, fill):
    node = make_cluster(1, capacity="32MiB").nodes[0]
    fill("a", 30), fill("b/small", 1), fill("b/large", 30), fill("team", 4)
    node.cli("load", "/lake/a", "--pin"), node.cli("load", "/lake/b/small", "--pin")
    assert "do not fit" in node.cli("load", "/lake/b", "--pin", check=False).stderr
    node.cli("load", "/lake/team", "--pin"), node.cli("free", "--recursive", "--unpin", "/lake/team/"), node.cli("pins", "--release", "/lake/a/")
    node.cli("free", "--recursive", "/lake/b/s")
    assert [it["path"] for it in lines(node, "pins")] == ["/lake/b/small"]
    node.cli("keys", "add", "team", "--read", "/lake/team", "--share", "8MiB"), node.cli("load", "/lake/team", "--as", "team")
    node.cli("restart"), node.cli("rules", "set", "/lake/a", "--no-cache")
    until(lambda: dataset(node, "/lake/a")["cached"] == 0)
    assert lines(node, "keys", "list")[0]["usage"]["cached_bytes"] == pytest.approx(2 * MIB, rel=0.05)
