# SPDX-License-Identifier: Apache-2.0
"""Writes that are more than a body under a key: what they ask for is done or refused."""

import os
import subprocess
import urllib.error
import urllib.request

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from support.harness import WAIT_S

SECRET = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def refusal(operation, **arguments):
    with pytest.raises(ClientError) as refused:
        operation(**arguments)
    return refused.value.response["ResponseMetadata"]["HTTPStatusCode"]


def presigned_put(larder, target, body=b""):
    """The code of the answer. The JavaScript SDK puts `x-amz-*` headers into `target`."""
    request = AWSRequest("PUT", larder.url + target)
    S3SigV4QueryAuth(Credentials(larder.access, larder.secret), "s3", "us-east-1").add_auth(request)
    try:
        with urllib.request.urlopen(urllib.request.Request(request.url, body, method="PUT"), timeout=WAIT_S) as reply:
            return reply.status
    except urllib.error.HTTPError as error:
        return error.code


def read(larder, key, **more):
    return larder.s3.get_object(Bucket="lake", Key=key, **more)["Body"].read()


@pytest.fixture
def both(make_larder, bucket, tmp_path):
    (tmp_path / "files").mkdir()
    larder = make_larder({"lake": f"s3://{bucket}", "dir": f"file://{tmp_path}/files"}, writable=["lake", "dir"])
    larder.start()
    return larder


def test_who_lost_a_conditional_write_reads_the_winner(origin, bucket, writable):
    assert refusal(writable.s3.get_object, Bucket="lake", Key="commit") == 404
    origin.s3.put_object(Bucket=bucket, Key="commit", Body=b"first")
    assert refusal(writable.s3.put_object, Bucket="lake", Key="commit", IfNoneMatch="*") == 412
    seen = writable.s3.get_object(Bucket="lake", Key="commit")
    assert seen["Body"].read() == b"first"
    origin.s3.put_object(Bucket=bucket, Key="commit", Body=b"second")
    assert refusal(writable.s3.put_object, Bucket="lake", Key="commit", IfMatch=seen["ETag"]) == 412
    assert read(writable, "commit") == b"second"


def test_no_byte_under_a_customers_key_is_cached(writable):
    secret, plain = os.urandom(100_000), os.urandom(100_000)
    writable.s3.put_object(Bucket="lake", Key="whole", Body=secret, **SECRET)
    upload = {"Bucket": "lake", "Key": "parted"}
    upload["UploadId"] = writable.s3.create_multipart_upload(**upload, **SECRET)["UploadId"]
    tag = writable.s3.upload_part(**upload, PartNumber=1, Body=secret, **SECRET)["ETag"]
    writable.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]})
    writable.s3.put_object(Bucket="lake", Key="plain", Body=plain)
    for key in ["whole", "parted"]:
        assert read(writable, key, **SECRET) == secret
        assert refusal(writable.s3.get_object, Bucket="lake", Key=key) == 400
    writable.stop()
    cached = b"".join(it.read_bytes() for it in writable.cache.glob("pages/*/*"))
    assert plain[:64] in cached and secret[:64] not in cached


def test_what_is_appended_is_not_taken_for_the_object(both, tmp_path):
    for position, body in [(0, b"first"), (5, b"other")]:
        assert presigned_put(both, f"/lake/log?append=&position={position}", body) == 200
    assert read(both, "log") == b"firstother"


def test_a_copy_between_stores_gets_what_it_asks_for(origin, bucket, both):
    both.s3.put_object(Bucket="dir", Key="a", Body=b"a", ContentType="a/b", Metadata={"by": "me"})
    copy = {"CopySource": "dir/a", "Bucket": "lake"}
    told = both.s3.copy_object(**copy, Key="shared", ACL="authenticated-read")["CopyObjectResult"]
    head = origin.s3.head_object(Bucket=bucket, Key="shared")
    assert (head["ETag"], head["ContentType"], head["Metadata"]["by"]) == (told["ETag"], "a/b", "me")
    assert len(origin.s3.get_object_acl(Bucket=bucket, Key="shared")["Grants"]) == 2
    both.s3.copy_object(**copy, Key="secret", MetadataDirective="REPLACE", ContentType="c/d", **SECRET)
    assert refusal(origin.s3.get_object, Bucket=bucket, Key="secret") == 400
    assert origin.s3.head_object(Bucket=bucket, Key="secret", **SECRET)["ContentType"] == "c/d"
    assert read(both, "secret", **SECRET) == read(both, "shared") == b"a"


def test_a_directory_refuses_what_it_would_get_wrong(both, tmp_path):
    s3, where = both.s3, {"Bucket": "dir", "Key": "a"}
    s3.put_object(**where, Body=b"kept")
    for more in [SECRET, {"WriteOffsetBytes": 4}, {"ObjectLockLegalHoldStatus": "ON"}]:
        assert refusal(s3.put_object, **where, Body=b"lost", **more) == 501
    assert refusal(s3.create_multipart_upload, **where, **SECRET) == 501
    assert refusal(s3.delete_object, **where, IfMatchSize=99) == 501
    told = s3.delete_objects(Bucket="dir", Delete={"Objects": [{"Key": "a", "ETag": '"other"'}]})
    assert [it["Code"] for it in told["Errors"]] == ["NotImplemented"]
    assert presigned_put(both, "/dir/a?append=&position=4", b"lost") == 501
    assert (tmp_path / "files/a").read_bytes() == b"kept"


def test_a_presigned_copy_is_no_put_of_nothing(both):
    for name in ["lake", "dir"]:
        both.s3.put_object(Bucket=name, Key="a", Body=b"kept")
        assert presigned_put(both, f"/{name}/a?x-amz-copy-source={name}%2Fb") == 501
        assert both.s3.get_object(Bucket=name, Key="a")["Body"].read() == b"kept"


def test_presigned_puts_get_the_headers_of_the_mount(origin, bucket, make_larder):
    config = f"""[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nwritable = true
        [mount.write_headers]\nx-amz-acl = "authenticated-read" """
    larder = make_larder({}, config=config)
    larder.start()
    for key, query, grants in [("a", "X-Amz-Content-Sha256=UNSIGNED-PAYLOAD", 2), ("b", "x-amz-acl=private", 1)]:
        assert presigned_put(larder, f"/lake/{key}?{query}", b"x") == 200
        assert len(origin.s3.get_object_acl(Bucket=bucket, Key=key)["Grants"]) == grants, key


def test_a_part_whose_end_the_disk_did_not_take_is_refused(both):
    uploads = both.state / "uploads"
    uploads.mkdir(exist_ok=True)
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8k", "tmpfs", uploads], check=False).returncode:
        pytest.skip("no tmpfs can be mounted here")
    try:
        upload = {"Bucket": "dir", "Key": "a"}
        upload["UploadId"] = both.s3.create_multipart_upload(**upload)["UploadId"]
        assert refusal(both.s3.upload_part, **upload, PartNumber=1, Body=bytes(5_000)) == 503
    finally:
        subprocess.run(["umount", "--lazy", uploads], check=True)
