# SPDX-License-Identifier: Apache-2.0
"""A private directory protects its files in a snapshot, and after a restore."""

import os
import shutil
import stat

import pytest

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def access(path):
    found = path.stat()
    return stat.S_IMODE(found.st_mode), found.st_uid


@pytest.mark.parametrize("store", ["bucket", "directory"])
def test_a_snapshot_keeps_private_parents(larder_on, minio, tmp_path, store):
    (tmp_path / "disk").mkdir()
    uri = f"s3://{minio.bucket()}" if store == "bucket" else f"file://{tmp_path}/disk"
    node = larder_on(minio, {"lake": uri}, writable=["lake"], fuse=tmp_path / "mnt")
    node.start()
    lake = node.fuse / "lake"
    (lake / "users/ana/plans").mkdir(parents=True)
    (lake / "users/ana/plans/plan").write_text("secret")
    os.chown(lake / "users/ana", 1001, 1001), (lake / "users/ana").chmod(0o700), lake.chmod(0o750)
    for name, path in {"below": "users/ana/plans/", "above": "users/"}.items():
        # A marker whose time is saved meanwhile is reported as changed, and the snapshot exists.
        node.cli("snapshot", "create", "lake", name, path, "--keep", check=False)
        top = node.fuse / f"lake@{name}"
        assert [access(top / it) for it in ("", "users", "users/ana")] == [(0o750, 0), (0o755, 0), (0o700, 1001)]
    for words in [["lake@below"], ["lake@above", "users/ana/plans/plan"]]:
        shutil.rmtree(lake / "users/ana")
        node.cli("snapshot", "restore", *words, "--yes")
        node.stop(), node.start()
        assert access(lake / "users/ana") == (0o700, 1001), words
