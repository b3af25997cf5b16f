# SPDX-License-Identifier: Apache-2.0
"""A restore brings a symbolic link back as a link."""

import os
import shutil

import pytest
from support.harness import ROOT
from support.job_places import plant, tree
from support.snapshots import refusal

LINKED = {"v1/model": "one", "v2/model": "two", "latest": "->v1", "d/best": "->../latest/model", "last": "->v2/model"}
LINKS = [name for name, text in LINKED.items() if text.startswith("->")]


@pytest.fixture
def top(tmp_path):
    plant(tmp_path / "files/run", LINKED)
    return tmp_path / "files/run"


@pytest.fixture
def local(make_larder, top):
    (larder := make_larder({"lake": f"file://{top.parent}"}, writable=["lake"])).start()
    return larder


def described(top, names):
    return [(it.st_mode, it.st_uid, it.st_gid, it.st_mtime_ns) for it in (os.lstat(top / name) for name in names)]


def test_links_return_to_a_directory(local, top):
    os.utime(top / "last", (1, 1), follow_symlinks=False)
    if os.geteuid() == 0:
        os.lchown(top / "last", 1001, 1002)
    before = described(top, LINKS)
    local.cli("snapshot", "create", "lake", "v", "--keep")

    def replace():
        for name in LINKS:
            (top / name).unlink()
        plant(top, {"latest": "->v2", "last": "two"})

    for damage in lambda: shutil.rmtree(top), replace:
        damage()
        damaged = tree(top)
        assert "last" in local.cli("snapshot", "restore", "lake@v").stdout and tree(top) == damaged
        local.cli("snapshot", "restore", "lake@v", "--yes")
        assert tree(top) == LINKED and described(top, LINKS) == before
    assert local.cli("snapshot", "restore", "lake@v", "--delete").stdout == ""


def test_a_stored_snapshot_restores_its_link_and_its_private_parent(make_larder, tmp_path):
    shutil.unpack_archive(ROOT / "tests/system/formats/snapshots-2.tar.gz", tmp_path)
    (larder := make_larder({"lake": f"file://{tmp_path}/files"}, writable=["lake"])).start()
    larder.cli("snapshot", "restore", "lake@v", "--yes")
    assert tree(tmp_path / "files/home") == {"run/model": "weights\n", "run/latest": "->model"}
    assert (tmp_path / "files/home").stat().st_mode == 0o40700


def test_a_link_to_a_directory_does_not_replace_a_file(local, top):
    local.cli("snapshot", "create", "lake", "v", "--keep")
    (top / "latest").unlink()
    (top / "latest").write_text("v2")
    refusal(local, "snapshot", "restore", "lake@v", "--yes")
    assert tree(top) == LINKED | {"latest": "v2"}


def test_a_link_does_not_bring_back_a_target_that_was_not_named(local, top):
    local.cli("snapshot", "create", "lake", "v", "--keep")
    (top / "last").unlink()
    local.cli("snapshot", "restore", "lake@v", "run/last", "--yes")
    assert tree(top) == LINKED
    (top / "v2/model").write_text("newer")
    assert "restore the target" in refusal(local, "snapshot", "restore", "lake@v", "run/last", "--yes")
    assert tree(top) == LINKED | {"v2/model": "newer"}


def test_a_link_of_the_mount_returns_to_a_bucket(minio, larder_on, tmp_path):
    top = tmp_path / "mnt/lake"
    (larder := larder_on(minio, {"lake": f"s3://{minio.bucket()}"}, writable=["lake"], fuse=top.parent)).start()
    plant(top, {"link": "->nowhere"})
    os.utime(top / "link", (1, 1), follow_symlinks=False)
    before = described(top, ["link"])
    larder.cli("snapshot", "create", "lake", "v", "--keep")
    (top / "link").unlink()
    larder.cli("snapshot", "restore", "lake@v", "--yes")
    assert os.readlink(top / "link") == "nowhere" and described(top, ["link"]) == before
