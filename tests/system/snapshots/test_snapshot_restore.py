# SPDX-License-Identifier: Apache-2.0
"""`snapshot diff` and `snapshot restore` cover metadata, empty directories and single paths."""

import os
import shutil

import pytest
from support.harness import FULL, Proxy
from support.snapshots import PLACE, findings, lines, put, refusal, upload_in_one_part

HEADERS = {
    "ContentType": "text/x-own", "ContentEncoding": "br", "ContentLanguage": "de",
    "ContentDisposition": "inline", "CacheControl": "no-cache", "Metadata": {"label": "cat"},
}


@pytest.fixture
def files(tmp_path):
    (tmp_path / "files").mkdir()
    return tmp_path / "files"


@pytest.fixture
def local(larder_on, minio, files):
    (larder := larder_on(minio, {"lake": f"file://{files}"}, writable=["lake"])).start()
    return larder


def described(s3, bucket, key):
    got = s3.get_object(Bucket=bucket, Key=key)
    return got["Body"].read(), {name: got.get(name) for name in [*HEADERS, "StorageClass"]}


def state(root):
    """Mode of each directory; mode, mtime and bytes of each file."""
    return {
        str(it.relative_to(root)): (it.stat().st_mode, it.is_file() and (it.stat().st_mtime_ns, it.read_bytes()))
        for it in root.rglob("*") if PLACE not in it.parts
    }


def restore(larder, *words):
    larder.cli("snapshot", "restore", *words, "--yes")


def assert_restored(larder, name):
    assert lines(larder, "snapshot", "diff", name, "lake") == []
    assert larder.cli("snapshot", "restore", name, "--delete").stdout == ""


@pytest.mark.parametrize("protection", ["none", "keep", "versions"])
def test_headers_and_user_metadata_come_back(larder_on, minio, protection):
    s3, bucket = minio.s3, minio.bucket()
    if protection == "versions":
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    keys = [*HEADERS, "bare", "class", "empty", "in-place", "same"]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"" if key == "empty" else b"1", **({} if key == "bare" else HEADERS))
    before = {key: described(s3, bucket, key) for key in keys}
    (larder := larder_on(minio, {"lake": f"s3://{bucket}"}, writable=["lake"])).start()
    keep = {"none": ["--no-keep"], "keep": ["--keep"], "versions": []}[protection]
    larder.cli("snapshot", "create", "lake", "one", *keep)
    for name in HEADERS:
        s3.put_object(Bucket=bucket, Key=name, Body=b"1", **{it: HEADERS[it] for it in HEADERS if it != name})
    s3.put_object(Bucket=bucket, Key="bare", Body=b"1", **HEADERS)
    s3.put_object(Bucket=bucket, Key="class", Body=b"1", StorageClass="REDUCED_REDUNDANCY", **HEADERS)
    s3.put_object(Bucket=bucket, Key="empty", Body=b"")
    s3.put_object(Bucket=bucket, Key="same", Body=b"1", **HEADERS)
    s3.copy_object(Bucket=bucket, Key="in-place", CopySource=f"{bucket}/in-place", MetadataDirective="REPLACE",
                   **HEADERS | {"Metadata": {"label": "dog"}})
    after = {key: described(s3, bucket, key) for key in keys}
    larder.cli("snapshot", "create", "lake", "two", *keep)
    for new in ["lake", "lake@two"]:
        found = {it["path"]: it["why"] for it in lines(larder, "snapshot", "diff", "lake@one", new, exit_code=1)}
        assert sorted(found) == sorted(keys[:-1]) and found["in-place"] == "metadata label"
    for name, expected in [("lake@one", before), ("lake@two", after)]:
        if protection == "keep":
            larder.cli("rm", "/lake/in-place")
        restore(larder, name)
        assert {key: described(s3, bucket, key) for key in keys} == expected
        assert_restored(larder, name)


def test_an_object_that_is_restored_with_another_etag_is_no_difference(larder_on, minio):
    s3, bucket = minio.s3, minio.bucket()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    upload_in_one_part(s3, bucket, "a", b"first")
    (larder := larder_on(minio, {"lake": f"s3://{bucket}"}, writable=["lake"])).start()
    larder.cli("snapshot", "create", "lake", "v")
    s3.put_object(Bucket=bucket, Key="a", Body=b"later")
    assert findings(larder, "diff", "lake@v", "lake") == [("changed", "a")]
    restore(larder, "lake@v")
    assert_restored(larder, "lake@v")


def test_modes_dates_and_attributes_of_files_come_back(local, files):
    modes = {"closed": (0o644, 0o600), "opened": (0o600, 0o666), "program": (0o755, 0o644), "shared": (0o664, 0o400)}
    put(files, dict.fromkeys([*modes, "dated", "linked", "rewritten"], "old") | {"empty": ""})
    (files / "directory").mkdir()
    modes |= {"empty": (0o600, 0o644), "directory": (0o700, 0o755)}
    local.s3.put_object(Bucket="lake", Key="typed", Body=b"1", **HEADERS)
    for name, (mode, _) in modes.items():
        (files / name).chmod(mode)
    before = state(files), described(local.s3, "lake", "typed")
    local.cli("snapshot", "create", "lake", "v", "--keep")
    for name, (_, mode) in modes.items():
        (files / name).chmod(mode)
    os.utime(files / "dated", (1, 1))
    os.link(files / "linked", files.parent / "second name")
    date = (files / "rewritten").stat().st_mtime_ns
    put(files, {"rewritten": "new"})
    os.utime(files / "rewritten", ns=(date, date))
    os.removexattr(files / "typed", "user.larder")
    changed = sorted(["closed", "dated", "directory/", "empty", "opened", "program", "rewritten", "shared", "typed"])
    assert findings(local, "diff", "lake@v", "lake") == [("changed", it) for it in changed]
    restore(local, "lake@v")
    assert (state(files), described(local.s3, "lake", "typed")) == before
    assert_restored(local, "lake@v")


def test_empty_directories_come_back_and_go(local, files):
    put(files, {"emptied/a": "1"})
    for name in ["filled", "gone", "remade"]:
        (files / name).mkdir()
    before = state(files)
    local.cli("snapshot", "create", "lake", "v", "--keep")
    for name in ["gone", "remade"]:
        (files / name).rmdir()
    (files / "emptied/a").unlink()
    (files / "came").mkdir()
    put(files, {"filled/a": "2"})
    local.s3.put_object(Bucket="lake", Key="remade/a", Body=b"2")
    assert findings(local, "diff", "lake@v", "lake") == [
        ("came", "came/"), ("went", "emptied/a"), ("came", "filled/a"), ("went", "gone/"), ("came", "remade/a")]
    restore(local, "lake@v", "--delete")
    assert state(files) == before
    assert_restored(local, "lake@v")


def test_a_path_confines_a_restore(local, files):
    names = ["t/a", "t/ab", "t/d/a", "t/d-e", "t/e/a"]
    put(files, dict.fromkeys(names, "old"))
    local.cli("snapshot", "create", "lake", "v", "t", "--keep")
    expected = dict.fromkeys([*names, "t/d/new", "t/dd/new", "t/new", "outside"], "newer")
    put(files, expected)
    for path in ["t/new", "t/dd", "outside", "a"]:
        assert f"{path} not found in the snapshot" in refusal(local, "snapshot", "restore", "lake@v", path, "--delete", "--yes")
    for words, changes in [
        (["lake@v", "t/a"], {"t/a": "old"}),
        (["lake@v", "/lake/t/d"], {"t/d/a": "old", "t/d/new": None}),
        (["lake@v/t/e/"], {"t/e/a": "old"}),
        (["lake@v", "/"], {"t/ab": "old", "t/d-e": "old", "t/dd/new": None, "t/new": None}),
    ]:
        restore(local, *words, "--delete")
        expected |= changes
        assert {it: (files / it).read_text() if (files / it).exists() else None for it in expected} == expected


@FULL
def test_verify_agrees_with_a_read_of_a_former_version(larder_on, seaweedfs):
    s3, bucket = seaweedfs.s3, seaweedfs.bucket()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="a", Body=b"first")
    (larder := larder_on(seaweedfs, {"lake": f"s3://{bucket}"}, writable=["lake"])).start()
    larder.cli("snapshot", "create", "lake", "v")
    s3.put_object(Bucket=bucket, Key="a", Body=b"later")
    assert lines(larder, "snapshot", "verify", "lake@v") == [] and larder.cli("cat", "/lake@v/a").stdout == "first"


def test_verify_names_what_the_store_shows_and_refuses_to_read(larder_on, minio, tmp_path):
    bucket = minio.bucket()
    for key in ["denied", "fine", "unmatched"]:
        minio.s3.put_object(Bucket=bucket, Key=key, Body=b"1")
    proxy = Proxy(minio.url, tmp_path / "requests.log")
    try:
        larder = larder_on(minio, {"lake": f"s3://{bucket}"}, writable=["lake"], environment={"AWS_ENDPOINT_URL": proxy.url})
        larder.start()
        larder.cli("snapshot", "create", "lake", "v", "--no-keep")
        proxy.faults(*(
            {"match": {"method": "GET", "path_contains": key}, "action": {"status": {"code": code}}}
            for key, code in [("denied", 403), ("unmatched", 412)]))
        assert sorted(findings(larder, "verify", "lake@v")) == [("lost", "denied"), ("lost", "unmatched")]
    finally:
        proxy.stop()


def test_changes_of_type_are_undone(local, files):
    put(files, {"file": "1", "tree/deep/a": "1", "emptied/a": "1", "hollowed": "1"})
    for name in ["filled", "gone", "remade", "now-a-file"]:
        (files / name).mkdir()
    before = state(files)
    local.cli("snapshot", "create", "lake", "v", "--keep")
    for name in ["tree", "gone", "remade", "now-a-file"]:
        shutil.rmtree(files / name)
    for name in ["file", "emptied/a", "hollowed"]:
        (files / name).unlink()
    put(files, dict.fromkeys(["file/a", "tree", "filled/a", "new/deep/a", "now-a-file"], "2"))
    local.s3.put_object(Bucket="lake", Key="remade/a", Body=b"2")
    for name in ["came", "hollowed"]:
        (files / name).mkdir()
    found = findings(local, "diff", "lake@v", "lake")
    assert {path for what, path in found if what == "went"} == {
        "emptied/a", "file", "gone/", "hollowed", "now-a-file/", "tree/deep/a"}
    assert {path for what, path in found if what == "came"} == {
        "came/", "file/a", "filled/a", "hollowed/", "new/deep/a", "now-a-file", "remade/a", "tree"}
    restore(local, "lake@v", "--delete")
    assert state(files) == before
    assert_restored(local, "lake@v")
