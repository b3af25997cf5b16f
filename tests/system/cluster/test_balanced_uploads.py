# SPDX-License-Identifier: Apache-2.0
"""Multipart uploads to a store that is not S3, where each request may reach another node."""

import base64
import collections
import hashlib
import json
import re
import signal
import zlib

import pytest
from botocore.exceptions import ClientError
from support.backends import Directory, new_larder  # noqa: F401
from support.balancer import balanced, cluster_on
from support.harness import FULL, free_port, s3_client, until
from support.named_keys import allow, client, code, give
from support.nodes import report
from support.trees import KIB, differing, noise, write_tree
from support.uploads import LARGE, begin, complete, send


@pytest.fixture
def store(tmp_path):
    return Directory(tmp_path / "store")


def listed(s3, **options):
    pages = s3.get_paginator("list_multipart_uploads").paginate(Bucket="lake", **options)
    return [(it["Key"], it["UploadId"]) for page in pages for it in page.get("Uploads", [])]


def refusal(call, **arguments):
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return "{Code}: {Message}".format(**caught.value.response["Error"])


def outcomes(s3, upload):
    """The set of what each kind of request about an upload comes to."""
    return {
        code(s3.upload_part, **upload, PartNumber=1, Body=b"x"),
        code(s3.list_parts, **upload),
        complete(s3, upload, {"PartNumber": 1, "ETag": "00"}),
        code(s3.abort_multipart_upload, **upload),
    }


def test_every_request_works_at_every_node(store, new_larder, tmp_path):  # noqa: F811
    nodes = cluster_on(store, new_larder, tmp_path).nodes
    store.put("source", b"head" + LARGE)
    with balanced(nodes) as s3:
        upload = begin(s3, "a b/ü", ContentType="text/x-parts", Metadata={"by": "test"})
        send(s3, upload, 1, b"is replaced")
        parts = [send(s3, upload, 1, LARGE + b"1")]
        copied = s3.upload_part_copy(
            **upload, PartNumber=2, CopySource="lake/source", CopySourceRange=f"bytes=4-{len(LARGE) + 3}"
        )
        parts += [{"PartNumber": 2, "ETag": copied["CopyPartResult"]["ETag"]}, send(s3, upload, 3, b"")]
        for _ in nodes:
            assert [it["Size"] for it in s3.list_parts(**upload)["Parts"]] == [len(LARGE) + 1, len(LARGE), 0]
        assert {complete(s3, upload, {**parts[0], "ETag": "00"}) for _ in nodes} == {"InvalidPart"}
        assert complete(nodes[1].s3, upload, *parts) == "ok"
        assert {complete(s3, upload, *parts) for _ in nodes} == {"ok"}, "a client may retry"
        assert differing(store.stored("a b/"), {"ü": LARGE + b"1" + LARGE}) == []
        head = s3.head_object(Bucket="lake", Key="a b/ü")
        assert (head["ContentType"], head["Metadata"]) == ("text/x-parts", {"by": "test"})

        # An upload as earlier releases stored it, whose id names no node.
        old = {"Bucket": "lake", "Key": "old", "UploadId": "5f" * 16}
        write_tree(nodes[2].state / "uploads" / old["UploadId"], {"path": b"/lake/old", "1-0f": LARGE})
        uploads = [begin(s3, key) for key in ("k", "k", "k", "j", "other/l")]
        everything = sorted((it["Key"], it["UploadId"]) for it in [old, *uploads])
        assert [listed(s3, MaxUploads=size) for size in (1, 2, 1000)] == [everything] * 3
        assert listed(s3, Prefix="k") == everything[1:4]
        last = send(nodes[0].s3, old, 2, b"new")
        assert complete(nodes[1].s3, old, {"PartNumber": 1, "ETag": "0f"}, last) == "ok"
        assert (store.top / "old").read_bytes() == LARGE + b"new"
        for upload in uploads:
            s3.abort_multipart_upload(**upload)
        assert outcomes(s3, uploads[0]) == {"NoSuchUpload"}
    assert [list((node.state / "uploads").iterdir()) for node in nodes] == [[], [], []]


def test_the_node_that_is_asked_verifies_authorizes_and_logs(store, new_larder, tmp_path):  # noqa: F811
    logging = f'[access_log]\nfile = "{tmp_path}/owner.log"\n'
    cluster = cluster_on(store, new_larder, tmp_path, count=1, more=logging)
    cluster.more = cluster.more.replace("owner.log", "asked.log")
    owner, asked = cluster.nodes[0], cluster.add()
    cluster.agree()
    upload, body = begin(owner.s3, "blue/file"), noise(1024 * KIB + 1)

    def in_trailer(context, **_):
        context["checksum"]["request_algorithm"]["in"] = "trailer"

    trailing = s3_client(asked.url, asked.access, asked.secret)
    trailing.meta.events.register("before-call.s3.UploadPart", in_trailer)
    for algorithm in ("CRC32", "SHA1", "SHA256"):
        for s3 in (asked.s3, trailing):
            part = send(s3, upload, 1, body, ChecksumAlgorithm=algorithm)
    digests = {"ContentMD5": hashlib.md5(body).digest(), "ChecksumCRC32": zlib.crc32(body).to_bytes(4, "big")}
    for name, digest in digests.items():
        option = {name: base64.b64encode(digest).decode()}
        send(asked.s3, upload, 1, body, **option)
        assert code(asked.s3.upload_part, **upload, PartNumber=1, Body=body[::-1], **option) == "BadDigest"
    until(lambda: not list((owner.state / "uploads").glob("*/*.new")))

    red = client(asked, give(asked, "red", [allow("s3:*", "lake/red/*")]))
    assert outcomes(red, upload) == {"AccessDenied"}
    assert outcomes(red, {**upload, "Key": "red/file"}) == {"NoSuchUpload"}
    own, known = begin(owner.s3, "red/file"), upload["UploadId"]
    assert code(red.upload_part_copy, **own, PartNumber=1, CopySource="lake/blue/x") == "AccessDenied"
    assert complete(red, own, send(red, own, 1, b"red")) == "ok"
    for forged in ("0" * 16 + known[16:], known[:16] + "0" * 32, known[16:], f"{known[:16]}/../{known}", "ü" * 24):
        assert code(asked.s3.list_parts, **{**upload, "UploadId": forged}) == "NoSuchUpload", forged
    assert complete(asked.s3, upload, part) == "ok"
    assert differing(store.stored(), {"blue/file": body, "red/file": b"red"}) == []

    for node in cluster.nodes:
        node.stop()

    def logged(name):
        lines = map(json.loads, (tmp_path / f"{name}.log").read_text().splitlines())
        return collections.Counter(it["operation"] for it in lines if it.get("key") and it["outcome"] == "ok")

    assert logged("owner") == {"REST.POST.UPLOADS": 2}
    assert logged("asked") == {"REST.PUT.PART": 9, "REST.POST.UPLOAD": 2}


def test_an_owner_that_is_killed_moves_and_leaves(store, new_larder, tmp_path):  # noqa: F811
    cluster = cluster_on(store, new_larder, tmp_path)
    owner = cluster.nodes[2]
    upload, abandoned, identity = begin(owner.s3, "file"), begin(owner.s3, "abandoned"), report(owner)[0]["id"]
    with balanced(cluster.nodes) as s3:
        parts = [send(s3, upload, 1, LARGE)]
        owner.kill()
        assert outcomes(s3, upload) == {"ServiceUnavailable"}
        message = refusal(s3.list_multipart_uploads, Bucket="lake")
        assert re.match(f"ServiceUnavailable: .*node {identity}.* is not responding", message), message

        owner.config = re.sub(r'listen = ".*"', f'listen = "127.0.0.1:{free_port()}"', owner.config)
        owner.start()
        until(lambda: all(code(node.s3.list_parts, **upload) == "ok" for node in cluster.nodes))
        parts.append(send(cluster.nodes[0].s3, upload, 2, b"end"))
        assert complete(cluster.nodes[1].s3, upload, *parts) == "ok"
        assert differing(store.stored(), {"file": LARGE + b"end"}) == []

        owner.cli("leave")
        until(lambda: owner.process.poll() is not None)
        assert outcomes(s3, abandoned) == {"NoSuchUpload"}
        assert "has left the cluster" in refusal(s3.list_parts, **abandoned)
        assert listed(s3) == []


def test_an_upload_stays_with_its_store(store, new_larder, tmp_path):  # noqa: F811
    cluster = cluster_on(store, new_larder, tmp_path, count=1)
    other = cluster.add(mounts={"lake": Directory(tmp_path / "other").uri})
    cluster.agree()
    upload = begin(cluster.nodes[0].s3, "file")
    assert re.match("NoSuchUpload: .* a different store", refusal(other.s3.list_parts, **upload))
    assert listed(other.s3) == []


@FULL
def test_a_frozen_owner_hangs_no_request(store, new_larder, tmp_path):  # noqa: F811
    owner, asked = cluster_on(store, new_larder, tmp_path, count=2).nodes
    upload = begin(owner.s3, "file")
    owner.process.send_signal(signal.SIGSTOP)
    try:
        assert code(asked.s3.upload_part, **upload, PartNumber=1, Body=LARGE) == "ServiceUnavailable"
    finally:
        owner.process.send_signal(signal.SIGCONT)
    assert complete(asked.s3, upload, send(asked.s3, upload, 1, b"thawed")) == "ok"
