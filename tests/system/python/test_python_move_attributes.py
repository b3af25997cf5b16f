# SPDX-License-Identifier: Apache-2.0
"""A move through fsspec removes no file whose copy lacks an attribute."""

import fsspec
import pytest
from support.job_places import plant, tree
from support.servers import Lake
from support.stores import mount


@pytest.fixture(autouse=True)
def registered(package):
    fsspec.process_entries()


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


def test_a_move_never_makes_a_link_a_file(minio, larder_on, tmp_path):
    lake = Lake(minio, larder_on)
    minio.s3.put_object(Bucket=lake.bucket, Key="a", Body=b"target", Metadata={"mode": "41471"})
    files = {"v1/model": "one", "d/best": "->../v1/model", "latest": "->v1"}
    plant(tmp_path / "disk", files)
    larder = lake.start(mount(f"file://{tmp_path}/disk", "disk", writable=True))
    fs = fsspec.filesystem("larder", state=str(larder.state))
    remote = fsspec.filesystem("larder", endpoint=larder.url, access_key=larder.access, secret_key=larder.secret)
    for client in fs, remote:
        for source in "d/best", "d", "latest":
            with pytest.raises(OSError, match="symbolic link"):
                client.mv(f"disk/{source}", "disk/moved")
    assert tree(tmp_path / "disk") == files
    fs.mv("disk/v1", "disk/v2")
    remote.mv("disk/v2", "disk/v1", drop_protection=True)
    fs.mv("lake/a", "lake/b")
    with pytest.raises(OSError, match="symbolic link"):
        fs.mv("lake/b", "disk/b")
    assert lake.keys() == ["b"] and minio.s3.head_object(Bucket=lake.bucket, Key="b")["Metadata"]["mode"] == "41471"
