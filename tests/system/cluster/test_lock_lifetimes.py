# SPDX-License-Identifier: Apache-2.0
"""Where a lock is refused or local, when it ends, and what it leaves in the store."""

import contextlib
import ctypes
import errno
import fcntl
import json
import os

import polars
import pytest
from support.harness import until

MNT_FORCE = 1


def is_free(path):
    with open(path) as file, contextlib.suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def test_a_lock_that_cannot_exclude_other_nodes_fails_unless_it_is_local(make_cluster, tmp_path):
    for name in "shared", "chosen", "fixed":
        (tmp_path / name).mkdir(), (tmp_path / name / "mutex").touch()
    cluster = make_cluster(0, mounted=True, writable=["shared", "chosen"])
    cluster.more = '[fuse]\nlocal_locks = ["chosen"]'
    node = cluster.add({it: f"file://{tmp_path}/{it}" for it in ("shared", "chosen", "fixed")})
    with open(node.fuse / "shared/mutex", "r+") as file:
        for lock in fcntl.flock, fcntl.lockf:
            with pytest.raises(OSError, match=os.strerror(errno.ENOLCK)):
                lock(file, fcntl.LOCK_EX)
    status = node.cli("status", check=False)
    assert 'add "shared" to `fuse.local_locks`' in " ".join((status.stdout + status.stderr).split())
    for name in "chosen", "fixed":
        with open(node.fuse / name / "mutex") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            assert not is_free(node.fuse / name / "mutex")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can force an unmount")
def test_locks_and_claims_end_with_their_mount(make_cluster, stored):
    nodes = make_cluster(2, mounted=True, writable=["lake"]).nodes
    one, two = (it.fuse / "lake" for it in nodes)
    (one / "mutex").touch(), (one / "result").write_text("whole")
    files = [os.open(one / "mutex", os.O_RDONLY), os.open(one / "result", os.O_WRONLY | os.O_TRUNC)]
    files.append(os.open(one / "new", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
    try:
        fcntl.flock(files[0], fcntl.LOCK_EX), os.write(files[1], b"ha"), os.write(files[2], b"ha")
        assert not is_free(two / "mutex")
        # The command `umount` would inherit the descriptors, and save the files by closing them.
        ctypes.CDLL(None).umount2(bytes(nodes[0].fuse), MNT_FORCE)
        until(lambda: json.loads(nodes[1].cli("locks", "--json").stdout)["locks"] == [])
        assert is_free(two / "mutex")
        until(lambda: not (two / "new").exists())
        (two / "new").mkdir()
        assert stored("result") == {"result": b"whole"}
    finally:
        for file in files:
            with contextlib.suppress(OSError):
                os.close(file)
        nodes[0].crash()


@pytest.mark.parametrize("name", ["job.lock", "job.pid", ".~lock.report.odt#"])
def test_a_lock_file_excludes_a_separate_mount(mounted, make_larder, bucket, tmp_path, name):
    other = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "other")
    other.start()
    with open(mounted.fuse / "lake" / name, "x"), pytest.raises(FileExistsError):
        os.open(other.fuse / "lake" / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL)


def test_a_lock_leaves_nothing_in_a_dataset(make_cluster, origin, bucket, stored):
    def scan():
        keys = {"aws_access_key_id": origin.access, "aws_secret_access_key": origin.secret}
        options = {**keys, "aws_endpoint_url": origin.url, "aws_allow_http": "true", "aws_region": "us-east-1"}
        return polars.scan_parquet(f"s3://{bucket}/", storage_options=options).collect().height

    nodes = make_cluster(2, mounted=True, writable=["lake"]).nodes
    one, two = (it.fuse / "lake/0.parquet" for it in nodes)
    polars.DataFrame({"a": [1]}).write_parquet(one)
    assert is_free(one) and stored(".snapshots-of-larder/locks/")
    until(lambda: not stored(".snapshots-of-larder/locks/"))
    assert scan() == 1
    with open(two) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert not is_free(one)
        fcntl.flock(file, fcntl.LOCK_UN)
    nodes[0].stop(), nodes[1].stop()
    assert not stored(".snapshots-of-larder/locks/")
