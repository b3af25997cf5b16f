# SPDX-License-Identifier: Apache-2.0
"""Completing and listing multipart uploads to a store that is not S3."""

import base64
import hashlib
import signal
import tarfile
import threading
import time
import types
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError, ReadTimeoutError
from support.backends import Directory, new_larder  # noqa: F401
from support.balancer import cluster_on
from support.clouds import AZURE_KEY, Azure, Blob
from support.harness import FULL, ROOT, WAIT_S, s3_client, until
from support.named_keys import code
from support.stores import serving
from support.trees import noise
from support.uploads import LARGE, begin, complete, send

NO_METADATA_SERVICE = {"AWS_EC2_METADATA_DISABLED": "true"}


class SlowAzure(Azure):
    """Holds each write until `released` is set, and each lookup while `answers_lookups` is clear."""

    def __init__(self):
        super().__init__()
        self.released, self.answers_lookups, self.held = threading.Event(), threading.Event(), 0
        self.answers_lookups.set()

    def __call__(self, request):
        if len(request.body) < int(request.headers.get("content-length", 0)):
            return self.error(400, "InvalidInput")
        if request.command == "PUT":
            self.held += 1
            self.released.wait(4 * WAIT_S)
        if request.command == "HEAD" and not self.answers_lookups.is_set():
            self.held += 1
            self.answers_lookups.wait(4 * WAIT_S)
        return super().__call__(request)


@pytest.fixture
def slow(new_larder, tmp_path):  # noqa: F811
    """The mock, two nodes, and a pool for requests that wait."""
    azure = SlowAzure()
    with serving(azure) as url, ThreadPoolExecutor(8) as pool:
        environment = {**AZURE_KEY, **NO_METADATA_SERVICE}
        store = types.SimpleNamespace(uri="az://box", settings={"endpoint": url}, environment=environment)
        yield azure, cluster_on(store, new_larder, tmp_path, count=2).nodes, pool
        azure.released.set()
        azure.answers_lookups.set()


@pytest.fixture
def directory(new_larder, tmp_path):  # noqa: F811
    store = Directory(tmp_path / "store")
    store.environment = NO_METADATA_SERVICE
    return store, cluster_on(store, new_larder, tmp_path, count=2).nodes


def impatient(node, seconds):
    return s3_client(node.url, node.access, node.secret, read_timeout=seconds)


def outcome(s3, upload, *parts, **options):
    """The status and the error code, or the ETag."""
    try:
        return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": list(parts)}, **options)["ETag"]
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]


def encoded(digest):
    return base64.b64encode(digest).decode()


def crc32(data):
    return zlib.crc32(data).to_bytes(4, "big")


def sha256(data):
    return hashlib.sha256(data).digest()


@pytest.mark.parametrize("writer", [0, 1], ids=["owner", "other"])
def test_retries_join_a_slow_completion(slow, writer):
    azure, nodes, pool = slow
    upload = begin(nodes[0].s3, "file")
    part = send(nodes[0].s3, upload, 1, b"parts")
    with pytest.raises(ReadTimeoutError):
        outcome(impatient(nodes[writer], 0.3), upload, part)
    until(lambda: azure.held)
    retries = [pool.submit(outcome, impatient(node, 3), upload, part) for node in nodes * 2]
    different = pool.submit(complete, nodes[1].s3, upload, part, MpuObjectSize=1)
    assert {code(node.s3.abort_multipart_upload, **upload) for node in nodes} == {"OperationAborted"}
    time.sleep(4)
    assert not any(it.done() for it in retries), "whitespace keeps the clients waiting"
    azure.released.set()
    assert {it.result() for it in retries} == {nodes[0].s3.head_object(Bucket="lake", Key="file")["ETag"]}
    assert different.result() == "NoSuchUpload"
    nodes[1 - writer].s3.put_object(Bucket="lake", Key="file", Body=b"newer")
    assert {complete(node.s3, upload, part) for node in nodes} == {"ok"}
    assert {code(node.s3.abort_multipart_upload, **upload) for node in nodes} == {"NoSuchUpload"}
    assert (azure.held, azure.blobs["file"].body) == (2, b"newer")


def test_a_late_failure_reaches_every_request_and_keeps_the_upload(slow):
    azure, nodes, pool = slow
    upload = begin(nodes[0].s3, "file")
    part = send(nodes[0].s3, upload, 1, b"parts")
    azure.refusals["file"] = (400, "InvalidMetadata")
    requests = [pool.submit(complete, node.s3, upload, part) for node in nodes * 2]
    until(lambda: azure.held)
    time.sleep(2)
    azure.released.set()
    assert {it.result() for it in requests} == {"InvalidArgument"}
    assert azure.held == 1
    azure.refusals.clear()
    assert complete(nodes[1].s3, upload, part) == "ok"


def test_preconditions_keep_their_status_at_a_slow_store(slow):
    azure, nodes, _ = slow
    azure.blobs["file"] = Blob(b"old")
    upload, absent = begin(nodes[0].s3, "file"), begin(nodes[0].s3, "absent")
    part = send(nodes[0].s3, upload, 1, b"parts")
    send(nodes[0].s3, absent, 1, b"parts")
    for node in nodes:
        assert outcome(node.s3, upload, part, IfNoneMatch="*") == (412, "PreconditionFailed")
        assert outcome(node.s3, upload, part, IfMatch='"other"') == (412, "PreconditionFailed")
        assert outcome(node.s3, absent, part, IfMatch='"other"') == (404, "NoSuchKey")
        assert outcome(node.s3, upload, {**part, "ETag": "00"}) == (400, "InvalidPart")
    assert azure.held == 0
    azure.released.set()
    assert complete(nodes[1].s3, upload, part, IfMatch=f'"{azure.blobs["file"].version}"') == "ok"


def test_a_stored_lease_is_honoured(directory):
    _, (owner, other) = directory
    upload = begin(owner.s3, "file")
    owner.kill()
    [staged] = [it for it in (owner.state / "uploads").iterdir() if it.is_dir()]
    with tarfile.open(ROOT / "tests/system/formats/lease-1.tar.gz") as packed:
        (staged / "lease").write_bytes(packed.extractfile("lease").read())
    owner.start()
    until(lambda: code(other.s3.abort_multipart_upload, **upload) == "OperationAborted")


def test_a_lease_outlasts_a_restart_of_the_owner(slow):
    azure, (owner, writer), pool = slow
    upload = begin(owner.s3, "file")
    part = send(owner.s3, upload, 1, b"parts")
    first = pool.submit(complete, writer.s3, upload, part)
    until(lambda: azure.held)
    owner.kill()
    owner.start()
    assert code(owner.s3.abort_multipart_upload, **upload) == "OperationAborted"
    retry = pool.submit(complete, owner.s3, upload, part)
    time.sleep(1)
    azure.released.set()
    assert (first.result(), retry.result(), azure.held) == ("ok", "ok", 1)


@FULL
def test_an_abort_wins_over_a_writer_that_lost_its_lease(slow):
    azure, (owner, writer), pool = slow
    upload = begin(owner.s3, "file")
    part = send(owner.s3, upload, 1, noise(100))
    azure.released.set()
    azure.answers_lookups.clear()
    first = pool.submit(complete, writer.s3, upload, part, IfNoneMatch="*")
    until(lambda: azure.held)
    writer.process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: code(owner.s3.abort_multipart_upload, **upload) == "ok")
    finally:
        azure.answers_lookups.set()
        writer.process.send_signal(signal.SIGCONT)
    assert first.result() != "ok"
    assert azure.writes == []


def test_checksums_and_size_are_compared_before_the_object_is_replaced(directory):
    store, nodes = directory
    bodies, whole = [LARGE, b"end"], LARGE + b"end"
    for node, (name, digest) in zip(nodes, [("CRC32", crc32), ("SHA256", sha256)], strict=True):
        store.put("file", b"old")
        s3, field, wrong = node.s3, f"Checksum{name}", encoded(digest(b"wrong"))
        upload, parts = begin(nodes[0].s3, "file", ChecksumAlgorithm=name), []
        for number, body in enumerate(bodies, 1):
            reply = s3.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm=name)
            assert reply[field] == encoded(digest(body))
            parts.append({"PartNumber": number, "ETag": reply["ETag"], field: reply[field]})
        composite = encoded(digest(b"".join(map(digest, bodies))))
        assert outcome(s3, upload, *parts, MpuObjectSize=len(whole) - 1) == (400, "InvalidRequest")
        assert complete(s3, upload, {**parts[0], field: wrong}, parts[1]) == "InvalidPart"
        assert complete(s3, upload, parts[0], {**parts[1], field: wrong}) == "InvalidPart"
        for value in (wrong, f"{wrong}-2", f"{composite}-3"):
            assert complete(s3, upload, *parts, **{field: value}) == "BadDigest"
        assert complete(s3, upload, *parts, **{field: composite}, ChecksumType="FULL_OBJECT") == "BadDigest"
        assert store.stored() == {"file": b"old"}
        right = encoded(crc32(whole)) if name == "CRC32" else f"{composite}-2"
        assert complete(s3, upload, *parts, **{field: right}, MpuObjectSize=len(whole)) == "ok"
        assert store.stored() == {"file": whole}
        assert complete(s3, upload, *parts, **{field: wrong}) == "NoSuchUpload"


@pytest.mark.parametrize("body", [b"parts", b""])
def test_a_wrong_checksum_sends_nothing_to_azure(slow, body):
    azure, nodes, _ = slow
    azure.released.set()
    upload = begin(nodes[0].s3, "file")
    part = send(nodes[0].s3, upload, 1, body)
    assert complete(nodes[1].s3, upload, part, ChecksumCRC32=encoded(crc32(b"wrong"))) == "BadDigest"
    assert azure.blobs == {}


def test_listings_are_paginated(directory):
    _, nodes = directory
    keys = ["a", "a", "a/1", "a/2", "a/b/3", "a0", "b c/1", "z"]
    uploads = [begin(nodes[at % 2].s3, key) for at, key in enumerate(keys)]
    s3 = nodes[1].s3

    def pages(operation, size, **options):
        return list(s3.get_paginator(operation).paginate(**options, PaginationConfig={"PageSize": size}))

    def names(size, **options):
        found = [
            sorted([it["Key"] for it in page.get("Uploads", [])] + [it["Prefix"] for it in page.get("CommonPrefixes", [])])
            for page in pages("list_multipart_uploads", size, Bucket="lake", **options)
        ]
        assert all(0 < len(page) <= size for page in found)
        return [name for page in found for name in page]

    for size in (1, 2, 1000):
        assert names(size) == keys
        assert names(size, Delimiter="/") == ["a", "a", "a/", "a0", "b c/", "z"]
        assert names(size, Delimiter="/", Prefix="a/") == ["a/1", "a/2", "a/b/"]
    assert names(10, Prefix="b", Delimiter="/", EncodingType="url") == ["b%20c/"]

    for number in (1, 2, 5, 10):
        send(s3, uploads[0], number, b"x")
    for size, expected in ((2, [[1, 2], [5, 10]]), (3, [[1, 2, 5], [10]])):
        assert [[it["PartNumber"] for it in page["Parts"]] for page in pages("list_parts", size, **uploads[0])] == expected
    assert "Parts" not in s3.list_parts(**uploads[0], PartNumberMarker=10)
    assert code(s3.list_parts, **uploads[0], MaxParts=-1) == "InvalidArgument"
