# SPDX-License-Identifier: Apache-2.0
"""No metadata, key or id makes a real store act on another object than the one that was authorized."""

import base64
import io
import os
import tarfile

import pytest
from support.forwarding import post_form, running, send
from support.harness import FULL
from support.named_keys import allow, client, code, give

UNPACK = {"snowball-auto-extract": "true"}
OTHERS = ["shared/blue/report", "outside/report"]


def archive():
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name in OTHERS:
            member = tarfile.TarInfo(name)
            member.size = 8
            tar.addfile(member, io.BytesIO(b"replaced"))
    return packed.getvalue()


@pytest.fixture(scope="module", params=["minio", pytest.param("seaweedfs", marks=FULL)])
def larder(request, tmp_path_factory):
    """`lake` is the prefix `shared/` of a bucket, and the key `red` may do anything below `red/`."""
    server, directory = request.getfixturevalue(request.param), tmp_path_factory.mktemp("commands")
    bucket = server.bucket()
    for key in OTHERS:
        server.s3.put_object(Bucket=bucket, Key=key, Body=b"original")
    (directory / "files").mkdir()
    mounts = {"lake": f"s3://{bucket}/shared", "dir": f"file://{directory}/files"}
    with running(directory, mounts, {"AWS_ENDPOINT_URL": server.url, **server.environment()}) as larder:
        larder.red = give(larder, "red", [allow("s3:*", "lake/red/*"), allow("s3:*", "dir/*")])
        larder.others = lambda: {server.s3.get_object(Bucket=bucket, Key=it)["Body"].read() for it in OTHERS}
        yield larder


def test_metadata_that_a_store_executes_is_refused_on_every_way(larder):
    s3, target = client(larder, larder.red), {"Bucket": "lake", "Key": "red/a.tar"}
    s3.put_object(**target, Body=archive(), Metadata={"snowball": "ordinary"})
    assert s3.head_object(**target)["Metadata"] == {"snowball": "ordinary"}
    for metadata in [UNPACK, {"Snowball_Auto_Extract": "true"}, {"minio-snowball-prefix": "x"}]:
        assert code(s3.put_object, **target, Body=archive(), Metadata=metadata) == "InvalidArgument"
    assert code(s3.create_multipart_upload, **target, Metadata=UNPACK) == "InvalidArgument"
    replace = {"MetadataDirective": "REPLACE", "Metadata": UNPACK}
    assert code(s3.copy_object, **target, CopySource=target, **replace) == "InvalidArgument"
    in_query = "/lake/red/a.tar?X-Amz-Meta-Snowball-Auto-Extract=true"
    assert send(larder, "PUT", in_query, body=archive(), pair=larder.red, presign=True).status == 400
    field = {"x-amz-meta-snowball-auto-extract": "true"}
    assert post_form(larder, s3.generate_presigned_post("lake", "red/a.tar", field, [field])).status == 400

    # A directory keeps it in an extended attribute, from where copies and jobs take it along.
    file = larder.directory / "files/a.tar"
    s3.put_object(Bucket="dir", Key="a.tar", Body=archive(), Metadata=UNPACK)
    assert "snowball" in os.getxattr(file, "user.larder").decode(errors="replace")
    assert code(s3.copy_object, **target, CopySource="dir/a.tar") == "InvalidArgument"
    done = larder.cli("sync", "/dir/", "/lake/red/synced/", check=False)
    assert done.returncode != 0 and "snowball-auto-extract" in done.stdout + done.stderr
    assert larder.others() == {b"original"}


@pytest.mark.parametrize("key", ["red/../blue/report", "red/../../outside/report", "red/..\\blue/report"])
def test_a_key_is_no_path(larder, key):
    s3, place = client(larder, larder.red), {"Bucket": "lake", "Key": key}
    s3.put_object(Bucket="lake", Key="red/own", Body=b"own")
    assert code(s3.get_object, **place) != b"original"
    assert code(s3.copy_object, Bucket="lake", Key="red/own", CopySource=place) != "ok"
    code(s3.put_object, **place, Body=b"replaced")
    assert larder.others() == {b"original"}
    code(s3.delete_object, **place)
    code(s3.delete_objects, Bucket="lake", Delete={"Objects": [{"Key": key}]})
    assert larder.others() == {b"original"}


def test_a_key_is_decoded_once(larder):
    s3, place = client(larder, larder.red), {"Bucket": "lake", "Key": "red/%2E%2E/blue/report"}
    assert code(s3.get_object, **place) == "NoSuchKey"
    assert code(s3.copy_object, Bucket="lake", Key="red/own", CopySource=place) != "ok"
    s3.put_object(**place, Body=b"replaced")
    s3.delete_object(**place)
    assert larder.others() == {b"original"}


def test_an_id_is_valid_for_its_own_key_only(larder):
    s3, theirs, ours = client(larder, larder.red), {"Bucket": "lake", "Key": "blue/big"}, {"Bucket": "lake", "Key": "red/big"}
    their_id = larder.s3.create_multipart_upload(**theirs)["UploadId"]
    tag = larder.s3.upload_part(**theirs, UploadId=their_id, PartNumber=1, Body=b"secret")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": tag}]}
    for upload in [their_id, s3.create_multipart_upload(**ours)["UploadId"] + f"/../{their_id}"]:
        assert code(s3.list_parts, **ours, UploadId=upload) != "ok"
        assert code(s3.upload_part, **ours, UploadId=upload, PartNumber=1, Body=b"replaced") != "ok"
        assert code(s3.complete_multipart_upload, **ours, UploadId=upload, MultipartUpload=parts) != "ok"
        code(s3.abort_multipart_upload, **ours, UploadId=upload)
    larder.s3.complete_multipart_upload(**theirs, UploadId=their_id, MultipartUpload=parts)
    assert code(larder.s3.get_object, **theirs) == b"secret"
    version = {"Key": "red/big", "VersionId": "1/../../../blue/report"}
    assert code(s3.get_object, Bucket="lake", **version) == "InvalidArgument"
    assert code(s3.delete_object, Bucket="lake", **version) == "InvalidArgument"
    assert code(s3.delete_objects, Bucket="lake", Delete={"Objects": [version]}) == "InvalidArgument"
    assert code(s3.copy_object, **ours, CopySource={"Bucket": "lake", **version}) == "InvalidArgument"


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_a_continuation_token_holds_no_prefix_of_the_store(larder, delimiter):
    keys = ["paged/a-b", "paged/a/1", "paged/a/2", "paged/b", "paged/c/1"]
    for key in keys:
        larder.s3.put_object(Bucket="lake", Key=key)
    pages = list(larder.s3.get_paginator("list_objects_v2").paginate(
        Bucket="lake", Prefix="paged/", Delimiter=delimiter, PaginationConfig={"PageSize": 1}))
    names = [it.get("Key") or it["Prefix"] for page in pages for it in page.get("Contents", []) + page.get("CommonPrefixes", [])]
    assert names == (["paged/a-b", "paged/a/", "paged/b", "paged/c/"] if delimiter else keys)
    for page, name in zip(pages[:-1], names, strict=False):
        token = base64.urlsafe_b64decode(page["NextContinuationToken"] + "==").decode()
        assert token.rstrip("\U0010ffff") == f"1:\0{name}"


def test_only_the_uploads_of_the_mounted_bucket_are_listed(minio, larder_on):
    mounted, other = minio.bucket(), minio.bucket()
    own = {key: minio.s3.create_multipart_upload(Bucket=mounted, Key=key)["UploadId"] for key in ["a b+c", "d/same"]}
    for key in ["d/same", "hidden", "e/hidden"]:
        minio.s3.create_multipart_upload(Bucket=other, Key=key)
    (larder := larder_on(minio, {"lake": f"s3://{mounted}"})).start()
    for s3 in [larder.s3, client(larder, give(larder, "red", [allow("s3:*")]))]:
        for options in [{}, {"Prefix": ""}, {"EncodingType": "url"}]:
            uploads = s3.list_multipart_uploads(Bucket="lake", **options)["Uploads"]
            assert sorted(it["UploadId"] for it in uploads) == sorted(own.values())
        grouped = s3.list_multipart_uploads(Bucket="lake", Delimiter="/")
        assert ([it["Key"] for it in grouped["Uploads"]], grouped["CommonPrefixes"]) == (["a b+c"], [{"Prefix": "d/"}])
