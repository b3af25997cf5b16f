# SPDX-License-Identifier: Apache-2.0
"""Named versions, at stores with versions and without."""

import gzip
import io
import json
import os
import subprocess

import pyarrow
import pyarrow.parquet
import pytest
from support.harness import BINARIES, until
from support.named_keys import allow, client, code, deny, give
from support.snapshots import PLACE, fill, findings, lines, tree

FILES = {"d/a": os.urandom(200_000), "d/b": b"b", "d/empty": b"", "d-e": b"e"}


@pytest.mark.parametrize("store", ["versions", "copies", "directory"])
def test_another_larder_reads_it_after_all_has_changed(make_larder, origin, bucket, tmp_path, store):
    if store == "versions":
        origin.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    (tmp_path / "files").mkdir()
    mounts = {"lake": f"file://{tmp_path}/files" if store == "directory" else f"s3://{bucket}/p"}
    larder, other = make_larder(mounts, writable=["lake"]), make_larder(mounts, fuse=tmp_path / "mnt")
    larder.start()
    other.start()
    fill(larder, FILES)
    for name in ["one", "two"]:
        [about] = lines(larder, "snapshot", "create", "lake", name, *["--keep"] * (store != "versions"))
        assert (about["files"], about["unprotected_files"]) == (4, 0)
    larder.cli("rm", "--recursive", "--yes", "/lake/")
    fill(larder, {"d/a": bytes(200_000), "new": b"n"})
    larder.cli("snapshot", "remove", "lake@one")
    assert tree(other.fuse / "lake@two") == FILES and sorted(os.listdir(other.fuse)) == ["lake", "lake@two"]
    assert lines(other, "snapshot", "list", "lake") == [about] and not lines(other, "snapshot", "verify", "lake@two")
    assert code(larder.s3.put_object, Bucket="lake--two", Key="x") == "AccessDenied"
    with pytest.raises(larder.s3.exceptions.ClientError, match="snapshot 'lake@two' is read-only"):
        larder.s3.put_object(Bucket="lake--two", Key="x")
    assert code(larder.s3.get_object, Bucket="lake--one", Key="d/b") == "NoSuchBucket"
    assert "choose another name" in larder.cli("snapshot", "create", "lake", "one", check=False).stderr
    assert "* /lake/d/a" in larder.cli("snapshot", "restore", "lake@two", "--delete").stdout
    assert findings(larder, "diff", "lake@two", "lake") == [
        ("went", "d-e"), ("changed", "d/a"), ("went", "d/b"), ("went", "d/empty"), ("came", "new")]
    larder.cli("snapshot", "restore", "lake@two", "--delete", "--yes")
    assert tree(other.fuse / "lake") == FILES
    larder.cli("snapshot", "remove", "lake@two")
    assert larder.s3.list_objects_v2(Bucket="lake", Prefix=f"{PLACE}/kept/")["KeyCount"] == 0


def test_it_has_the_pages_and_the_rights_of_its_mount(writable, origin, bucket, proxy):
    fill(writable, FILES)
    origin.s3.put_object(Bucket=bucket, Key="d/unknown", Body=b"u")
    assert all(code(writable.s3.get_object, Bucket="lake", Key=key) == body for key, body in FILES.items())
    before = len(proxy.log.read_text().splitlines())
    writable.cli("snapshot", "create", "lake", "v", "d", "--no-keep")
    asked = [json.loads(it)["path"] for it in proxy.log.read_text().splitlines()[before:]]
    assert [it for it in asked if "/d/" in it] == [f"/{bucket}/d/unknown"]
    s3 = client(writable, give(writable, "ana", [allow("*", "lake/*"), deny("*", "lake/d/b")]))
    proxy.reset()
    got = [code(s3.get_object, Bucket="lake--v", Key=key) for key in FILES]
    assert got == [FILES["d/a"], "AccessDenied", b"", "NoSuchKey"] and proxy.bytes() < 5_000
    assert code(s3.delete_object, Bucket="lake", Key=f"{PLACE}/manifests/v.jsonl.gz") == "AccessDenied"
    origin.s3.put_object(Bucket=bucket, Key="d/unknown", Body=b"x")
    assert "no longer has d/unknown" in writable.cli("cat", "/lake@v/d/unknown", check=False).stderr
    assert findings(writable, "verify", "lake@v") == [("lost", "d/unknown")]


def test_a_file_that_was_written_again_has_its_own_version_id(mounted, origin, bucket):
    origin.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for name in ["may", "june"]:
        (mounted.fuse / "lake/a").write_text(name)
        mounted.cli("snapshot", "create", "lake", name)
        # So that the next write begins with all that the store tells of this version.
        mounted.s3.head_object(Bucket="lake", Key="a")
    mounted.cli("rm", "/lake/a")
    mounted.cli("purge", "/lake")
    assert [mounted.cli("cat", f"/lake@{name}/a").stdout for name in ["may", "june"]] == ["may", "june"]


def test_what_changes_meanwhile_is_named(writable, origin, bucket, proxy):
    for key in "abc":
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"1")
    proxy.delay(delay_ms=1500)
    command = [BINARIES / "larder", "--state", writable.state, "--json", "snapshot", "create", "lake", "v", "--no-keep"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as making:
        until(lambda: "max-keys=1000" in proxy.log.read_text())
        origin.s3.put_object(Bucket=bucket, Key="b", Body=b"2")
        origin.s3.put_object(Bucket=bucket, Key="d", Body=b"2")
        proxy.delay(delay_ms=0)
        assert sorted(json.loads(making.stdout.readlines()[-1])["changed"]) == ["b", "d"] and making.wait() == 1


def test_many_blocks_schemas_and_a_manifest_that_was_changed(make_larder, tmp_path):
    (files := tmp_path / "files").mkdir()
    names = sorted(f"{at}" for at in range(2_500))
    for name in names:
        (files / name).touch()
    (larder := make_larder({"lake": f"file://{files}"}, writable=["lake"])).start()
    for name, columns in {"a": {"n": [1]}, "b": {"n": [1.5], "m": [1]}}.items():
        pyarrow.parquet.write_table(pyarrow.table(columns), body := io.BytesIO())
        fill(larder, {f"t/day={name}/0.parquet": body.getvalue()})
        larder.cli("snapshot", "create", "lake", name, "--no-keep")
    assert lines(larder, "snapshot", "diff", "lake@a", "lake@b", exit_code=1)[1:] == [
        {"what": "schema", "path": "t/", "why": "-n INT64, +n DOUBLE, +m INT64"}]
    pages = larder.s3.get_paginator("list_objects").paginate(Bucket="lake--a", Delimiter="/", MaxKeys=700)
    assert list(pages.search("Contents[].Key")) == names
    sound = (manifest := files / PLACE / "manifests/b.jsonl.gz").read_bytes()
    assert [json.loads(it).get("key") for it in gzip.decompress(sound).splitlines()][:2_500] == names
    for at in [50, -300, -50]:
        manifest.write_bytes(sound[:at] + bytes([sound[at] ^ 1]) + sound[at + 1:])
        assert "snapshot b was modified" in larder.cli("snapshot", "verify", "lake@b", check=False).stderr


def test_a_sample_is_read_from_the_store(writable, proxy):
    fill(writable, {str(at): bytes(10_000) for at in range(100)})
    writable.cli("snapshot", "create", "lake", "v", "--no-keep")
    proxy.reset()
    count = len(lines(writable, "verify", "/lake@v", "--sample", "30%"))
    assert 5 < count < 60 and proxy.bytes() // 10_000 == count
