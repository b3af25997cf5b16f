# SPDX-License-Identifier: Apache-2.0
"""Where Larder has a part of its own in versions, settings, forms and copies."""

import os
import socket
import subprocess
import sys
import urllib.error
import urllib.request

import pytest
from botocore.exceptions import ClientError
from support.harness import call, clean_environment

ON = {"VersioningConfiguration": {"Status": "Enabled"}}


def code(operation, **arguments):
    with pytest.raises(ClientError) as refused:
        operation(**arguments)
    return refused.value.response["Error"]["Code"]


def test_an_old_version_is_cached_for_all_nodes_until_it_is_deleted(origin, bucket, proxy, make_cluster):
    origin.s3.put_bucket_versioning(Bucket=bucket, **ON)
    bodies = [os.urandom(300_000) for _ in range(2)]
    ids = [origin.s3.put_object(Bucket=bucket, Key="a", Body=body)["VersionId"] for body in bodies]
    nodes = make_cluster(2, writable=["lake"]).nodes
    old = {"Bucket": "lake", "Key": "a", "VersionId": ids[0]}
    for _ in range(2):
        proxy.reset()
        for node in nodes:
            assert node.s3.get_object(**old)["Body"].read() == bodies[0]
            assert node.s3.get_object(Bucket="lake", Key="a")["Body"].read() == bodies[1]
    assert proxy.requests() == 0
    assert [it["Key"] for it in nodes[0].s3.list_objects_v2(Bucket="lake")["Contents"]] == ["a"]
    nodes[0].s3.delete_object(**old)
    for node in nodes:
        assert code(node.s3.get_object, **old) == code(origin.s3.get_object, **{**old, "Bucket": bucket})


def test_a_mount_reaches_no_further_than_its_prefix(origin, bucket, make_larder):
    for key in ["in/a", "out"]:
        origin.s3.put_object(Bucket=bucket, Key=key)
    larder = make_larder({"part": f"s3://{bucket}/in", "all": f"s3://{bucket}"}, writable=["part"])
    larder.start()
    assert [it["Key"] for it in larder.s3.list_object_versions(Bucket="part")["Versions"]] == ["a"]
    for name in ["part", "all"]:
        assert code(larder.s3.put_bucket_versioning, Bucket=name, **ON) == "AccessDenied"
        assert "Status" not in larder.s3.get_bucket_versioning(Bucket=name)
    assert larder.s3.list_objects_v2(Bucket="part", ContinuationToken="")["KeyCount"] == 1


def test_an_expiry_out_of_range_and_a_put_without_a_length(writable):
    where = {"Bucket": "lake", "Key": "a"}
    for seconds in [-7, 604_801]:
        with pytest.raises(urllib.error.HTTPError, match="403"):
            call(writable.s3.generate_presigned_url("get_object", where, ExpiresIn=seconds))
    target = writable.s3.generate_presigned_url("put_object", where).removeprefix(writable.url)
    with socket.create_connection(("127.0.0.1", writable.s3_port), 30) as line:
        line.sendall(f"PUT {target} HTTP/1.1\r\nHost: 127.0.0.1:{writable.s3_port}\r\n\r\n".encode())
        assert line.recv(12) == b"HTTP/1.1 411"


@pytest.mark.parametrize("anonymous", [False, True])
def test_forms_name_their_files(make_larder, bucket, stored, tmp_path, anonymous):
    config = f"s3.anonymous = {str(anonymous).lower()}"
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], config=config)
    larder.start()
    (tmp_path / "cat.txt").write_text("${filename}")

    def post(fields):
        form = [word for pair in fields.items() for word in ["--form-string", "=".join(pair)]]
        command = ["curl", "-so/dev/null", "-w%{http_code}", *form, "-Ffile=@cat.txt", "-Fsubmit=Upload", f"{larder.url}/lake"]
        return subprocess.check_output(command, cwd=tmp_path, env=clean_environment(), timeout=30)

    assert post(larder.s3.generate_presigned_post("lake", "signed/${filename}")["fields"]) == b"204"
    assert post({"key": "plain/${filename}"}) == (b"204" if anonymous else b"403")
    assert stored() == dict.fromkeys(["signed/cat.txt", "plain/cat.txt"][:1 + anonymous], b"${filename}")


@pytest.mark.parametrize(("more", "status"), [({}, 204), ({"success_action_status": "201"}, 201), ({"success_action_redirect": "http://127.0.0.1/done"}, 303)])
def test_the_reply_to_a_form_names_the_object(writable, more, status):
    signed = writable.s3.generate_presigned_post("lake", "a b/é.txt", dict(more), [more] if more else None)
    form = [word for pair in signed["fields"].items() for word in ["--form-string", "=".join(pair)]]
    command = ["curl", "-so/dev/null", "-w%{http_code} %header{etag} %header{location}", *form, "-Ffile=x;filename=x", f"{writable.url}/lake"]
    answer, etag, location = subprocess.check_output(command, env=clean_environment(), timeout=30, text=True).split(" ")
    assert (int(answer), etag) == (status, writable.s3.head_object(Bucket="lake", Key="a b/é.txt")["ETag"])
    assert location.partition("?")[0] == more.get("success_action_redirect", f"{writable.url}/lake/a%20b%2F%C3%A9.txt")


def test_large_copies_between_stores_go_by_parts(make_larder, bucket, stored, tmp_path):
    files, body = tmp_path / "files", os.urandom(9 << 20)
    files.mkdir()
    (files / "a").write_bytes(body)
    larder = make_larder({"lake": f"s3://{bucket}", "dir": f"file://{files}"}, writable=["lake", "dir"])
    larder.start()
    larder.s3.copy({"Bucket": "dir", "Key": "a"}, "lake", "b")
    assert larder.s3.head_object(Bucket="lake", Key="b")["ETag"].endswith('-2"')
    larder.s3.copy({"Bucket": "lake", "Key": "b"}, "dir", "c")
    assert stored()["b"] == (files / "c").read_bytes() == body


def test_a_mount_sets_headers_for_all_that_it_writes(origin, bucket, make_larder, tmp_path):
    config = f"""[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nwritable = true
        [mount.write_headers]\nx-amz-acl = "authenticated-read" """
    larder = make_larder({}, config=config, fuse=tmp_path / "mnt")
    larder.start()
    lake = larder.fuse / "lake"
    (lake / "small").write_text("x")
    (lake / "large").write_bytes(bytes(70 << 20))
    larder.cli("cp", "/lake/small", "/lake/copied")
    larder.s3.put_object(Bucket="lake", Key="put")
    larder.s3.put_object(Bucket="lake", Key="own", ACL="private")
    grants = {key: len(origin.s3.get_object_acl(Bucket=bucket, Key=key)["Grants"]) for key in os.listdir(lake)}
    assert grants == {"small": 2, "large": 2, "copied": 2, "put": 2, "own": 1}


@pytest.fixture
def directory(make_larder, tmp_path):
    (tmp_path / "files").mkdir()
    larder = make_larder({"dir": f"file://{tmp_path}/files"}, writable=["dir"])
    larder.start()
    return larder


@pytest.mark.parametrize("command", [
    [sys.executable, "-m", "awscli", "s3", "sync", "source", "s3://dir/t"],
    ["rclone", "--config=", "sync", "source", ":s3,provider=Other,env_auth:dir/t"],
], ids=["aws", "rclone"])
def test_a_sync_to_a_directory_copies_once(directory, tmp_path, command):
    (tmp_path / "source").mkdir()
    for name, size in [("a.html", 10), ("b", 9 << 20)]:
        (tmp_path / "source" / name).write_bytes(os.urandom(size))
        os.utime(tmp_path / "source" / name, (1e9, 1e9 + 0.5))
    environment, seen = {**directory.aws_environment(), "RCLONE_S3_ENDPOINT": directory.url}, []
    for _ in range(2):
        subprocess.run(command, cwd=tmp_path, env=environment, check=True, timeout=60)
        seen.append({it.name: it.stat().st_ctime_ns for it in (tmp_path / "files/t").iterdir()})
    assert seen[0] == seen[1] and len(seen[0]) == 2
    assert directory.s3.head_object(Bucket="dir", Key="t/a.html")["ContentType"].startswith("text/html")


def test_an_upload_to_a_directory_keeps_its_headers_and_may_be_completed_twice(directory):
    s3, where = directory.s3, {"Bucket": "dir", "Key": "a"}
    begun = s3.create_multipart_upload(**where, ContentType="a/b", Metadata={"by": "me"})
    upload = {**where, "UploadId": begun["UploadId"]}
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]}
    tags = {s3.complete_multipart_upload(**upload, MultipartUpload=parts)["ETag"] for _ in range(2)}
    head = s3.head_object(**where)
    assert ({head["ETag"]}, head["ContentType"], head["Metadata"]["by"]) == (tags, "a/b", "me")
