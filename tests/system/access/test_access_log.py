# SPDX-License-Identifier: Apache-2.0
"""Who did what at which face, in lines of JSON."""

import json
import os
import urllib.error
import urllib.request

import botocore.exceptions
import pytest
from support.nodes import until


@pytest.fixture
def logged(make_larder, bucket, tmp_path):
    """One Larder with an access log, and what that says so far."""
    file = tmp_path / "access.log"
    larder = make_larder(
        {"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt",
        config=f'[access_log]\nfile = "{file}"\n',
    )
    larder.start()
    return larder, file


def lines(file):
    return [json.loads(line) for line in file.read_text().splitlines()]


def operations(file):
    return [(line["operation"], line["key"]) for line in lines(file)]


def test_every_face_is_logged(logged):
    larder, file = logged
    larder.s3.put_object(Bucket="lake", Key="a ü", Body=b"12345")
    larder.s3.put_object(Bucket="lake", Key="plain", Body=b"12345")
    larder.s3.get_object(Bucket="lake", Key="plain")["Body"].read()
    larder.s3.get_object(Bucket="lake", Key="a ü")["Body"].read()
    larder.s3.get_object(Bucket="lake", Key="a ü", IfMatch="*", Range="bytes=0-1")["Body"].read()
    larder.s3.list_objects_v2(Bucket="lake", Prefix="a")
    with pytest.raises(botocore.exceptions.ClientError):
        larder.s3.get_object(Bucket="lake", Key="none")
    assert (larder.fuse / "lake/a ü").read_bytes() == b"12345"
    (larder.fuse / "lake/b").write_bytes(b"123")
    assert larder.cli("cat", "/lake/b").stdout == "123"
    os.unlink(larder.fuse / "lake/b")
    larder.s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": "a ü"}, {"Key": "x"}]})
    expected = [
        ("REST.PUT.OBJECT", "a ü"), ("REST.GET.OBJECT", "a ü"), ("REST.GET.OBJECT", "a ü"),
        ("REST.PUT.OBJECT", "plain"), ("REST.GET.OBJECT", "plain"),
        ("REST.GET.BUCKET", ""), ("REST.GET.OBJECT", "none"), ("MOUNT.GET.OBJECT", "a ü"),
        ("MOUNT.PUT.OBJECT", "b"), ("CONTROL.GET.OBJECT", "b"), ("MOUNT.DELETE.OBJECT", "b"),
        ("BATCH.DELETE.OBJECT", "a ü"), ("BATCH.DELETE.OBJECT", "x"),
        ("REST.POST.MULTI_OBJECT_DELETE", ""),
    ]
    until(lambda: sorted(operations(file)) == sorted(expected))
    told = {line["operation"]: line for line in lines(file)}
    gets = [line for line in lines(file) if line["operation"] == "REST.GET.OBJECT"]
    for get, sent in zip(gets, [5, 5, 2], strict=False):
        assert (get["bytes_sent"], get["object_size"]) == (sent, 5)
        assert (get["requester"], get["remote_ip"]) == (larder.access, "127.0.0.1")
        assert get["cache"] in ("hit", "revalidated") and get["version"] and get["request_id"]
    missing = next(line for line in lines(file) if line["key"] == "none")
    assert (missing["http_status"], missing["error_code"]) == (404, "NoSuchKey") and missing["error"]
    read = told["MOUNT.GET.OBJECT"]
    assert (read["requester"], read["bytes_sent"]) == (f"uid:{os.getuid()}", 5)


def test_refusals_are_logged_and_secrets_are_not(logged):
    larder, file = logged
    larder.s3.put_object(Bucket="lake", Key="k", Body=b"12345")
    url = larder.s3.generate_presigned_url("get_object", {"Bucket": "lake", "Key": "k"})
    assert urllib.request.urlopen(url, timeout=30).read() == b"12345"
    with pytest.raises(urllib.error.HTTPError):
        urllib.request.urlopen(url.replace("/k", "/other"), timeout=30)
    until(lambda: len(lines(file)) == 3)
    signature = url.split("X-Amz-Signature=")[1][:64]
    assert signature not in file.read_text() and larder.secret not in file.read_text()
    refused = lines(file)[-1]
    assert (refused["http_status"], refused["requester"], refused["key"]) == (403, "-", "other")


def test_the_file_may_be_moved_away_and_a_full_disk_costs_no_line(make_larder, bucket, disk):
    file = disk.path / "access.log"
    larder = make_larder({"lake": f"s3://{bucket}"}, config=f'[access_log]\nfile = "{file}"\n')
    larder.start()
    ask = lambda: larder.s3.list_objects_v2(Bucket="lake")
    ask()
    until(lambda: len(lines(file)) == 1)
    file.rename(disk.path / "access.log.1")
    ask()
    until(lambda: file.exists() and len(lines(file)) == 1)
    disk.leave_room(0)
    for _ in range(100):
        ask()
    (disk.path / "somebody-else").unlink()
    until(lambda: len(file.read_bytes().splitlines()) == 101)
    assert len(lines(file)) == 101, "each is whole"
