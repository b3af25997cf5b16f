# SPDX-License-Identifier: Apache-2.0
"""A move through fsspec removes no file whose copy lacks an attribute."""

import fsspec
import pytest
from support.servers import Lake
from support.stores import mount


def test_a_move_drops_tags_only_on_request(minio, larder_on, tmp_path):
    lake = Lake(minio, larder_on)
    minio.s3.put_object(Bucket=lake.bucket, Key="a", Body=b"x", Tagging="team=hr")
    (tmp_path / "disk").mkdir()
    larder = lake.start(mount(f"file://{tmp_path}/disk", "disk", writable=True))
    fs = fsspec.filesystem("larder", state=str(larder.state))
    fs.mv("lake/a", "lake/b")
    with pytest.raises(OSError, match="lacks its tags"):
        fs.mv("lake/b", "disk/b")
    assert lake.keys() == ["b"]
    fs.mv("lake/b", "disk/b", drop_protection=True)
    assert lake.keys() == []
