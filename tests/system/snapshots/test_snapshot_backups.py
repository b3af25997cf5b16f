# SPDX-License-Identifier: Apache-2.0
"""A `--keep` snapshot outlives a backup or a move of its store, and never serves other bytes."""

import os
import shutil
import subprocess

import pytest
from support.harness import ROOT
from support.snapshots import PLACE, findings, lines, put, refusal, tree, upload_in_one_part

# The snapshots `one` and `two` share the copies of all but `changed`.
ONE = {"changed": b"one", "d/parted": b"parted", "d/shared": b"shared", "empty": b""}
TWO = ONE | {"changed": b"two"}
BACKUPS = {
    "cp -a": 'cp -a "$0" "$1"',
    "cp -r": 'cp -r "$0" "$1"',
    "tar": 'mkdir "$1" && tar -C "$0" -c . | tar -C "$1" -x',
}


@pytest.fixture
def start(larder_on, minio):
    def run(uri, **options):
        (larder := larder_on(minio, {"lake": uri}, writable=["lake"], **options)).start()
        return larder

    return run


def make_snapshots(larder, write):
    for key, body in ONE.items():
        write(key, body)
    larder.cli("snapshot", "create", "lake", "one", "--keep")
    write("changed", TWO["changed"])
    larder.cli("snapshot", "create", "lake", "two", "--keep")
    for key, body in ONE.items():
        write(key, b"x" * len(body))
    larder.stop()


def make_directory(start, root, **options):
    root.mkdir()
    make_snapshots(start(f"file://{root}", **options), lambda key, body: put(root, {key: body.decode()}))


def make_bucket(start, minio, **options):
    s3, bucket = minio.s3, minio.bucket()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})

    def write(key, body):
        upload_in_one_part(s3, bucket, key, body) if "parted" in key else s3.put_object(Bucket=bucket, Key=key, Body=body)

    make_snapshots(start(f"s3://{bucket}", **options), write)
    return bucket


def download(minio, bucket, root):
    for entry in minio.s3.list_objects_v2(Bucket=bucket)["Contents"]:
        (root / entry["Key"]).parent.mkdir(parents=True, exist_ok=True)
        (root / entry["Key"]).write_bytes(minio.s3.get_object(Bucket=bucket, Key=entry["Key"])["Body"].read())


def upload(minio, root):
    """To a new bucket and prefix, with new ETags and version ids."""
    bucket = minio.bucket()
    minio.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key, body in sorted(tree(root).items()):
        upload_in_one_part(minio.s3, bucket, f"moved/{key}", body)
    return f"s3://{bucket}/moved"


def read(larder, bucket):
    return {key: larder.s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in ONE}


def assert_usable(larder):
    assert read(larder, "lake--one") == ONE and lines(larder, "snapshot", "verify", "lake@one") == []
    assert findings(larder, "diff", "lake@one", "lake@two") == [("changed", "changed")]
    assert {("changed", it) for it in ONE if ONE[it]} <= set(findings(larder, "diff", "lake@one", "lake"))
    larder.cli("snapshot", "restore", "lake@one", "--yes")
    assert read(larder, "lake") == ONE and lines(larder, "snapshot", "diff", "lake@one", "lake") == []
    larder.cli("snapshot", "remove", "lake@one")
    larder.cli("rm", "--recursive", "--yes", "/lake/")
    larder.cli("snapshot", "restore", "lake@two", "--yes")
    assert read(larder, "lake") == TWO
    larder.cli("snapshot", "remove", "lake@two")
    left = larder.s3.list_objects_v2(Bucket="lake", Prefix=f"{PLACE}/kept/").get("Contents", [])
    assert [it["Key"] for it in left if it["Size"]] == []


def copy_of(root, body):
    [copy] = [it for it in (root / PLACE / "kept").glob("*/*") if it.read_bytes() == body]
    return copy


def assert_refused(larder, key):
    assert f"no longer has {key}" in refusal(larder, "cat", f"/lake@one/{key}")
    assert findings(larder, "verify", "lake@one") == [("lost", key)]


@pytest.fixture(params=["today", "packed"])
def original(request, start, minio, tmp_path):
    """Makes the files of a `directory` or `bucket` with both snapshots. Those that are packed were
    made by a release that recorded no checksums."""

    def make(kind):
        if request.param == "packed":
            subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/snapshots-0.1.tar.gz", "-C", tmp_path], check=True)
        elif kind == "directory":
            make_directory(start, tmp_path / kind)
        else:
            download(minio, make_bucket(start, minio), tmp_path / kind)
        return tmp_path / kind

    return make


@pytest.mark.parametrize("backup", BACKUPS)
def test_a_directory_comes_back_from_a_backup(original, start, tmp_path, backup):
    subprocess.run(["sh", "-c", BACKUPS[backup], original("directory"), tmp_path / "restored"], check=True)
    assert_usable(start(f"file://{tmp_path}/restored"))


@pytest.mark.parametrize("move", ["directory to bucket", "bucket to directory", "bucket to bucket"])
def test_a_store_moves(original, start, minio, move):
    root = original(move.split()[0])
    assert_usable(start(upload(minio, root) if move.endswith("bucket") else f"file://{root}"))


@pytest.mark.parametrize("kind", ["directory", "bucket"])
def test_a_copy_that_was_rewritten_is_refused(original, start, kind):
    root = original(kind)
    copy_of(root, b"parted").write_bytes(b"PARTED")
    os.utime(root / PLACE / "manifests/one.jsonl.gz", (1, 1))
    assert_refused(start(f"file://{root}"), "d/parted")


def test_a_checksum_finds_what_dates_and_lengths_hide(start, minio, tmp_path):
    make_directory(start, root := tmp_path / "files")
    date = (copy := copy_of(root, b"shared")).stat().st_mtime_ns
    copy.write_bytes(b"SHARED")
    os.utime(copy, ns=(date, date))
    shutil.copytree(root, tmp_path / "restored")
    for uri in [f"file://{root}", f"file://{tmp_path}/restored", upload(minio, root)]:
        assert_refused(start(uri), "d/shared")


def test_a_new_snapshot_repairs_a_copy_instead_of_sharing_it(start, tmp_path):
    put(root := tmp_path / "files", {"a": "right"})
    larder = start(f"file://{root}")
    larder.cli("snapshot", "create", "lake", "one", "--keep")
    copy_of(root, b"right").write_bytes(b"wrong")
    larder.cli("snapshot", "create", "lake", "two", "--keep")
    (root / "a").unlink()
    assert [larder.cli("cat", f"/lake@{it}/a").stdout for it in ["one", "two"]] == ["right", "right"]
