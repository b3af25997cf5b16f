# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Excludes as people type them, limits and backups of removals, and rollbacks."""

import os

import pytest
from support.job_places import places, plant, tree  # noqa: F401

ALL = "--delete --max-delete 100%"
UPLOADS = {"uploads/a.jpg": "1", "uploads/2026/b.jpg": "2"}


def test_each_spelling_of_an_excluded_directory_spares_it(places):
    plant(places.here, {"page": "new"})
    places.put({f"site/{key}": text for key, text in UPLOADS.items()})
    for pattern in [
        "uploads", "uploads/", "./uploads/", "/uploads/**", "uploads/*", "./uploads/*", "uploads*",
        "uploads/*.jpg", "site/uploads", "logs,uploads", "uploads/ ", "/lake/site/uploads/", f"{places.here}/uploads",
    ]:
        places.put({"site/stale": "x"})
        places.run(f"sync {ALL} @ /lake/site --exclude", pattern)
        assert places.objects("site/") == {"page": "new", **UPLOADS}, pattern
    assert "1 file matches an --exclude only under" in places.run("rm -r /lake/site --exclude uploads/*")
    assert places.objects("site/") == UPLOADS
    # As released, such a pattern keeps only the files directly in the directory from being copied.
    assert "are copied" in places.run("sync /lake/site /disk/d --exclude uploads/*")
    assert tree(places.disk / "d") == {"uploads/2026/b.jpg": "2"}


def test_patterns_without_effect_are_named(places):
    plant(places.here, {"a.png": "1", "b.txt": "2", "tmp/c": "3"})
    os.mkfifo(places.here / "pipe")
    right = "--include *.png --exclude * --exclude tmp --exclude pipe"
    assert "warning" not in places.run(f"sync @ /lake/d {right}")
    said = places.run("sync @ /lake/d --include *.png --include *.txt --include *.jpg --exclude b.* --exclude tpm/")
    assert "'*.txt' had no effect" in said and "'*.png'" not in said
    assert "'*.jpg' matched nothing" in said and "'tpm/' matched nothing" in said


@pytest.mark.parametrize("source", ["@", "/disk"])
@pytest.mark.parametrize("filters", ["--exclude modules --exclude *.sock", "--include *.png", "--min-size 100"])
def test_what_filters_leave_out_fails_nothing(places, source, filters):
    top = places.here if source == "@" else places.disk
    plant(top, {"a.png": "x" * 100, **{f"modules/{at}": "->nowhere" for at in range(150)}})
    os.mkfifo(top / "app.sock")
    places.run(f"sync {source} /lake/d {filters}")
    assert list(places.objects("d/")) == ["a.png"]


def test_excludes_are_read_from_a_file_as_editors_save_it(places, tmp_path):
    plant(places.here, {"a": "1", "b.log": "2", "cache/c": "3", "name 4999": "4"})
    many = "".join(f"name {at}\r\n" for at in range(5_000))
    (tmp_path / "list").write_bytes(f"\ufeff# generated\r\n*.log \r\n\r\n- cache/\r\n{many}".encode())
    said = places.run(f"sync @ /lake/d --exclude-from {tmp_path}/list")
    assert places.objects("d/") == {"a": "1"} and said.count("\n") < 10
    (tmp_path / "list").write_text("*\n!keep\n")
    assert "'!keep' is an include rule" in places.run(f"sync @ /lake/d --exclude-from {tmp_path}/list", code=2)
    assert "failed to read the list" in places.run(f"sync @ /lake/d --exclude-from {tmp_path}/none", code=2)


def test_max_delete_is_a_share_or_a_count(places):
    plant(places.here, {"a": "1"})
    places.put({f"d/{name}": "1" for name in "abcd"})
    sync = "sync --delete @ /lake/d --max-delete"
    assert "more than 2 files" in places.run(f"{sync} 2files", code=2)
    assert "warning" not in places.run(f"{sync} 74%", code=2)
    for number in (3, 100, 500):
        assert f"needs a unit; write {number}files" in places.run(f"{sync} {number}", code=2)
    assert len(places.objects("d/")) == 4
    places.run(f"{sync} 3files")
    assert places.objects("d/") == {"a": "1"}


@pytest.mark.parametrize("backup", ["/lake/saved", "/disk/saved", "@/saved"])
def test_what_is_replaced_or_removed_goes_to_the_backup_directory(places, backup):
    places.put({"d/same": "1", "d/changed": "new", "d/swapped/a": "new"})
    old = {"changed": "old", "sub/gone": "old", "swapped": "old", "link": "->same"}
    plant(places.disk / "d", {"same": "1", **old})
    saved = {
        "/lake/saved": lambda: places.objects("saved/"),
        "/disk/saved": lambda: tree(places.disk / "saved"),
        "@/saved": lambda: tree(places.here / "saved"),
    }[backup]
    places.run(f"sync {ALL} --backup-dir {backup} --dry-run /lake/d /disk/d")
    assert saved() == {}
    places.run(f"sync {ALL} --backup-dir {backup} /lake/d /disk/d")
    assert tree(places.disk / "d") == places.objects("d/")
    assert saved() == (old | {"link": "same"} if backup == "/lake/saved" else old)


def test_a_file_stays_if_its_backup_fails(places):
    places.put({"d/a": "new"})
    plant(places.disk, {"d/a": "old", "saved/a/b": "in the way"})
    assert "--backup-dir" in places.run("sync --backup-dir /disk/saved /lake/d /disk/d", code=1)
    assert "overlaps" in places.run("sync --backup-dir /disk/d/saved /lake/d /disk/d", code=2)
    assert tree(places.disk / "d") == {"a": "old"}


@pytest.mark.parametrize("length", [4, 17 << 20])
@pytest.mark.parametrize("dates", [(1_600_000_000, 1_700_000_000), (1_700_000_000,) * 2])
def test_an_older_build_replaces_a_newer_one(places, length, dates):
    for build, date in zip("12", dates):
        plant(places.here, {f"{build}/app": build * length})
        os.utime(places.here / build / "app", (date, date))
        places.run(f"sync @/{build} /lake/builds/{build}")
    for build in "21":
        places.run(f"sync @/{build} /lake/live")
        places.run(f"sync @/{build} /disk/beside")
        places.run(f"sync /lake/builds/{build} /disk/down")
        found = [places.objects("live/"), tree(places.disk / "beside"), tree(places.disk / "down")]
        assert [set(it["app"]) for it in found] == [{build}] * 3


def test_a_move_does_not_rest_on_the_date_that_a_sync_believed(places):
    half = "x" * (9 << 20)
    for build in "12":
        plant(places.here, {f"{build}/app": half + build + half})
        os.utime(places.here / build / "app", (1_700_000_000,) * 2)
        places.run(f"sync @/{build} /lake/live")
    places.run("mv -r @/2 /lake/live")
    assert places.objects("live/")["app"][9 << 20] == "2"


def test_files_that_another_tool_uploaded_are_compared_and_not_sent(places):
    files = {"a": "same", "b": "mine"}
    plant(places.here, files)
    places.put({"d/a": "same", "d/b": "else"})
    assert "1 file, 4 B (1 other already up to date)" in places.run("sync @ /lake/d")
    assert places.objects("d/") == files
    places.proxy.reset()
    places.run("sync @ /lake/d")
    assert places.proxy.requests() == 1
