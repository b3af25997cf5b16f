# SPDX-License-Identifier: Apache-2.0
"""The store gets what S3 defines for the authorized operation, and nothing else."""

import pytest
from botocore.session import get_session
from support.forwarding import reaching, recorded, send

MODEL = get_session().get_service_model("s3")
# They name what has to exist, or make Larder probe the store first; other tests send them.
SKIPPED = ("content-length", "content-md5", "if-", "x-amz-if-", "x-amz-checksum-crc", "x-amz-checksum-sha")


@pytest.fixture(scope="module")
def larder(tmp_path_factory):
    with recorded(tmp_path_factory.mktemp("requests")) as running:
        yield running


@pytest.mark.parametrize(("operation", "target"), [
    ("PutObject", "/lake/a"), ("CopyObject", "/lake/a"), ("CreateMultipartUpload", "/lake/a?uploads="),
    ("UploadPart", "/lake/a?partNumber=1&uploadId=u"), ("UploadPartCopy", "/lake/a?partNumber=1&uploadId=u"),
    ("DeleteObject", "/lake/a?versionId=v"), ("PutObjectAcl", "/lake/a?acl="), ("PutObjectRetention", "/lake/a?retention="),
    ("PutBucketAcl", "/whole?acl="), ("PutBucketLifecycleConfiguration", "/whole?lifecycle="),
])
def test_every_header_that_the_sdk_knows_for_an_operation_passes(larder, operation, target, monkeypatch):
    model = MODEL.operation_model(operation)
    places = [it.serialization for it in model.input_shape.members.values()]
    names = [it["name"].lower() for it in places if it.get("location") == "header"]
    headers = {name: "lake/b" for name in names if not name.startswith(SKIPPED)}
    # A request for encryption is preceded by a probe, which the store must confirm.
    monkeypatch.setattr(larder.store, "reply", (200, {"etag": '"1"', "x-amz-server-side-encryption": "lake/b"}, b""))
    reply, changes = reaching(larder, lambda: send(larder, model.http["method"], target, headers))
    [change] = [it for it in changes if "/probe-" not in it.path]
    assert reply.status == 200 and len(headers) > 2
    assert set(headers) - set(change.headers) == set()


@pytest.mark.parametrize(("method", "target", "headers", "status"), [
    ("PUT", "/lake/a", {"x-amz-invented": "1"}, 501),
    ("PUT", "/lake/a?x-amz-invented=1", {}, 501),
    ("PUT", "/lake/a", {"x-amz-rename-source": "/real-bucket/outside"}, 501),
    ("PUT", "/lake/a", {"x-amz-copy-source": "lake/b", "x-amz-copy-source-version-id": "1"}, 501),
    ("PUT", "/lake/a", {"x-amz-trailer": "x-amz-acl"}, 501),
    ("PUT", "/lake/a", {"x-goog-if-generation-match": "0"}, 501),
    ("PUT", "/lake/a?rgwx-uid=admin", {}, 501),
    ("PUT", "/lake/a?versionId=old", {}, 501),
    ("PUT", "/lake/a?acl=&tagging=", {}, 501),
    ("PUT", "/lake/a?tagging=", {"x-amz-copy-source": "lake/b"}, 501),
    ("DELETE", "/lake/dir", {"x-minio-force-delete": "true"}, 501),
    ("DELETE", "/whole?invented=", {}, 501),
    ("PUT", "/lake/a?x-amz-acl=public-read", {"x-amz-acl": "private"}, 400),
    ("PUT", "/lake/a?x-amz-meta-a=b%0D%0Ax-amz-acl%3Apublic-read", {}, 400),
    ("PUT", "/lake/a?uploadId=u", {}, 400),
    ("DELETE", "/lake/a?uploadId=", {}, 400),
    ("DELETE", "/lake/a?uploadId=a&uploadId=b", {}, 400),
])
def test_a_change_with_more_than_its_operation_has_is_refused(larder, method, target, headers, status):
    reply, changes = reaching(larder, lambda: send(larder, method, target, headers))
    assert (reply.status, changes) == (status, []), reply.text


def test_what_means_nothing_is_dropped(larder):
    idle = {"x-amz-api-version": "2006-03-01", "x-amz-user-agent": "a", "x-amz-replication-status": "REPLICA",
            "x-minio-source-mtime": "1", "x-object-manifest": "other/", "x-amz-acl": "public-read", "x-amz-meta-a": "b"}
    target = "/lake/a?partNumber=1&uploadId=u&x-id=UploadPart&x-user=me"
    reply, [part] = reaching(larder, lambda: send(larder, "PUT", target, idle))
    assert (reply.status, part.query) == (200, {"partNumber": "1", "uploadId": "u"})
    assert not set(idle) & set(part.headers)


def test_headers_in_a_presigned_query_reach_the_store_as_headers(larder):
    target = "/lake/a?X-Amz-Meta-Colour=dark%20blue&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32"
    reply, [put] = reaching(larder, lambda: send(larder, "PUT", target, body=b"1", presign=True))
    assert (reply.status, put.query) == (200, {"x-amz-checksum-crc32": "AAAAAA=="})
    assert put.headers["x-amz-meta-colour"] == "dark blue"


def test_a_restore_writes_nowhere_else(larder):
    def restore(inner):
        body = f"<RestoreRequest>{inner}</RestoreRequest>".encode()
        reply, changes = reaching(larder, lambda: send(larder, "POST", "/lake/a?restore=", body=body))
        return reply.status, len(changes)

    assert restore("<Days>1</Days>") == (200, 1)
    assert restore("<OutputLocation><S3><BucketName>other</BucketName></S3></OutputLocation>") == (501, 0)
