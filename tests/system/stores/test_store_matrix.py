# SPDX-License-Identifier: Apache-2.0
"""Where S3 servers differ. What all kinds of store have to pass is in `test_store_scenarios.py`."""

import gzip
import random
import subprocess

import pytest
from support.harness import FULL, ROOT, clean_environment, s3_client
from support.named_keys import code, get
from support.relay import Relay, error
from support.servers import Lake
from support.trees import MIB, differing, files_of, noise, read_tree, write_tree


def trailing_client(larder):
    """Sends checksums behind the bytes, as SDKs do over TLS."""
    def in_trailer(context, **_):
        context["checksum"]["request_algorithm"]["in"] = "trailer"

    s3 = s3_client(larder.url, larder.access, larder.secret)
    s3.meta.events.register("before-call.s3.PutObject", in_trailer)
    return s3


@pytest.fixture
def lake(server, larder_on):
    made = Lake(server, larder_on)
    yield made
    made.empty()


@pytest.mark.parametrize("size", [17 * MIB, 64 * MIB + 1])
def test_uploads_that_memory_cannot_hold(lake, size, tmp_path):
    larder = lake.start(settings='memory_budget = "64MiB"\n')
    files = files_of([size])
    local = write_tree(tmp_path / "local", files)
    for name in files:
        larder.cli("put", local / name, f"/lake/{name}")
    assert differing(lake.stored(), files) == []


def test_a_trailer_leaves_the_encoding_of_the_object_alone(lake, tmp_path):
    larder, packed = lake.start(), gzip.compress(noise(17 * MIB), 0)
    s3 = trailing_client(larder)
    if lake.server.name == "radosgw":  # which takes no trailers, as its first refusal shows
        code(s3.put_object, Bucket="lake", Key="plain", Body=b"x")
    s3.put_object(Bucket="lake", Key="plain", Body=b"x")
    s3.put_object(Bucket="lake", Key="packed", Body=packed, ContentEncoding="gzip")
    larder.cli("put", write_tree(tmp_path, {"file": b"x"}) / "file", "/lake/first")
    larder.cli("snapshot", "create", "lake", "kept", "--keep")
    for _ in ("as the client wrote them", "as Larder restored them"):
        assert lake.head("plain").get("ContentEncoding") is None
        assert lake.head("packed")["ContentEncoding"] == "gzip"
        assert differing(lake.stored("packed"), {"": packed}) == []
        lake.put("packed", b"overwritten")
        larder.cli("snapshot", "restore", "lake@kept", "--yes")


def test_ends_and_parts_of_objects(lake):
    s3, at = lake.server.s3, {"Bucket": lake.bucket, "Key": "parts"}
    parts = [noise(5 * MIB), b"the rest"]
    at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
    sent = [
        {"PartNumber": number, "ETag": s3.upload_part(**at, PartNumber=number, Body=part)["ETag"]}
        for number, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(**at, MultipartUpload={"Parts": sent})
    for key, content in {"empty": b"", "void": b"", "short": b"short", "marker/": b""}.items():
        lake.put(key, content)
    larder = lake.start()

    def read(key, **options):
        return code(larder.s3.get_object, Bucket="lake", Key=key, **options)

    assert [read(key, Range="bytes=-8") for key in ("empty", "short")] == [b"", b"short"]
    assert [read(key, PartNumber=1) for key in ("void", "short")] == [b"", b"short"]
    assert [read(key, PartNumber=2) for key in ("void", "short")] == ["InvalidPartNumber"] * 2
    assert read("marker/") == b""
    # radosgw 16 ignores part numbers, so that an object is one part.
    if s3.get_object(Bucket=lake.bucket, Key="parts", PartNumber=1)["Body"].read() != parts[0]:
        parts = [b"".join(parts)]
    assert [read("parts", PartNumber=at + 1) == part for at, part in enumerate(parts)] == [True] * len(parts)
    assert read("parts", PartNumber=len(parts) + 1) == "InvalidPartNumber"


def test_a_snapshot_by_versions_reads_what_was_replaced(lake):
    if lake.server.name == "garage":
        pytest.skip("Garage keeps no versions")
    lake.keep_versions()
    files = {"changed": noise(2 * MIB), "gone": b"gone"}
    for name, content in files.items():
        lake.put(name, content)
    larder = lake.start()
    larder.cli("snapshot", "create", "lake", "then", "--no-keep")
    lake.put("changed", b"other")
    lake.server.s3.delete_object(Bucket=lake.bucket, Key="gone")
    read = {name: code(larder.s3.get_object, Bucket="lake--then", Key=name) for name in files}
    assert differing(read, files) == []


def confusing_keys(seed, count):
    """Directories beside names that continue theirs with a byte below the slash."""
    rng, keys = random.Random(seed), set()
    directories = ["a", "a-b", "a.b", "a b", "b", "b-"]
    while len(keys) < count:
        parents = [rng.choice(directories) for _ in range(rng.randrange(3))]
        keys.add("/".join([*parents, rng.choice(["a!", "a-c", "a.txt", "a0", "b.", "z", ""])]))
    return sorted(keys - {""})


def test_listings_are_in_byte_order(lake):
    keys = confusing_keys(1, 60)
    for key in keys:
        lake.put(key, b"")
    s3 = lake.start().s3

    def listed(size, operation="list_objects_v2", **options):
        pages = s3.get_paginator(operation).paginate(
            Bucket="lake", PaginationConfig={"PageSize": size}, **options
        )
        return [
            name for page in pages for name in sorted(
                [it["Key"] for it in page.get("Contents", [])]
                + [it["Prefix"] for it in page.get("CommonPrefixes", [])]
            )
        ]

    assert [it["Key"] for it in s3.list_objects_v2(Bucket="lake")["Contents"]] == keys
    for prefix in ("", "a", "a/", "a-b/a"):
        below = [key for key in keys if key.startswith(prefix)]
        level = sorted({prefix + "".join(key[len(prefix):].partition("/")[:2]) for key in below})
        for size in (2, 7):
            assert listed(size, Prefix=prefix) == below
            assert listed(size, Prefix=prefix, Delimiter="/") == level
    assert listed(1, "list_objects") == keys
    for at, key in enumerate(keys):
        assert listed(1000, StartAfter=key) == keys[at + 1:], key


@FULL
def test_sync_deletes_nothing_for_the_order_of_a_long_listing(lake, tmp_path):
    """The first page ends inside `part/`, and SeaweedFS lists its neighbours after that."""
    names = [f"part/{number:04}" for number in range(1_001)] + ["part-b/x", "part.txt", "z"]
    files = dict.fromkeys(names, b"")
    for name in files:
        lake.put(f"from/{name}", b"")
    larder, local = lake.start(), write_tree(tmp_path / "to", {"part.txt": b"", "stale": b""})
    larder.cli("sync", "/lake/from", f"file://{local}", "--delete")
    assert differing(read_tree(local), files) == []
    larder.cli("snapshot", "create", "lake", "all", "from/", "--no-keep")
    pages = larder.s3.get_paginator("list_objects_v2").paginate(Bucket="lake--all")
    assert [it["Key"] for page in pages for it in page["Contents"]] == [f"from/{it}" for it in sorted(names)]


@pytest.mark.parametrize("algorithm", ["aws:kms", "AES256"])
def test_markers_of_an_encrypted_bucket(minio, larder_on, algorithm):
    """MinIO answers a HEAD of one with another ETag than it lists."""
    lake = Lake(minio, larder_on)
    default = {"SSEAlgorithm": algorithm}
    default |= {"KMSMasterKeyID": minio.kms_key} if algorithm == "aws:kms" else {}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
    minio.s3.put_bucket_encryption(Bucket=lake.bucket, ServerSideEncryptionConfiguration=rules)
    files = {"empty/": b"", "full/": b"", "full/file": b"content"}
    for name, content in files.items():
        lake.put(f"from/{name}", content)
    larder = lake.start()
    larder.cli("snapshot", "create", "lake", "kept", "from/", "--keep")
    larder.cli("mv", "-r", "/lake/from", "/lake/to")
    assert (lake.keys("from/"), lake.keys("to/")) == ([], sorted(files))
    larder.cli("snapshot", "restore", "lake@kept", "--yes")
    assert lake.keys("from/") == sorted(files)
    assert get(larder.s3, "from/empty/") == b""


def test_the_manual_says_what_doctor_finds(lake):
    larder = lake.start()
    assert "could not test" not in larder.cli("doctor", check=False).stdout
    report = larder.cli("doctor", "--store", "lake", check=False).stdout
    found = report.splitlines()[-1].split(" | ", 2)[2]
    rows = (ROOT / "docs/stores.md").read_text().splitlines()
    assert [it.split(" | ", 1)[1] for it in rows if it.lower().startswith(f"| {lake.server.name} ")] == [found], report
    assert lake.keys() == []


def test_doctor_leaves_no_version_and_nothing_that_is_locked(minio, larder_on):
    versioned, locked = Lake(minio, larder_on), f"{minio.bucket()}-locked"
    versioned.keep_versions()
    minio.s3.create_bucket(Bucket=locked, ObjectLockEnabledForBucket=True)
    rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    minio.s3.put_object_lock_configuration(Bucket=locked, ObjectLockConfiguration=rule)
    stopped = larder_on(minio, {})
    for bucket, text in {versioned.bucket: "passes", locked: "Object Lock"}.items():
        command = [stopped.binary, "doctor", "--state", stopped.state, "--mount", f"a=s3://{bucket}", "--writable", "a", "--store", "a"]
        done = subprocess.run(command, env=clean_environment() | stopped.environment, capture_output=True, text=True)
        assert text in done.stdout + done.stderr
        assert not {"Versions", "DeleteMarkers"} & minio.s3.list_object_versions(Bucket=bucket).keys()


@pytest.mark.parametrize(("denied", "text"), [("versions", "s3:ListBucketVersions"), ("versionId", "stays in the bucket")])
def test_doctor_stops_if_it_could_not_remove_its_versions(minio, larder_on, denied, text):
    (lake := Lake(minio, larder_on)).keep_versions()
    with Relay(minio) as relay:
        relay.intercept = lambda it: denied in it.query and error(403, "AccessDenied")
        (larder := larder_on(relay, {"lake": f"s3://{lake.bucket}"}, writable=["lake"])).start()
        assert text in larder.cli("doctor", "--store", "lake", check=False).stderr
    assert len(minio.s3.list_object_versions(Bucket=lake.bucket).get("Versions", [])) == (denied == "versionId")


def test_doctor_finds_a_store_that_lies_and_needs_a_writable_mount(minio, larder_on, tmp_path):
    with Relay(minio) as relay:
        mounts = {"lake": f"s3://{(bucket := minio.bucket())}", "fixed": f"s3://{bucket}", "disk": f"file://{write_tree(tmp_path / 'disk', {'a': b''})}"}
        (larder := larder_on(relay, mounts, writable=["lake", "disk"])).start()
        relay.intercept = lambda it: it.command == "HEAD" and it.key.endswith("/nothing") and (200, {"etag": '"1"'}, b"")
        for name, status, text in [("lake", 1, 'stat "nothing"'), ("disk", 0, "passes"), ("fixed", 5, "read-only"), ("typo", 3, "no mount")]:
            done = larder.cli("doctor", "--store", name, check=False)
            assert done.returncode == status and text in done.stdout + done.stderr, done
    assert "Contents" not in minio.s3.list_objects_v2(Bucket=bucket) and read_tree(tmp_path / "disk") == {"a": b""}


@pytest.mark.parametrize("root", ["", "top/"])
def test_pages_of_one_key_continue_after_markers_and_a_key_that_equals_the_prefix(minio, larder_on, root):
    lake = Lake(minio, larder_on)
    keys = ["d/", "d/a", "d/s/x", "e/", "f", "f1"]
    for key in filter(None, [root, *(root + it for it in keys)]):
        lake.put(key, b"")
    paginator = lake.start(prefix=root).s3.get_paginator("list_objects_v2")

    def names(prefix: str, delimiter: str) -> list[str]:
        pages = paginator.paginate(Bucket="lake", Prefix=prefix, Delimiter=delimiter, MaxKeys=1)
        return [it.get("Key") or it["Prefix"] for page in pages for it in page.get("Contents", []) + page.get("CommonPrefixes", [])]

    for prefix in ["", "d/", "e/", "f"]:
        assert names(prefix, "") == [it for it in keys if it.startswith(prefix)]
    assert names("", "/") == ["d/", "e/", "f", "f1"]
    assert names("d/", "/") == ["d/", "d/a", "d/s/"]
    assert names("f", "/") == ["f", "f1"]
