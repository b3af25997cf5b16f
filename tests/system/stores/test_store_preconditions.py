# SPDX-License-Identifier: Apache-2.0
"""Write preconditions hold whether or not the store enforces them, and probing leaves no trace."""

import collections
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import FULL, Proxy, until
from support.named_keys import allow, code
from support.servers import Lake
from support.stores import mount, serving

WRONG = '"' + "f" * 32 + '"'
SCRATCH = ".snapshots-of-larder/probe-"


@pytest.fixture
def lake(server, larder_on):
    return Lake(server, larder_on)


@pytest.fixture
def at_minio(minio, larder_on):
    return Lake(minio, larder_on)


@pytest.fixture
def counting(minio, tmp_path):
    proxy = Proxy(minio.url, tmp_path / "requests.log")
    yield proxy
    proxy.stop()


def create(larder, key):
    return code(larder.s3.put_object, Bucket="lake", Key=key, Body=b"new", IfNoneMatch="*")


def complete(s3, **condition):
    at = {"Bucket": "lake", "Key": "key"}
    at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**at, PartNumber=1, Body=b"new")["ETag"]}
    return code(s3.complete_multipart_upload, **at, MultipartUpload={"Parts": [part]}, **condition)


def delete_in_batch(s3, etag):
    removal = {"Objects": [{"Key": "key", "ETag": etag}]}
    return code(s3.delete_objects, Bucket="lake", Delete=removal)


def versions(lake):
    reply = lake.server.s3.list_object_versions(Bucket=lake.bucket)
    return sorted(it["Key"] for it in reply.get("Versions", []) + reply.get("DeleteMarkers", []))


def test_conditional_requests_of_clients_are_never_unconditional(lake):
    s3, at = lake.start().s3, {"Bucket": "lake", "Key": "key"}
    lake.put("source", b"new")
    changes = {
        "put": lambda **it: code(s3.put_object, **at, Body=b"new", **it),
        "put of 2 MiB": lambda **it: code(s3.put_object, **at, Body=bytes(2 << 20), **it),
        "copy": lambda **it: code(s3.copy_object, **at, CopySource="lake/source", **it),
        "complete": lambda **it: complete(s3, **it),
    }
    for name, change in changes.items():
        etag = lake.put("key", b"old")["ETag"]
        assert [change(IfNoneMatch="*"), change(IfMatch=WRONG)] == ["PreconditionFailed"] * 2, name
        assert code(s3.delete_object, **at, IfMatch=WRONG) == "PreconditionFailed"
        delete_in_batch(s3, WRONG)
        assert lake.stored("key") == {"": b"old"}, name
        assert change(IfMatch=etag) == "ok", name
        assert code(s3.delete_object, **at, IfMatch=lake.head("key")["ETag"]) == "ok"
        assert change(IfMatch=etag) in ("NoSuchKey", "PreconditionFailed"), name
        assert lake.keys() == ["source"], name
        assert change(IfNoneMatch="*") == "ok", name
    assert delete_in_batch(s3, lake.head("key")["ETag"]) == "ok"
    assert lake.keys() == ["source"]


def test_a_precondition_that_one_bucket_enforces_is_not_trusted_in_another(origin, larder_on):
    """radosgw ignores `If-None-Match` once a bucket is versioned."""
    plain, versioned = Lake(origin, larder_on), Lake(origin, larder_on)
    versioned.keep_versions()
    versioned.put("key", b"old")
    larder = larder_on(origin, {"plain": f"s3://{plain.bucket}", "lake": f"s3://{versioned.bucket}"}, writable=["plain", "lake"])
    larder.start()
    larder.s3.put_object(Bucket="plain", Key="key", Body=b"new", IfNoneMatch="*")
    assert (create(larder, "key"), versioned.stored()) == ("PreconditionFailed", {"key": b"old"})


def test_one_of_many_conditional_writers_of_a_node_wins(lake):
    larder = lake.start()
    lake.put("source", b"new")

    def copy(key):
        at = {"Bucket": "lake", "Key": key, "CopySource": "lake/source"}
        return code(larder.s3.copy_object, **at, IfNoneMatch="*")

    with ThreadPoolExecutor(6) as pool:
        for race in range(5):
            outcomes = collections.Counter(pool.map(copy, [f"copy-{race}"] * 6))
            assert outcomes["ok"] == 1, outcomes
            outcomes = collections.Counter(pool.map(create, [larder] * 6, [f"put-{race}"] * 6))
            assert outcomes["ok"] == 1, outcomes


def test_exclusive_creation_spares_a_file_that_came_meanwhile(lake, tmp_path):
    larder = lake.start(fuse=tmp_path / "mnt")
    with pytest.raises(FileExistsError), open(larder.fuse / "lake/report", "xb") as file:
        file.write(b"mine")
        lake.put("report", b"theirs")
    assert lake.stored() == {"report": b"theirs"}


def test_a_job_spares_a_new_file_at_a_store_that_ignores_preconditions(larder_on, minio, tmp_path):
    """The store lists nothing, as if `theirs` had come after the job's listing."""
    objects = {"/box/theirs": b"theirs"}

    def answer(request):
        path, _, query = request.path.partition("?")
        tagged = {"etag": '"e"', "last-modified": "Wed, 01 Jan 2025 00:00:00 GMT"}
        if query:
            return 200, {}, b"<ListBucketResult></ListBucketResult>"
        if request.command == "PUT":
            objects[path] = request.body
        elif request.command == "DELETE":
            objects.pop(path, None)
        elif path not in objects and path != "/box/":
            return 404, {}, b""
        return 200, tagged, b""

    (local := tmp_path / "local").mkdir()
    for name in ("mine", "theirs"):
        (local / name).write_text("mine")
    with serving(answer) as url:
        (larder := larder_on(minio, {}, config=mount("s3://box", endpoint=url, writable=True))).start()
        assert larder.cli("sync", f"file://{local}", "/lake", check=False).returncode == 1
        assert objects == {"/box/mine": b"mine", "/box/theirs": b"theirs"}
        assert "two clients can both succeed" in larder.cli("doctor", check=False).stdout


def test_a_job_gets_on_with_one_request_at_a_time(lake, tmp_path):
    (local := tmp_path / "local").mkdir()
    larder = lake.start(max_concurrent_requests=1)
    for content in (b"new", b"replaced"):
        (local / "file").write_bytes(content)
        larder.cli("sync", f"file://{local}", "/lake")
        assert lake.stored() == {"file": content}


def test_one_probe_and_only_when_it_is_needed(at_minio, counting):
    larder = at_minio.start(endpoint=counting.url)
    counting.reset()
    larder.s3.put_object(Bucket="lake", Key="plain", Body=b"new")
    assert counting.requests() == 1
    assert create(larder, "first") == "ok"
    assert counting.requests() > 2
    counting.reset()
    assert [create(larder, "second"), create(larder, "second")] == ["ok", "PreconditionFailed"]
    assert counting.requests() == 2


def test_a_read_only_mount_is_not_probed(at_minio, counting):
    larder = at_minio.start(endpoint=counting.url, writable=False)
    assert create(larder, "key") == "AccessDenied"
    larder.cli("doctor", check=False)
    larder.stop()
    larder.cli("--config", larder.directory / "larder.toml", "doctor", check=False)
    assert counting.requests() and SCRATCH not in counting.log.read_text()


def test_no_version_or_upload_stays_of_a_probe(lake):
    if lake.server.name == "garage":
        pytest.skip("Garage keeps no versions")
    lake.keep_versions()
    assert "could not test" not in lake.start().cli("doctor", check=False).stdout
    assert versions(lake) == []
    assert [it["Key"] for it in lake.server.uploads(lake.bucket) if SCRATCH in it["Key"]] == []


def test_no_probe_where_object_lock_would_retain_it(at_minio):
    s3, at_minio.bucket = at_minio.server.s3, "retaining"
    s3.create_bucket(Bucket="retaining", ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket="retaining", ObjectLockConfiguration=lock)
    larder = at_minio.start()
    assert [create(larder, "key"), create(larder, "key")] == ["ok", "PreconditionFailed"]
    assert "Object Lock would retain" in larder.cli("doctor", check=False).stdout
    assert versions(at_minio) == ["key"]


@pytest.mark.parametrize(("actions", "is_probed"), [
    (["GetObject", "PutObject", "DeleteObject", "AbortMultipartUpload"], True),
    (["GetObject", "PutObject"], False),
    (["PutObject"], False),
])
def test_credentials_that_are_limited_to_the_prefix(at_minio, actions, is_probed, tmp_path):
    statements = [
        allow([f"s3:{it}" for it in actions], f"{at_minio.bucket}/team/*"),
        allow("s3:ListBucket", at_minio.bucket, Condition={"StringLike": {"s3:prefix": "team/*"}}),
    ]
    keys = at_minio.server.client("sts").assume_role(
        RoleArn="arn:aws:iam::123456789012:role/any", RoleSessionName="team",
        Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}),
    )["Credentials"]
    larder = at_minio.start(prefix="team/", environment={
        "AWS_ACCESS_KEY_ID": keys["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"],
        "AWS_SESSION_TOKEN": keys["SessionToken"],
    })
    (local := tmp_path / "local").mkdir()
    (local / "synced").write_text("new")
    larder.cli("sync", f"file://{local}", "/lake")
    assert create(larder, "key") == "ok"
    assert create(larder, "key") != "ok"
    assert ("could not test" not in larder.cli("doctor", check=False).stdout) == is_probed
    assert at_minio.keys() == ["team/key", "team/synced"]


def test_a_probe_that_hangs_holds_up_no_write_and_cleans_up_later(at_minio, counting):
    larder = at_minio.start(endpoint=counting.url)
    slow = {"method": "PUT", "path_contains": SCRATCH, "nth": 2, "times": 1}
    counting.faults({"match": slow, "action": {"delay": {"ms": 6_000}}})
    assert create(larder, "key") == "ok"
    assert len(at_minio.keys()) == 2
    assert [it["Key"] for it in larder.s3.list_objects_v2(Bucket="lake")["Contents"]] == ["key"]
    until(lambda: at_minio.keys() == ["key"])


@FULL
def test_an_inconclusive_probe_is_repeated_after_a_backoff(at_minio, counting):
    larder = at_minio.start(endpoint=counting.url)
    # The retries after a 500 can outlast the writer's wait, and then succeed.
    counting.faults({"match": {"path_contains": SCRATCH}, "action": {"status": {"code": 403}}})
    assert create(larder, "first") == "ok"
    counting.faults()

    def requests_to_create():
        counting.reset()
        assert create(larder, f"key-{time.monotonic_ns()}") == "ok"
        return counting.requests()

    assert requests_to_create() == 2, "a HEAD goes before it"
    until(lambda: requests_to_create() == 1)
