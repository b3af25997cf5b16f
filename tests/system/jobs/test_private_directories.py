# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""No job opens a private directory to other users: not its copy, and not what remains of it."""

import stat
import time

import pytest
from support.job_places import places, plant  # noqa: F401

# What `chown 1001:1001` and `chmod 700` on the FUSE mount store in a marker.
PRIVATE = {"mode": "0040700", "uid": "1001", "gid": "1001", "larderposix": "mode,uid,gid"}


def make_home(places, top):
    places.put({f"{top}/ana/": ""}, Metadata=PRIVATE)
    places.put({f"{top}/": "", f"{top}/ana/a.txt": "secret", f"{top}/ana/b.tmp": "x"})


def marker(places, key):
    found = places.s3.head_object(Bucket=places.bucket, Key=key)["Metadata"]
    return {name: value for name, value in found.items() if name in PRIVATE}


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_a_private_marker_goes_only_with_its_last_entry(places):
    places.put({"source/other": "x"})
    for top, command in {
        "a": "rm -r /lake/a --exclude *.txt",
        "b": "rm -r /lake/b --max-size 3",
        "c": "mv -r /lake/c /lake/c2 --exclude *.txt",
        "d": "sync /lake/source /lake/d --delete --max-delete 100% --exclude *.txt",
    }.items():
        make_home(places, top)
        places.run(command)
        assert places.objects(f"{top}/ana/") == {"": "", "a.txt": "secret"}, command
        assert marker(places, f"{top}/ana/") == PRIVATE
    assert places.run("rm -r /lake/a").startswith("2 files")
    places.run("mv -r /lake/c /lake/c2")
    places.run("sync /lake/source /lake/d --delete --max-delete 100%")
    assert [places.objects(it) for it in ("a/", "c/", "d/ana/")] == [{}, {}, {}]


def test_a_file_replaces_a_private_directory(places):
    make_home(places, "to")
    places.put({"from/ana": "file"})
    places.run("sync /lake/from /lake/to --delete --max-delete 100%")
    assert places.objects("to/") == {"": "", "ana": "file"}


def test_the_copy_of_a_private_marker_is_private(places):
    make_home(places, "users")
    places.run("sync /lake/users /lake/some --include *.txt")
    assert marker(places, "some/ana/") == PRIVATE
    places.put({"users/ana/a.txt": "newer secret"})
    places.run("sync /lake/users /lake/some --backup-dir /lake/old")
    assert places.objects("old/ana/")["a.txt"] == "secret" and marker(places, "old/ana/") == PRIVATE
    places.run("sync /lake/users /disk/copy")
    places.run("cp -r /lake/users/ana @/top")
    places.run("mv -r /lake/users @/moved")
    assert [mode(it) for it in (places.disk / "copy/ana", places.here / "top", places.here / "moved/ana")] == [0o700] * 3
    places.run("sync /disk/copy /lake/back")
    assert marker(places, "back/ana/") == PRIVATE


def test_an_uploaded_directory_stays_private(places):
    plant(places.here / "users", {"ana/a": "secret", "open/b": "x"})
    (places.here / "users/ana").chmod(0o750)
    places.run(f"put -r {places.here}/users /lake/users")
    assert set(places.objects("users/")) == {"ana/", "ana/a", "open/b"}
    assert marker(places, "users/ana/") == {"mode": "0040750", "larderposix": "mode"}


@pytest.mark.parametrize("flags", ["", "--include *.txt"])
def test_sync_follows_a_directory_that_becomes_private(places, flags):
    places.put({"users/ana/": "", "users/ana/a.txt": "secret"})
    for change in ({}, PRIVATE):
        places.put({"users/ana/": ""}, Metadata=change)
        places.run(f"sync /lake/users /lake/copy {flags}"), places.run(f"sync /lake/users @/copy {flags}")
    assert marker(places, "copy/ana/") == PRIVATE and mode(places.here / "copy/ana") == 0o700


def test_an_existing_destination_is_neither_closed_nor_filled(places):
    make_home(places, "users")
    plant(places.disk, {"shared/other": "x"})
    assert "--drop-protection" in places.run("cp -r /lake/users/ana /disk/shared", code=1)
    assert not (places.disk / "shared/a.txt").exists()
    places.run("cp -r /lake/users/ana /disk/shared --drop-protection")
    assert (places.disk / "shared/a.txt").exists() and mode(places.disk / "shared") == 0o755


def test_an_upload_leaves_an_existing_directory_to_its_owner(places):
    places.put({"users/ana/": ""}, Metadata=PRIVATE | {"mode": "0040755"})
    plant(places.here / "users", {"ana/a": "secret"})
    (places.here / "users/ana").chmod(0o700)
    places.run(f"put -r {places.here}/users /lake/users")
    assert marker(places, "users/ana/") == PRIVATE


def test_a_filtered_copy_does_not_close_a_shared_destination(places):
    make_home(places, "users")
    places.put({"shared/other": "x"})
    assert "--drop-protection" in places.run("sync /lake/users/ana /lake/shared --include *.txt", code=1)
    assert places.objects("shared/") == {"other": "x"}


def test_ordinary_directories_cost_a_repeated_sync_no_lookup(places):
    places.put({"from/a/": "", "from/a/file": "x", "from/b/file": "x"})
    time.sleep(2)  # A newer marker could change within the resolution of its date.
    places.run("sync /lake/from/ /lake/to/")
    first = places.proxy.log.read_text()
    places.run("sync /lake/from/ /lake/to/")
    second = places.proxy.log.read_text().removeprefix(first)
    assert "from/b/file" in first and "from/a/" not in second and "from/b/" not in second


def test_put_keeps_the_mode_of_a_file(places):
    plant(places.here, {"key": "secret"})
    (places.here / "key").chmod(0o600)
    places.run(f"put {places.here}/key /lake/key"), places.run(f"put {places.here}/key /disk/key")
    assert marker(places, "key") == {"mode": "0100600"} and mode(places.disk / "key") == 0o600
