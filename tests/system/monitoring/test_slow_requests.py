# SPDX-License-Identifier: Apache-2.0
"""Why was that slow? The histograms, the slow-request log and the waiting requests."""

import contextlib
import json
import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError
from support import batches
from support.harness import call, until
from support.named_keys import allow, give
from support.overviews import api, own

LOG = '[log]\nformat = "json"\nslow_request = "200ms"\n'
PHASES = ("queue", "peer", "store", "disk", "client", "other")
STUCK, ENDED = "slow request is still waiting", "slow request"


@contextlib.contextmanager
def paused(proxy):
    """Yields a function that starts a call in the background. The calls must succeed afterwards."""
    calls = []
    with ThreadPoolExecutor(16) as pool:
        proxy.process.send_signal(signal.SIGSTOP)
        try:
            yield lambda *call, **named: calls.append(pool.submit(*call, **named))
        finally:
            proxy.process.send_signal(signal.SIGCONT)
    for done in calls:
        done.result()


def started(make_larder, bucket, mount="", **options):
    config = f'{LOG}[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\n{mount}'
    larder = make_larder({}, config=config, writable=["lake"], **options)
    larder.start()
    return larder


def read(larder, key, **more):
    return larder.s3.get_object(Bucket="lake", Key=key, **more)["Body"].read()


def waiting(larder):
    requests = json.loads(larder.cli("status", "--json").stdout)["waiting_requests"]["oldest"]
    return sorted((it["face"], it["operation"], it.get("path", ""), it["waiting_on"]) for it in requests)


def logged(larder, message, **fields):
    lines = [json.loads(it) for it in larder.log.read_text().split("\n")[:-1] if it.startswith("{")]
    return [it for it in lines if {"message": message, **fields}.items() <= it.items()]


def count(larder, face, kind, outcome):
    labels = {"face": face, "class": kind, "outcome": outcome}
    return larder.metric("larder_request_duration_seconds_count", **labels)


def test_histograms_tell_outcomes_apart(mounted, lake, origin, bucket, proxy):
    # The lookup of a file of up to 1 MiB would fetch it, and leave nothing for the read.
    for key, length in ("a", 600_000), ("b", 1_100_000), ("broken", 600_000):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(length))
    read(mounted, "a")
    until(lambda: json.loads(mounted.cli("explain", "--json", "/lake/a").stdout)["resident_bytes"] == 600_000)
    etag = mounted.s3.head_object(Bucket="lake", Key="a")["ETag"]
    read(mounted, "a"), read(mounted, "a", IfMatch=etag)
    mounted.s3.put_object(Bucket="lake", Key="written", Body=b"x")
    mounted.s3.list_objects_v2(Bucket="lake")
    mounted.cli("cat", "/lake/a", text=False)
    (lake / "b").read_bytes()
    proxy.faults({"match": {"path_contains": "broken"}, "action": {"status": {"code": 500}}})
    for key in ("missing", "broken"):
        with pytest.raises(ClientError):
            read(mounted, key)
    expected = {
        ("s3", "read", "store"): 2, ("s3", "read", "hit"): 2, ("s3", "read", "error"): 1,
        ("s3", "lookup", "hit"): 1, ("s3", "list", "store"): 1, ("s3", "write", "store"): 1,
        ("http", "read", "hit"): 1,
    }
    until(lambda: count(mounted, "s3", "read", "error"))
    assert {labels: count(mounted, *labels) for labels in expected} == expected
    assert count(mounted, "fuse", "read", "store") > 0
    assert mounted.metric("larder_request_duration_seconds_count", outcome="cancelled") == 0
    assert mounted.metric("larder_request_duration_seconds_bucket", face="s3", le="+Inf") == 8


def test_paused_store_shows_in_status_explain_and_log(make_larder, origin, bucket, proxy, tmp_path):
    for key in ("cold", "dir/name", "public/a"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"data")
    larder = started(make_larder, bucket, fuse=tmp_path / "mnt")
    named = give(larder, "reader", [allow("s3:ListBucket"), allow("s3:GetObject")])
    url = larder.s3.generate_presigned_url("get_object", {"Bucket": "lake", "Key": "cold"})
    expected = [
        ("fuse", "lookup", "/lake/dir", "store"),
        *[("s3", "GetObject", "/lake/cold", "store")] * 2,
        ("s3", "ListObjectsV2", "/lake/public/", "store"),
        ("s3", "PutObject", "/lake/new\nline", "store"),
    ]
    with paused(proxy) as start:
        start(read, larder, "cold"), start(call, url)
        start(larder.s3.list_objects_v2, Bucket="lake", Prefix="public/")
        start(larder.s3.put_object, Bucket="lake", Key="new\nline", Body=b"x")
        start(subprocess.run, ["stat", larder.fuse / "lake/dir"], capture_output=True)
        until(lambda: waiting(larder) == expected)
        until(lambda: len(logged(larder, STUCK, path="/lake/cold")) >= 2)
        assert larder.metric("larder_requests_waiting", on="store") >= 4
        assert "requests are slow" in larder.cli("status").stdout
        assert "s3 ListObjectsV2 /lake/public/" in larder.cli("status", "--verbose").stdout
        anonymous = api(larder, "status")["waiting_requests"]
        assert anonymous["count"] >= 4 and "lake" not in str(anonymous) and "127.0" not in str(anonymous)
    until(lambda: len(logged(larder, ENDED, path="/lake/cold", outcome="store")) == 2)
    for line in logged(larder, ENDED, path="/lake/cold"):
        assert line["store_ms"] > line["elapsed_ms"] / 2
        assert 0 <= line["elapsed_ms"] - sum(line[f"{it}_ms"] for it in PHASES) <= len(PHASES)
    assert url.rpartition("Signature=")[2] not in larder.log.read_text()
    until(lambda: waiting(larder) == [])

    larder.cli("free", "/lake/cold")
    larder.s3.head_object(Bucket="lake", Key="cold")
    with paused(proxy) as start:
        start(read, larder, "cold")
        until(lambda: "on store" in larder.cli("explain", "/lake/cold").stdout)
        for pair, sees_sender in ((own(larder), True), (named, False)):
            [request] = api(larder, "explain?path=%2Flake%2Fcold", pair)["waiting_requests"]["oldest"]
            assert ("requester" in request) == sees_sender
        assert api(larder, "explain?path=%2Flake%2Fcold") == 403
        assert "waiting" not in larder.cli("explain", "/lake/new\nline").stdout


def test_request_budget_is_told_from_the_store(make_larder, origin, bucket, proxy):
    for key in "ab":
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"data")
    larder = started(make_larder, bucket, "max_concurrent_requests = 1\n")
    with paused(proxy) as start:
        start(read, larder, "a"), start(read, larder, "b")
        until(lambda: sorted(it[3] for it in waiting(larder)) == ["queue", "store"])
        until(lambda: logged(larder, STUCK, waiting_on="request_budget"))


def test_reads_and_writes_on_the_mount_name_their_file(make_larder, origin, bucket, proxy, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="cold", Body=os.urandom(4 << 20))
    larder = started(make_larder, bucket, fuse=tmp_path / "mnt")
    with open(larder.fuse / "lake/cold", "rb") as cold, open(larder.fuse / "lake/new", "wb", 0) as new:
        new.write(b"data")
        with paused(proxy) as start:
            start(os.pread, cold.fileno(), 1, 3 << 20), start(os.fsync, new.fileno())
            until(lambda: logged(larder, STUCK, operation="read", path="/lake/cold", waiting_on="store"))
            until(lambda: logged(larder, STUCK, operation="fsync", path="/lake/new", waiting_on="store"))


@pytest.mark.parametrize(("method", "more"), [
    ("GET", "\r\n"), ("GET", "If-None-Match: other\r\n\r\n"), ("PUT", "Content-Length: 9999\r\n\r\npart"),
], ids=["fast path", "hyper", "upload"])
def test_slow_client_is_not_blamed_on_the_store(make_larder, origin, bucket, method, more):
    origin.s3.put_object(Bucket=bucket, Key="large", Body=bytes(16 << 20))
    larder = started(make_larder, bucket)
    read(larder, "large")
    url = urlsplit(larder.s3.generate_presigned_url(f"{method.lower()}_object", {"Bucket": "lake", "Key": "large"}))
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.connect((url.hostname, url.port))
        client.sendall(f"{method} {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\n{more}".encode())
        until(lambda: logged(larder, STUCK, waiting_on="client", longest_wait="client"))
        until(lambda: waiting(larder) == [("s3", f"{method.title()}Object", "/lake/large", "client")])
        assert "All is well" in larder.cli("status").stdout
    until(lambda: logged(larder, ENDED, longest_wait="client"))
    assert not logged(larder, ENDED, outcome="error")
    until(lambda: waiting(larder) == [])


def test_wait_for_a_peer_leads_to_the_store(make_cluster, origin, bucket, proxy):
    first, second = make_cluster(2).nodes
    owner = lambda key: json.loads(first.cli("explain", "--json", f"/lake/{key}").stdout)["owner"]
    other = json.loads(second.cli("status", "--json").stdout)["workers"][0]["id"]
    until(lambda: any(owner(f"k{at}") == other for at in range(30)))
    key = next(f"k{at}" for at in range(30) if owner(f"k{at}") == other)
    origin.s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(300_000))
    first.s3.head_object(Bucket="lake", Key=key)
    with paused(proxy) as start:
        start(read, first, key)
        until(lambda: waiting(first) == [("s3", "GetObject", f"/lake/{key}", "store")])
        until(lambda: waiting(second) == [("peer", "read", f"/lake/{key}", "store")])
    until(lambda: count(first, "s3", "read", "store") == 1)
    until(lambda: count(second, "peer", "read", "store") == 1)


def test_a_batch_that_waits_for_a_peer_names_it(make_cluster, origin, bucket, proxy):
    first, second = make_cluster(2).nodes
    other = json.loads(second.cli("status", "--json").stdout)["workers"][0]["id"]
    is_remote = lambda path: json.loads(first.cli("explain", "--json", path).stdout)["owner"] == other
    paths = [f"/lake/k{at}" for at in range(30)]
    until(lambda: any(map(is_remote, paths)))
    path = next(filter(is_remote, paths))
    origin.s3.put_object(Bucket=bucket, Key=path.removeprefix("/lake/"), Body=b"sample")
    oldest = lambda: json.loads(first.cli("status", "--json").stdout)["waiting_requests"]["oldest"]
    with paused(proxy) as start:
        start(batches.read, first, [path])
        until(lambda: [(it["operation"], "peer" in it) for it in oldest()] == [("BatchRead", True)])
    until(lambda: count(first, "s3", "read", "store") == 1)
