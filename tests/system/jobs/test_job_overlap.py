# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Places that overlap under other names, and the folders that hold snapshots."""

import contextlib
import os
import subprocess

import pytest
from support.harness import FULL, clean_environment, is_mounted, until
from support.job_places import places, plant, tree  # noqa: F401

SITE = {"a": "1", "b": "2", "staging/a": "3", "staging/b": "4", "staging/staging/a": "5"}
FOLDER = ".snapshots-of-larder"


@pytest.fixture
def site(places):
    places.put({f"site/{key}": text for key, text in SITE.items()})
    return places


@pytest.mark.parametrize("command", [
    "sync --delete --max-delete 100% /lake/site/staging /alias/site",
    "sync --delete /lake/site /alias/site/staging",
    "sync /lake/site/staging /alias/site",
    "cp -r /lake/site /alias/site/new",
    "mv -r /lake/site /alias/site",
    "mv -r /lake/site/staging /alias/site",
    "sync --delete --backup-dir /alias/site @ /lake/site",
])
def test_a_second_address_of_a_bucket_is_recognized(site, command):
    plant(site.here, {"a": "other"})
    said = site.run(command, code=2)
    assert site.objects("site/") == SITE
    assert any(words in said for words in (" inside ", "copied into the source", "overlaps")), said


def test_places_that_only_look_alike_are_synced_and_no_change_writes_nothing(site):
    site.put({f"copy/{key}": text for key, text in {**SITE, "extra": "x"}.items()})
    site.run("sync --delete /lake/site /alias/copy")
    assert site.objects("copy/") == SITE
    site.proxy.reset()
    site.run("sync --delete /alias/copy /lake/site")
    assert site.proxy.requests() == 1


@contextlib.contextmanager
def mounted_by(program, places, larder_on, prefix):
    """Another program's mount of a prefix of the bucket, under a name that does not give it away."""
    server, path = places.server, places.here / "mnt"
    if program == "larder":
        other = larder_on(server, {"x": f"s3://{places.bucket}/{prefix}"}, writable=["x"], fuse=path)
        other.start()
        yield path / "x"
        return
    path.mkdir()
    remote = f":s3,provider=Other,env_auth,endpoint='{server.url}':{places.bucket}/{prefix}"
    command = ["rclone", "mount", "--vfs-cache-mode=writes", f"--cache-dir={places.here}/c", remote, path]
    process = subprocess.Popen(command, env={**clean_environment(), **server.environment()})
    try:
        until(lambda: is_mounted(path))
        yield path
    finally:
        process.terminate()
        process.wait(30)


@pytest.mark.parametrize("program", ["larder", pytest.param("rclone", marks=FULL)])
def test_another_programs_mount_of_the_bucket_is_recognized(site, larder_on, program):
    site.s3.delete_object(Bucket=site.bucket, Key="site/staging/staging/a")
    site.put({"site/a": "3", "site/b": "4"})
    before = site.objects()
    with mounted_by(program, site, larder_on, "site/staging") as path:
        assert sorted(os.listdir(path)) == ["a", "b"]
        for command in [
            f"sync --delete --max-delete 100% file://{path} /lake/site",
            f"mv -r file://{path} /lake/site/staging", f"mv -r /lake/site/staging file://{path}",
            f"mv file://{path}/a /lake/site/staging/a",
        ]:
            assert " inside " in site.run(command, code=2)
        until(lambda: site.objects() == before)


@FULL
def test_files_are_written_into_a_mount_without_hard_links(site, larder_on):
    with mounted_by("rclone", site, larder_on, "copy") as path:
        site.run(f"sync /lake/site file://{path}")
        until(lambda: site.objects("copy/") == SITE)


@contextlib.contextmanager
def bound(directory, point):
    if subprocess.run(["mount", "--bind", directory, point]).returncode:
        pytest.skip("a bind mount needs root")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", point], check=True)


def test_a_bind_mount_is_recognized(places):
    files = {f"site/{key}": text for key, text in SITE.items()} | {f"{FOLDER}/kept/a": "1"}
    plant(places.disk, files)
    with bound(places.disk / "site", places.here):
        places.run("mv -r @ /disk/site", code=2)
        places.run("sync --delete --max-delete 100% @/staging /disk/site", code=2)
    with bound(places.disk / FOLDER / "kept", places.here):
        assert "snapshots" in places.run("sync --delete --max-delete 100% /disk/site @", code=2)
    assert tree(places.disk) == files


def test_snapshots_of_an_inner_mount_survive_every_path_to_them(places):
    places.put({"team/a": "old"})
    plant(places.disk, {"a": "old"})
    plant(places.here, {"b": "new"})
    for mount in ("team", "disk"):
        places.run(f"snapshot create {mount} one --keep")
    everything = "--delete --max-delete 100%"
    places.run(f"sync {everything} @ /lake/team")
    places.run(f"sync {everything} /team file://{places.disk}")
    assert places.objects("team/").keys() >= {"b"} and not (places.disk / "a").exists()
    for key in [it["Key"] for it in places.larder.s3.list_objects_v2(Bucket="lake")["Contents"]]:
        assert FOLDER not in key
    places.run("mv -r /lake/team /lake/moved")
    places.run(f"mv -r file://{places.disk} /lake/other")
    places.run("rm -r --yes /alias")
    for command in [f"rm -r /lake/team/{FOLDER}", f"sync --delete @ /disk/{FOLDER}/kept"]:
        assert "snapshot remove" in places.run(command, code=2)
    for mount in ("team", "disk"):
        assert places.larder.cli("cat", f"/{mount}@one/a").stdout == "old"


def test_snapshots_of_an_inner_mount_still_read_beside_a_file_of_its_name(places):
    places.put({"team/a": "old"})
    places.run("snapshot create team one --keep")
    plant(places.here, {"team": "a file"})
    places.run("sync --delete --max-delete 100% @ /lake")
    assert places.objects() == {"team": "a file"}
    assert "one" in places.larder.cli("snapshot", "list", "team").stdout
    assert places.larder.cli("cat", "/team@one/a").stdout == "old"


def test_a_local_snapshot_folder_is_copied_once_and_replaces_no_other(places):
    plant(places.here, {"a": "1", f"{FOLDER}/manifests/m": "mine"})
    places.run("sync @ /lake/copy")
    assert places.objects("copy/") == tree(places.here)
    assert "2 others already up to date" in places.run("sync @ /lake/copy")
    (places.here / FOLDER / "manifests/m").write_text("another")
    assert "belongs to a snapshot" in places.run("sync @ /lake/copy", code=1)
    assert places.objects("copy/")[f"{FOLDER}/manifests/m"] == "mine"
