# SPDX-License-Identifier: Apache-2.0
"""`keep_free_percent` on a disk that Larder shares with others."""

import errno
import os

import pytest
from support.disk import Disk
from support.harness import Larder, stop_all, until
from support.trees import MIB, write_tree

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a loop device needs root")


@pytest.fixture
def larder(tmp_path):
    disk, store = Disk(tmp_path, 512 * MIB), write_tree(tmp_path / "store", {"data": os.urandom(MIB) * 100})
    made = Larder(disk.path, {"lake": f"file://{store}"}, {"LARDER_KEEP_FREE": "50"}, capacity="200MiB", writable=["lake"], fuse=tmp_path / "mnt")
    try:
        made.start()
        yield made
    finally:
        stop_all([made])
        disk.unmount("--lazy")


def free_percent(larder):
    space = os.statvfs(larder.directory)
    return 100 * space.f_bavail / space.f_blocks


def test_the_cache_yields_to_others_and_a_large_file_fails_before_the_disk_is_full(larder, tmp_path):
    larder.cli("load", "/lake/data")
    (larder.directory / "other").write_bytes(bytes(170 * MIB))
    until(lambda: free_percent(larder) > 54)
    with pytest.raises(OSError) as caught, open(larder.fuse / "lake/checkpoint", "wb", buffering=0) as file:
        file.writelines(bytes(MIB) for _ in range(250))
    assert caught.value.errno == errno.ENOSPC and free_percent(larder) > 30
    (larder.fuse / "lake/small").write_text("fits")
    assert sorted(os.listdir(tmp_path / "store")) == ["data", "small"]
    assert (larder.fuse / "lake/data").read_bytes() == (tmp_path / "store/data").read_bytes()
