# SPDX-License-Identifier: Apache-2.0
"""A copy arrives with its tags by every route, whether or not the store makes it."""

import io
import json
import os
import shutil
import stat

import pytest
from boto3.s3.transfer import TransferConfig
from support.harness import FULL
from support.relay import Relay, error
from support.servers import Lake
from support.stores import mount

TAGS = [{"Key": "team", "Value": "red"}]


@pytest.fixture
def relay(minio):
    with Relay(minio) as running:
        yield running


def copy_in_parts(larder, source, target):
    bucket, key = target.split("/", 1)
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = larder.s3.create_multipart_upload(**upload, Tagging="team=red", Metadata={"by": "me"})["UploadId"]
    etag = larder.s3.upload_part_copy(**upload, PartNumber=1, CopySource=source)["CopyPartResult"]["ETag"]
    larder.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


def copy_object(larder, source, target):
    bucket, key = target.split("/", 1)
    larder.s3.copy_object(Bucket=bucket, Key=key, CopySource=source)


def of_directory(*words):
    return lambda larder, *ends: larder.cli(*words, *(f"/{os.path.dirname(it)}" for it in ends))


ROUTES = {
    "cp": lambda larder, source, target: larder.cli("cp", f"/{source}", f"/{target}"),
    "mv": lambda larder, source, target: larder.cli("mv", f"/{source}", f"/{target}"),
    "sync": of_directory("sync", "--metadata", "tags"),
    "mv-r": of_directory("mv", "-r", "--metadata", "tags"),
    "copy-object": copy_object,
    "copy-part": copy_in_parts,
}
ON_THE_MOUNT = {
    "rename": lambda larder, source, target: os.renames(larder.fuse / source, larder.fuse / target),
    "rename-directory": lambda larder, *ends: os.rename(*((larder.fuse / it).parent for it in ends)),
}


def check_routes(larder, routes, source, target):
    (source_name, source_lake), (target_name, lake) = source, target
    for name in routes:
        tagged = {"Body": name.encode(), "Tagging": "team=red", "Metadata": {"by": "me"}}
        source_lake.server.s3.put_object(Bucket=source_lake.bucket, Key=f"{name}-from/f", **tagged)
    for name, route in routes.items():
        route(larder, f"{source_name}/{name}-from/f", f"{target_name}/{name}-to/f")
        key = f"{name}-to/f"
        assert (lake.stored(key), lake.head(key)["Metadata"]["by"]) == ({"": name.encode()}, "me")
        assert lake.server.s3.get_object_tagging(Bucket=lake.bucket, Key=key)["TagSet"] == TAGS, name
        assert ("f" in source_lake.keys(f"{name}-from/")) != name.startswith(("mv", "rename"))


def test_between_two_accounts_of_one_store(minio, larder_on, tmp_path):
    lakes, profiles, config = {name: Lake(minio, larder_on) for name in ("old", "new")}, "", ""
    for name, lake in lakes.items():
        own = {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{lake.bucket}{it}" for it in ("", "/*")]}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [own]})
        role = {"RoleArn": "arn:aws:iam::000000000000:role/any", "RoleSessionName": name, "Policy": policy}
        keys = minio.client("sts").assume_role(**role)["Credentials"]
        profiles += f"[{name}]\naws_access_key_id = {keys['AccessKeyId']}\naws_secret_access_key = {keys['SecretAccessKey']}\n"
        profiles += f"aws_session_token = {keys['SessionToken']}\n"
        config += mount(f"s3://{lake.bucket}", name, writable=True, profile=name)
    (tmp_path / "credentials").write_text(profiles)
    environment = {"AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials")}
    # A node remembers a refusal, so each route has to meet its own.
    for name, route in ROUTES.items():
        larder = larder_on(minio, {}, config=config, environment=environment)
        larder.start()
        check_routes(larder, {name: route}, *lakes.items())
        larder.stop()


def test_in_a_store_without_copies_and_from_a_mount_with_a_short_name(minio, relay, larder_on, tmp_path):
    lake, relay.intercept = Lake(minio, larder_on), lambda it: error(501, "NotImplemented") if it.is_copy else None
    larder = lake.start(fuse=tmp_path / "mnt", environment={"AWS_ENDPOINT_URL": relay.url}, name="m")
    check_routes(larder, ROUTES | ON_THE_MOUNT, ("m", lake), ("m", lake))
    larder.cli("snapshot", "create", "m", "kept", "mv-to", "--keep")
    lake.put("mv-to/f", b"newer")
    assert larder.cli("cat", "/m@kept/mv-to/f").stdout == "mv"
    os.chmod(larder.fuse / "m/cp-to/f", 0o600)
    assert stat.S_IMODE(int(lake.head("cp-to/f")["Metadata"]["mode"], 8)) == 0o600
    assert minio.s3.get_object_tagging(Bucket=lake.bucket, Key="cp-to/f")["TagSet"] == TAGS


def test_to_another_server(minio, relay, larder_on):
    near, far = Lake(minio, larder_on), Lake(minio, larder_on)
    larder = near.start(mount(f"s3://{far.bucket}", "far", writable=True, endpoint=relay.url))
    check_routes(larder, ROUTES, ("lake", near), ("far", far))


@pytest.mark.parametrize("target", ["lake", "near", "far"])
def test_a_restored_object_does_not_pass_its_archive_class_on(minio, relay, larder_on, tmp_path, target):
    def restore(request):
        if request.command in ("GET", "HEAD") and request.key.endswith("-from/f") and not request.query:
            status, headers, body = request.forward()
            return status, {**headers, "x-amz-storage-class": "GLACIER", "x-amz-restore": 'ongoing-request="false"'}, body
        return None

    relay.intercept = restore
    lakes = {name: Lake(minio, larder_on) for name in ("lake", "near", "far")}
    others = mount(f"s3://{lakes['near'].bucket}", "near", writable=True)
    others += mount(f"s3://{lakes['far'].bucket}", "far", writable=True, endpoint=minio.url)
    lakes["lake"].put("log-from/f", b"old")
    larder = lakes["lake"].start(others, fuse=tmp_path / "mount", environment={"AWS_ENDPOINT_URL": relay.url})
    routes = {name: ROUTES[name] for name in ("cp", "mv", "sync", "mv-r")}
    check_routes(larder, routes, ("lake", lakes["lake"]), (target, lakes[target]))
    with open(larder.fuse / "lake/log-from/f", "ab") as log:
        log.write(b" and new")
    assert lakes["lake"].stored("log-from/") == {"f": b"old and new"}
    assert not [it.key for it in relay.answered if it.headers["x-amz-storage-class"] == "GLACIER"]


@FULL
def test_a_large_file_is_copied_in_parts_if_only_their_completion_is_conditional(minio, relay, larder_on):
    def overtake(request):
        if request.command == "POST" and "uploadId" in request.query and request.key == "to/raced":
            lake.put("to/raced", b"theirs")

    lake, relay.intercept, content = Lake(minio, larder_on), overtake, os.urandom(65 << 20)
    lake.put("from/free", content), lake.put("from/raced", content)
    larder = lake.start(environment={"AWS_ENDPOINT_URL": relay.url})
    assert larder.cli("cp", "-r", "/lake/from", "/lake/to", check=False).returncode == 1
    assert lake.stored("to/") == {"free": content, "raced": b"theirs"}
    assert not [it for it in relay.answered if (it.command, it.key) == ("GET", "from/free") and not it.query]


@pytest.mark.parametrize("source", ["bucket", "directory"])
def test_files_that_vanish_from_a_source_do_not_fail_a_sync(minio, relay, larder_on, tmp_path, source):
    # A job begins only so many files at once, so it reaches `z` after the first upload.
    lake, names = Lake(minio, larder_on), [f"a/{at:03}" for at in range(10 if source == "bucket" else 200)]
    for name in *names, "z/build/new", "z/old":
        if source == "bucket":
            lake.put(f"live/{name}", b"current")
        (tmp_path / "live" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "live" / name).write_bytes(b"current")
    for name in *names[:8], "z/old", "extra":
        lake.put(f"copy/{name}", b"old")

    def remove_some(request):
        if request.key.startswith("copy/a/0" if source == "directory" else "live/z/"):
            shutil.rmtree(tmp_path / "live/z", ignore_errors=True)
            for name in "z/build/new", "z/old":
                minio.s3.delete_object(Bucket=lake.bucket, Key=f"live/{name}")

    relay.intercept, top = remove_some, "/lake/live" if source == "bucket" else f"file://{tmp_path}/live"
    done = lake.start(environment={"AWS_ENDPOINT_URL": relay.url}).cli("sync", "--delete", top, "/lake/copy")
    assert lake.stored("copy/") == dict.fromkeys(names, b"current")
    assert "skipped 2 files that vanished" in done.stderr


def test_a_source_that_vanishes_as_a_whole_fails_a_copy(minio, relay, larder_on, tmp_path):
    (tmp_path / "disk").mkdir()
    for at in range(200):
        (tmp_path / f"disk/{at:03}").write_bytes(b"x")
    lake = Lake(minio, larder_on)
    relay.intercept = lambda it: shutil.rmtree(tmp_path / "disk", ignore_errors=True) if it.key.startswith("copy/0") else None
    larder = lake.start(environment={"AWS_ENDPOINT_URL": relay.url})
    assert larder.cli("cp", "-r", f"file://{tmp_path}/disk", "/lake/copy", check=False).returncode == 1


def test_a_destination_that_cannot_be_read_is_replaced_or_trusted_by_its_time(minio, relay, larder_on, tmp_path):
    (photos := tmp_path / "photos").mkdir()
    lake, files = Lake(minio, larder_on), {"small": os.urandom(5_000), "large": os.urandom(9 << 20)}
    for name, content in files.items():
        (photos / name).write_bytes(content)
        os.utime(photos / name, (1_600_000_000,) * 2)
        # Encryption makes the ETag useless as a checksum.
        minio.s3.put_object(Bucket=lake.bucket, Key=f"backup/{name}", Body=content, ServerSideEncryption="aws:kms",
                            SSEKMSKeyId=minio.kms_key, Metadata={"mtime": "1600000000", "mode": "0100644"})

    def archive(request):
        if request.command == "GET" and request.key.startswith("backup/") and not request.query:
            return error(403, "InvalidObjectState")
        if request.command == "HEAD":
            status, headers, body = request.forward()
            return status, {name: it for name, it in headers.items() if not name.startswith("x-amz-checksum")}, body
        return None

    relay.intercept = archive
    lake.start(environment={"AWS_ENDPOINT_URL": relay.url}).cli("sync", f"file://{photos}", "/lake/backup")
    assert [it.key for it in relay.answered if it.command == "PUT" and it.key.startswith("backup/")] == ["backup/small"]
    assert lake.stored("backup/") == files


@pytest.mark.parametrize("part_mib", [5, 8])
def test_an_archive_that_another_tool_has_uploaded_in_parts_is_recognized_by_its_etag(minio, relay, larder_on, tmp_path, part_mib):
    (films := tmp_path / "films").mkdir()
    lake = Lake(minio, larder_on)
    content = os.urandom(10 << 20)
    files = {"same": content, "edited": content[:6 << 20] + b"edit" + content[(6 << 20) + 4:]}
    for name, local in files.items():
        (films / name).write_bytes(local)
        parts = TransferConfig(multipart_threshold=1, multipart_chunksize=part_mib << 20)
        minio.s3.upload_fileobj(io.BytesIO(content), lake.bucket, f"backup/{name}", Config=parts)

    def archive(request):
        is_read = request.command == "GET" and request.key.startswith("backup/") and not request.query
        return error(403, "InvalidObjectState") if is_read else None

    relay.intercept = archive
    lake.start(environment={"AWS_ENDPOINT_URL": relay.url}).cli("sync", f"file://{films}", "/lake/backup")
    assert {it.key for it in relay.answered if it.command == "PUT" and it.key.startswith("backup/")} == {"backup/edited"}
    assert lake.stored("backup/") == files
