# SPDX-License-Identifier: Apache-2.0
"""Writes on the mount are authorized when they happen, and links lead no key out of its prefix."""

import contextlib
import json
import mmap
import os
import pathlib
import shutil

import pytest
from support.harness import ROOT, Proxy, until
from support.job_places import plant, tree
from support.named_keys import allow, client, code, give
from support.proxied_lake import error_of

HOME = [allow("s3:*", "lake/red/*"), allow("s3:ListBucket", "lake")]


@pytest.fixture
def start(minio, larder_on, tmp_path):
    """Starts a Larder whose mount acts as the key `red`."""
    def start(uri, statements=HOME, **environment):
        options = {"writable": ["lake"], "fuse": tmp_path / "mnt", "environment": environment}
        larder = larder_on(minio, {"lake": uri}, config='[fuse]\nkey = "red"\n', **options)
        larder.start()
        larder.pair = give(larder, "red", statements)
        return larder
    return start


def kept(larder):
    found = json.loads(larder.cli("--json", "status").stdout)["waiting"]
    return found["kept"]["count"], found["files"]["count"]


@pytest.mark.parametrize("revoke", ["remove", "set"])
def test_an_open_file_loses_the_right_with_its_key(start, tmp_path, revoke):
    plant(disk := tmp_path / "disk", dict.fromkeys(["red/synced", "red/unsynced", "red/mapped"], "old "))
    larder = start(f"file://{disk}")
    synced, unsynced, mapped = (
        os.open(larder.fuse / "lake/red" / name, os.O_RDWR | os.O_APPEND) for name in ["synced", "unsynced", "mapped"])
    view = mmap.mmap(mapped, 4)
    assert view[:] == b"old "
    for file in [synced, unsynced]:
        os.write(file, b"allowed")
    os.fsync(synced)
    if revoke == "remove":
        larder.cli("keys", "remove", "red")
    else:
        give(larder, "red", [allow(["s3:GetObject", "s3:ListBucket"])], verb="set")
    view[:4] = b"late"
    for change in [lambda: os.write(synced, b"late"), lambda: os.ftruncate(synced, 0), lambda: os.fchmod(synced, 0o600),
                   lambda: os.posix_fallocate(synced, 0, 99), lambda: os.fsync(unsynced), view.flush]:
        with pytest.raises(OSError):
            change()
    view.close()
    for file in [synced, unsynced, mapped]:
        with contextlib.suppress(OSError):
            os.close(file)
    until(lambda: kept(larder) == (1, 0))
    assert tree(disk) == {"red/synced": "old allowed", "red/unsynced": "old ", "red/mapped": "old "}


def test_an_upload_after_a_restart_needs_the_rights_of_its_writer(start, minio, tmp_path):
    bucket, proxy = minio.bucket(), Proxy(minio.url, tmp_path / "requests.log")
    try:
        larder = start(f"s3://{bucket}", [*HOME, allow("s3:*", "lake/both/*")], AWS_ENDPOINT_URL=proxy.url)
        for name in ["red", "both"]:
            minio.s3.put_object(Bucket=bucket, Key=f"{name}/", Body=b"")
        files = [os.open(larder.fuse / f"lake/{name}/file", os.O_WRONLY | os.O_CREAT) for name in ["red", "both"]]
        proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 400}}})
        for file in files:
            os.write(file, b"written")
            with pytest.raises(OSError):
                os.fsync(file)
        give(larder, "red", [allow("s3:*", "lake/both/*")], verb="set")
        larder.kill()
        for file in files:
            with contextlib.suppress(OSError):
                os.close(file)
        proxy.faults()
        larder.start()
        until(lambda: kept(larder) == (1, 0))
        keys = [it["Key"] for it in minio.s3.list_objects_v2(Bucket=bucket)["Contents"]]
        assert keys == ["both/", "both/file", "red/"]
    finally:
        proxy.stop()


def test_staged_files_that_name_their_writer_still_open(start, tmp_path):
    plant(disk := tmp_path / "disk", {"red/": ""})
    (larder := start(f"file://{disk}")).stop()
    shutil.unpack_archive(ROOT / "tests/system/formats/staging-2.tar.gz", larder.state)
    # As if this machine had run since.
    system = pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    for path in (larder.state / "staging").glob("*.json"):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"system": system}))
    larder.start()
    until(lambda: kept(larder) == (1, 0))
    assert tree(disk) == {"red/file": "written"}


def test_a_key_that_may_only_put_writes_new_files(start, tmp_path):
    plant(disk := tmp_path / "disk", {"red/": ""})
    larder = start(f"file://{disk}", [allow("s3:PutObject", "lake/red/*")])
    (larder.fuse / "lake/red/inner").mkdir()
    (file := larder.fuse / "lake/red/inner/file").write_text("new")
    file.chmod(0o600)
    for refused in [file.read_text, file.unlink, lambda: os.listdir(file.parent)]:
        with pytest.raises(PermissionError):
            refused()
    assert tree(disk) == {"red/inner/file": "new"}


def test_extended_attributes_need_the_rights_to_their_file(start, tmp_path):
    plant(disk := tmp_path / "disk", {"red/read": "x", "red/written": "x"})
    statements = [allow("s3:GetObject", "lake/red/read"), allow("s3:*", "lake/red/written"), HOME[1]]
    larder = start(f"file://{disk}", statements)
    read, written = (larder.fuse / "lake/red" / it for it in ("read", "written"))
    assert error_of(os.setxattr, read, "user.a", b"1") == "EACCES"
    os.setxattr(written, "user.a", b"1")
    assert os.listxattr(written) == ["user.a"]
    give(larder, "red", HOME[1:], verb="set")
    assert (os.listxattr(written), error_of(os.getxattr, written, "user.a")) == ([], "EACCES")


def test_moving_a_link_needs_the_right_to_make_it(start, tmp_path):
    files = {"blue/report": "blue", "red/a/b/up": "->../..", "red/c/d/e/f/up": "->../../../..",
             "red/dangling/x/l": "->../../none", "red/plain/x/file": "red"}
    plant(disk := tmp_path / "disk", files)
    larder = start(f"file://{disk}")
    red = larder.fuse / "lake/red"
    for old in ["a/b/up", "a/b", "c/d", "dangling/x"]:
        with pytest.raises(PermissionError):
            (red / old).rename(red / "moved")
    with pytest.raises(PermissionError):
        os.link(red / "a/b/up", red / "moved", follow_symlinks=False)
    assert tree(disk) == files
    (red / "plain/x").rename(red / "moved")
    # Metadata that stands for a link in a bucket makes none in a directory.
    s3, link = client(larder, larder.pair), {"mode": str(0o120777)}
    code(s3.put_object, Bucket="lake", Key="red/object", Body=b"../blue/report", Metadata=link)
    code(s3.copy_object, Bucket="lake", Key="red/copy", CopySource="lake/red/dangling/x/l")
    assert not any((disk / "red" / name).is_symlink() for name in ["object", "copy"])
    give(larder, "red", [allow("s3:*")], verb="set")
    (red / "a/b").rename(red / "b")
    assert (disk / "red/b/up").is_symlink()


def test_credentials_for_a_deep_prefix_work_on_a_mount_of_the_bucket(minio, larder_on, tmp_path):
    bucket = minio.bucket()
    for key in ["a/b/own/file", "a/b/hidden", "open/hidden"]:
        minio.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    prefixes = [{"StringLike": {"s3:prefix": "a/b/own/*"}}, {"StringEquals": {"s3:prefix": "open/"}}]
    statements = [allow("s3:*Object", f"{bucket}/a/b/own/*"), *(allow("s3:ListBucket", bucket, Condition=it) for it in prefixes)]
    sts = client(minio, {"AccessKeyId": minio.access, "SecretAccessKey": minio.secret}, "sts")
    issued = sts.assume_role(RoleArn="arn:aws:iam::000000000000:role/any", RoleSessionName="any",
                             Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))["Credentials"]
    environment = {"AWS_ACCESS_KEY_ID": issued["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": issued["SecretAccessKey"],
                   "AWS_SESSION_TOKEN": issued["SessionToken"]}
    larder = larder_on(minio, {"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt", environment=environment)
    larder.start()
    lake = larder.fuse / "lake"
    (lake / "a/b/own/new").write_bytes((lake / "a/b/own/file").read_bytes())
    assert sorted(os.listdir(lake / "a/b/own")) == ["file", "new"]
    for hidden in ["", "a", "a/b", "a/b/hidden"]:
        with pytest.raises(PermissionError):
            os.listdir(lake / hidden)
    # Where the parent can be listed, nothing is guessed.
    assert not (lake / "open/missing").exists() and not (lake / "a/b/own/missing").exists()
