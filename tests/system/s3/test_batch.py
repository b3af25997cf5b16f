# SPDX-License-Identifier: Apache-2.0
"""Batch reads and prefetches on one node, compared with GetObject and with the store."""

import concurrent.futures
import contextlib
import hashlib
import http.client
import io
import json
import os
import pathlib
import random
import re
import subprocess
import tarfile
import types

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from support.batches import (
    Failed,
    Found,
    ask,
    connect,
    post,
    put_all,
    read,
    results,
    signed_headers,
)
from support.harness import FULL, Larder, Proxy, stop_all, until
from support.named_keys import allow, client, deny, give
from support.stores import mount

ODD = ["a b+c%20?#&=.txt", "ü/雪", 'q"\\\'', "line\nbreak", "/".join(["long" * 50] * 4)]
SIZES = [0, 1, 511, 512, 32_768, 65_537, 262_144, 262_145, 1_500_000]
FILES = {key: key.encode() for key in ODD} | {f"size/{size}": os.urandom(size) for size in SIZES}
DENIED = Failed(403, "AccessDenied")


@contextlib.contextmanager
def running(minio, top, settings="", capacity="1GiB", of_mount=None):
    bucket, proxy = minio.bucket(), Proxy(minio.url, top / "requests.log")
    config = f'{settings}\n[access_log]\nfile = "{top}/access.log"\n'
    config += mount(f"s3://{bucket}", writable=True, endpoint=proxy.url, **(of_mount or {}))
    larder = Larder(top, {}, minio.environment(), config=config, capacity=capacity)

    def plant(prefix, count, size):
        """Stores files that the node has not seen. Returns their contents by path."""
        files = {f"{prefix}/{at:04}": os.urandom(size) for at in range(count)}
        put_all(minio, bucket, files)
        return {f"/lake/{key}": data for key, data in files.items()}

    try:
        larder.start()
        yield types.SimpleNamespace(larder=larder, proxy=proxy, bucket=bucket, plant=plant, log=top / "access.log")
    finally:
        stop_all([larder])
        proxy.stop()
        minio.empty(bucket)


@pytest.fixture(scope="module")
def shared_site(minio, tmp_path_factory):
    with running(minio, tmp_path_factory.mktemp("batch"), capacity="64MiB") as site:
        put_all(minio, site.bucket, FILES)
        yield site


@pytest.fixture
def site(shared_site):
    shared_site.proxy.faults()
    shared_site.proxy.reset()
    return shared_site


def get_object(s3, entry):
    """What GetObject returns for an entry."""
    bucket, _, key = entry["path"][1:].partition("/")
    offset, more = entry.get("offset"), {"IfMatch": entry["etag"]} if "etag" in entry else {}
    if offset is not None:
        last = offset + entry["length"] - 1 if "length" in entry else ""
        more["Range"] = f"bytes={offset}" if offset < 0 else f"bytes={offset}-{last}"
    try:
        reply = s3.get_object(Bucket=bucket.replace("@", "--"), Key=key, **more)
    except ClientError as error:
        return Failed(error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"])
    size = int(reply.get("ContentRange", f"/{reply['ContentLength']}").rpartition("/")[2])
    return Found(reply["Body"].read(), reply["ETag"], size)


def test_each_entry_is_what_get_object_returns(site, minio):
    entries = [{"path": f"/lake/{key}"} for key in [*FILES, "absent", "size/", "size/1", "x" * 1025]]
    entries += [{"path": "/absent/a"}, {"path": "/lake@absent/a"}]
    for size in SIZES:
        path, etag = f"/lake/size/{size}", hashlib.md5(FILES[f"size/{size}"]).hexdigest()
        entries += [{"path": path, "offset": offset} for offset in [-7, size + 1]]
        entries += [{"path": path, "offset": size // 2 + 1, "length": 300_000}]
        entries += [{"path": path, "etag": it} for it in [etag, f'"{etag}"', '"other"']]
    random.Random(1).shuffle(entries)
    replies = []
    for _cold_then_warm in range(2):
        with post(site.larder, "v1/read", {"entries": entries}) as reply:
            replies.append(list(results(reply)))
    assert replies[0] == replies[1] == [get_object(site.larder.s3, entry) for entry in entries]
    assert read(site.larder, [f"/lake/{key}" for key in FILES]) == list(FILES.values())


def test_entries_that_get_object_cannot_express(site):
    entries = [{"path": "/lake/size/0", "length": 5}, {"path": "/lake/size/512", "length": 0},
               {"path": "/lake/absent", "length": 0}, {"path": "/lake/size/1", "length": 2**64 - 1},
               {"path": "/lake/size/512", "offset": -2**63}, {"path": "/lake/size/1", "offset": 2**63 - 1},
               "/lake", "/lake/a\0b", "/Lake/a", ""]
    invalid, no_name = Failed(400, "InvalidArgument"), Failed(400, "InvalidBucketName")
    assert read(site.larder, entries) == [
        b"", b"", Failed(404, "NoSuchKey"), FILES["size/1"], FILES["size/512"], Failed(416, "InvalidRange"),
        invalid, invalid, no_name, no_name]
    assert read(site.larder, []) == []


def test_snapshots_keep_their_version(site):
    larder = site.larder
    larder.s3.put_object(Bucket="lake", Key="kept/a", Body=b"old")
    larder.cli("snapshot", "create", "lake", "v1", "kept/", "--keep")
    larder.s3.put_object(Bucket="lake", Key="kept/a", Body=b"new")
    assert read(larder, ["/lake@v1/kept/a", "/lake/kept/a"]) == [b"old", b"new"]


def test_a_cold_file_costs_one_request_and_none_waits_for_a_slow_one(site):
    files = site.plant("cold", 40, 100 << 10)
    site.proxy.faults({"match": {"path_contains": "cold/0000"}, "action": {"stall_after": {"bytes": 1, "ms": 1500}}})
    paths = [*files, *files]
    with post(site.larder, "v1/read", {"entries": paths}) as reply:
        found = results(reply)
        first = next(found)
        assert site.proxy.requests() >= len(files)
        assert [it.data for it in [first, *found]] == [files[path] for path in paths]
    assert site.proxy.requests() == len(files)


def test_a_failed_entry_does_not_end_the_batch(site):
    files = site.plant("refused", 3, 1000) | site.plant("cut", 1, 2 << 20) | site.plant("resumed", 1, 200_000)
    site.proxy.faults(
        {"match": {"path_contains": "refused/0001"}, "action": {"status": {"code": 403}}},
        {"match": {"path_contains": "cut/", "times": 1}, "action": {"cut_after": {"bytes": 1 << 20}}},
        {"match": {"path_contains": "cut/"}, "action": "other_version"},
        {"match": {"path_contains": "resumed/", "times": 1}, "action": {"cut_after": {"bytes": 70_000}}})
    expected = files | {"/lake/refused/0001": DENIED, "/lake/cut/0000": Failed(503, "ServiceUnavailable")}
    assert read(site.larder, list(files)) == list(expected.values())


def test_an_overwrite_during_a_batch_never_mixes_versions(site):
    old, new = os.urandom(600_000), os.urandom(600_000)
    site.larder.s3.put_object(Bucket="lake", Key="changing", Body=old)
    with post(site.larder, "v1/read", {"entries": ["/lake/changing"] * 300}) as reply:
        found = results(reply)
        assert next(found).data == old
        site.larder.s3.put_object(Bucket="lake", Key="changing", Body=new)
        names = [{old: "old", new: "new"}[it.data] for it in found if it != Failed(503, "ServiceUnavailable")]
    assert names[-1] == "new" and names == sorted(names, reverse=True)


def test_a_corrupt_page_is_fetched_again(site):
    (path, data), = site.plant("rotten", 1, 150_001).items()
    assert read(site.larder, [path]) == [data]
    cached = lambda: [it for it in (site.larder.cache / "pages").rglob("*") if it.is_file() and it.read_bytes()[:len(data)] == data]
    until(cached)
    with cached()[0].open("r+b") as file:
        file.seek(100_000)
        file.write(bytes([data[100_000] ^ 1]))
    assert read(site.larder, [path]) == [data]
    assert site.proxy.requests() == 2


def test_each_entry_is_authorized_counted_and_logged(site):
    larder = site.larder
    elsewhere = {"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
    pair = give(larder, "loader", [allow("s3:GetObject", "lake/size/*"),
                                   deny("s3:GetObject", "lake/size/511", Condition=elsewhere)])
    temporary = client(larder, pair, "sts").get_session_token()["Credentials"]
    keys = ["size/1", "size/511", "size/absent", ODD[0], "absent"]
    expected = [FILES["size/1"], DENIED, Failed(404, "NoSuchKey"), DENIED, DENIED]
    counted = lambda: larder.metric("larder_face_requests_total", operation="GetObject", code="AccessDenied")
    before = counted()
    assert read(larder, [f"/lake/{key}" for key in keys], temporary) == expected
    with post(larder, "v1/read", {"entries": [f"/lake/{key}" for key in keys]}, pair) as reply:
        assert len(list(results(reply))) == len(keys)
    assert counted() - before == 6
    lines = lambda: [json.loads(it) for it in site.log.read_text().split("\n")[:-1] if reply.headers["x-amz-request-id"] in it]
    until(lambda: len(lines()) == len(keys) + 1)
    *entries, whole = lines()
    assert [(it["key"], it["http_status"], it["bytes_sent"]) for it in entries] == list(
        zip(keys, [200, 403, 404, 403, 403], [1, 0, 0, 0, 0], strict=True))
    assert {(it["operation"], it["bucket"], it["requester"]) for it in entries} == {
        ("BATCH.GET.OBJECT", "lake", pair["AccessKeyId"])}
    assert (whole["operation"], whole["outcome"]) == ("REST.POST.BATCH_READ", "ok")
    del temporary["SessionToken"]
    assert ask(larder, "v1/read", {"entries": []}, temporary) == Failed(400, "InvalidToken")


def test_a_rate_limit_paces_a_batch_instead_of_failing_it(site):
    pair = give(site.larder, "paced", [allow("s3:GetObject")], "--requests-per-second", "20")
    assert read(site.larder, ["/lake/size/1"] * 50, pair) == [FILES["size/1"]] * 50


@FULL
def test_a_key_that_expires_during_a_batch_reads_no_further(site):
    pair = give(site.larder, "brief", [allow("s3:GetObject")], "--requests-per-second", "10")
    # botocore would refuse so short a session.
    sts = boto3.client(
        "sts", endpoint_url=site.larder.url, region_name="us-east-1", config=Config(parameter_validation=False),
        aws_access_key_id=pair["AccessKeyId"], aws_secret_access_key=pair["SecretAccessKey"])
    found = read(site.larder, ["/lake/size/1"] * 50, sts.get_session_token(DurationSeconds=2)["Credentials"])
    assert (found[0], found[-1]) == (FILES["size/1"], Failed(400, "ExpiredToken"))


def test_bad_requests_are_refused(site):
    larder, body = site.larder, b'{"entries": ["/lake/size/1"]}'
    for bad in [b"", b"[[]]", b"{", b"\xff", {}, {"entries": [1]}, {"entries": [], "more": 1},
                {"entries": [{"path": "/lake/a", "length": -1}]}, {"entries": [{"path": "/lake/a", "version": "1"}]}]:
        assert ask(larder, "v1/read", bad) == Failed(400, "InvalidRequest"), bad
    for large in [{"entries": [""] * 10_001}, {"entries": ["x" * (4 << 20)]}]:
        assert ask(larder, "v1/prefetch", large) == Failed(400, "EntityTooLarge")
    assert ask(larder, "v2/read", body) == Failed(501, "NotImplemented")
    signed = signed_headers(larder, "v1/read", body)
    for other in [body.replace(b"1", b"0"), b""]:
        assert ask(larder, "v1/read", other, headers=signed).status == 400
    assert ask(larder, "v1/read", body.replace(b"1", b"0"), headers=signed).code == "XAmzContentSHA256Mismatch"
    unsigned = signed | {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"}
    assert ask(larder, "v1/read", body, headers=unsigned) == Failed(400, "InvalidRequest")
    wrong = {"AccessKeyId": larder.access, "SecretAccessKey": "wrong"}
    for call in ["v1/read", "v1/prefetch", "v1/info"]:
        assert ask(larder, call, body, headers={}) == DENIED
        assert ask(larder, call, body, wrong) == Failed(403, "SignatureDoesNotMatch")


def test_info_and_reads_share_a_connection(site):
    larder, body = site.larder, b'{"entries": ["/lake/size/1"]}'
    with connect(larder) as connection:
        connection.request("POST", "/_larder/v1/read", body, signed_headers(larder, "v1/read", body))
        socket = connection.sock
        assert len(list(results(connection.getresponse()))) == 1
        connection.request("POST", "/_larder/v1/info", None, signed_headers(larder, "v1/info", b""))
        info = json.load(connection.getresponse())
        assert connection.sock is socket
    assert info["release"] in larder.cli("--version").stdout
    assert (info["http"], info["nodes"], info["limits"]["entries"]) == (larder.http, [], 10_000)


def test_tar_by_curl(site, tmp_path):
    larder = site.larder
    body = json.dumps({"entries": ["/lake/absent", *(f"/lake/{key}" for key in FILES)]})
    archive = subprocess.check_output([
        "curl", "-fsS", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{larder.access}:{larder.secret}",
        "-H", f"x-amz-content-sha256: {hashlib.sha256(body.encode()).hexdigest()}",
        "-H", "Accept: application/x-tar", "-d", body, f"{larder.url}/_larder/v1/read"])
    with tarfile.open(fileobj=io.BytesIO(archive), mode="r|") as tar:
        (name, text), *members = [(member.name, tar.extractfile(member).read()) for member in tar]
    assert name == "_larder/errors/0" and text.startswith(b"404 NoSuchKey ")
    assert members == [(f"lake/{key}", data) for key, data in FILES.items()]
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    assert {key: (tmp_path / "lake" / key).read_bytes() for key in FILES} == FILES


def test_a_tar_whose_member_fails_is_truncated(site):
    files = site.plant("torn", 1, 2 << 20)
    site.proxy.faults({"match": {"times": 1}, "action": {"cut_after": {"bytes": 1 << 20}}}, {"action": "other_version"})
    with (post(site.larder, "v1/read", {"entries": list(files)}, accept="application/x-tar") as reply,
          pytest.raises(http.client.IncompleteRead)):
        reply.read()


def test_announced_files_are_fetched_once(site):
    files = site.plant("next", 30, 100 << 10)
    pair = give(site.larder, "sampler", [allow("s3:GetObject", "lake/next/*"), allow("s3:GetObject", "absent/*")])
    paths = list(files)
    read(site.larder, paths[:10])
    entries = ["/lake/size/1", "/lake/absent", "/absent/a", "/lake", *paths]
    reply = ask(site.larder, "v1/prefetch", {"entries": entries}, pair)
    codes = ["AccessDenied", "AccessDenied", "NoSuchBucket", "InvalidArgument"]
    assert reply == {"accepted": 30, "queued": 30, "expired": 0,
                     "dropped": [{"index": at, "code": code} for at, code in enumerate(codes)]}
    until(lambda: site.proxy.requests() >= len(files))
    assert read(site.larder, paths) == list(files.values())
    assert site.proxy.requests() == len(files)


def test_prefetching_keeps_its_order_and_waits_for_the_reader(minio, tmp_path):
    with running(minio, tmp_path, capacity="16MiB") as site:
        files = site.plant("epoch", 96, 256 << 10)
        paths = random.Random(1).sample(list(files), len(files))
        queued = lambda **more: ask(site.larder, "v1/prefetch", {"entries": [], **more})["queued"]
        site.proxy.reset()

        def fetched():
            """Counts files, because a full cache may evict some pages before they are read."""
            keys = re.findall(r'"GET","path":"/[^/]+/(epoch/\d+)"', site.proxy.log.read_text())
            return {f"/lake/{key}" for key in keys}

        queued(entries=paths)
        # A quarter of the cache holds 16 of the files.
        until(lambda: site.proxy.bytes() == 4 << 20)
        assert queued() == len(paths) - 16
        for start in range(0, 64, 16):
            batch = paths[start:start + 16]
            assert read(site.larder, batch) == [files[path] for path in batch]
            until(lambda count=start + 32: len(fetched()) >= count)
            assert fetched() == set(paths[:start + 32])
        assert (queued(queue="other", replace=True), queued(), queued(replace=True)) == (0, 16, 0)


@FULL
def test_batches_of_the_same_uncached_files_do_not_deadlock(minio, tmp_path):
    with running(minio, tmp_path, 'memory_budget = "64MiB"\n[[rules]]\npath = "/lake/"\ncache = false') as site:
        files = site.plant("small", 24, 200 << 10) | site.plant("large", 8, 24 << 20)

        def is_right(seed):
            paths = random.Random(seed).sample(list(files), len(files))
            with post(site.larder, "v1/read", {"entries": paths}) as reply:
                return all(it.data == files[path] for it, path in zip(results(reply), paths, strict=True))

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            assert all(pool.map(is_right, range(8)))


@FULL
def test_stalled_batches_stay_within_the_memory_budget(minio, tmp_path):
    with running(minio, tmp_path, 'memory_budget = "64MiB"') as site:
        larder = site.larder
        files = site.plant("small", 200, 200 << 10) | site.plant("large", 6, 24 << 20)
        used = lambda: larder.metric("larder_memory_used_bytes")
        with contextlib.ExitStack() as stalled:
            for seed in range(40):
                entries = random.Random(seed).choices(list(files), k=400)
                assert stalled.enter_context(post(larder, "v1/read", {"entries": entries})).status == 200
            assert read(larder, list(files)) == list(files.values())
            assert ask(larder, "v1/read", {"entries": ["x" * 400] * 10_000}) == Failed(503, "SlowDown")
            status = pathlib.Path(f"/proc/{larder.process.pid}/status").read_text()
            assert int(re.search(r"VmHWM:\s+(\d+)", status)[1]) < 256 << 10
        until(lambda: used() == 0)
        assert read(larder, ["/lake/absent"] * 10_000) == [Failed(404, "NoSuchKey")] * 10_000
