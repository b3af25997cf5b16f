# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Links, changes of type, modes, and names that a store hides or rewrites."""

import os
import stat
import time

import pytest
from support.harness import FULL
from support.job_places import Places, places, plant, tree  # noqa: F401

ALL = "--delete --max-delete 100%"
LINKED = {"v1/model": "one", "latest": "->v1", "best": "->v1/model", "dead": "->nowhere"}


@pytest.fixture(params=["mount", "path"])
def local(request, places):
    """A local destination: how a command names it, and its directory."""
    return ("/disk/d", places.disk / "d") if request.param == "mount" else ("@/d", places.here / "d")


def test_nothing_is_written_through_a_link(places, local):
    name, top = local
    outside = {"blob": "shared", "hard": "shared", "dir/model": "shared"}
    plant(top.parent / "out", outside)
    plant(top, {"soft": "->../out/blob", "dead": "->../out/new", "latest": "->../out/dir"})
    os.link(top.parent / "out/hard", top / "hard")
    source = {"soft": "change", "dead": "change", "hard": "change", "latest/model": "change"}
    places.put({f"d/{key}": text for key, text in source.items()})
    assert "latest is a symbolic link" in places.run(f"sync /lake/d {name}", code=1)
    assert (top / "latest").is_symlink() and tree(top.parent / "out") == outside
    places.run(f"sync {ALL} /lake/d {name}")
    (top / "one").symlink_to("../out/blob")
    places.run(f"sync /lake/d/soft {name}/one")
    assert tree(top) == {**source, "one": "change"} and tree(top.parent / "out") == outside


def test_links_and_modes_survive_a_round_trip(places, local):
    name, top = local
    plant(places.disk / "from", {**LINKED, "tool": "#!", "secret": "x", "empty/": ""})
    for file, mode in {"tool": 0o755, "secret": 0o600, "v1/model": 0o664}.items():
        (places.disk / "from" / file).chmod(mode)
    modes = lambda top: [stat.S_IMODE((top / it).stat().st_mode) for it in ("tool", "secret", "v1/model")]
    for change in (None, "latest", "tool"):
        if change == "latest":
            (places.disk / "from/latest").unlink()
            (places.disk / "from/latest").symlink_to("v2")
        elif change == "tool":
            time.sleep(1)  # A listing shows new metadata only by a date in whole seconds.
            (places.disk / "from/secret").chmod(0o400)
            (places.disk / "from/tool").unlink()
            (places.disk / "from/tool").symlink_to("secret")
        places.run("sync --links /disk/from /lake/d")
        places.run(f"sync --links /lake/d {name}")
        assert tree(top) == tree(places.disk / "from") and modes(top) == modes(places.disk / "from")
    places.run(f"verify --links /lake/d {name}")
    assert places.run(f"sync --links /lake/d {name}").startswith("0 files")


def test_a_replaced_file_gets_the_mode_of_its_source_and_no_new_readers(places, local):
    name, top = local
    modes = {"a": (0o444, 0o644, 0o644), "b": (0o600, 0o755, 0o700), "c": (0o775, 0o640, 0o640)}
    for file, (old, new, _) in modes.items():
        for directory, text, mode in [(top, "old", old), (places.disk / "from", "new", new)]:
            plant(directory, {file: text})
            (directory / file).chmod(mode)
    places.run(f"sync /disk/from {name}")
    assert [stat.S_IMODE((top / file).stat().st_mode) for file in modes] == [it[2] for it in modes.values()]
    assert places.run(f"sync --checksum /disk/from {name}").startswith("0 files")


def test_a_link_does_not_replace_its_own_target(places):
    files = {"d/real": "precious", "s/real": "->../d/real"}
    plant(places.disk, files)
    for command in ["mv -r --links /disk/s /disk/d", f"cp --links file://{places.disk}/s/real /disk/d/real"]:
        assert "would replace its own target" in places.run(command, code=1)
    assert tree(places.disk) == files


def test_a_restore_goes_by_a_link_that_has_not_changed(places):
    files = {"u/a": "old", "u/link": "->a", "u/d/b": "old", "u/e": "->d"}
    plant(places.disk, files)
    places.run("snapshot create disk v u --keep")
    plant(places.disk, {"u/a": "changed", "u/d/b": "changed", "u/new": "1"})
    places.run("snapshot restore --delete --yes", "disk@v")
    assert tree(places.disk / "u") == {name[2:]: text for name, text in files.items()}


def test_a_link_from_a_store_leads_no_file_astray(places, local):
    name, top = local
    plant(top.parent, {"out/": ""})
    places.put({"one/a": "../out"}, Metadata={"mode": "41471"})
    places.put({"two/a/b": "astray"})
    places.run(f"sync --links /lake/one {name}")
    places.run(f"sync --links /lake/two {name}", code=1)
    assert tree(top) == {"a": "->../out"} and tree(top.parent / "out") == {}


def test_a_tree_with_links_is_moved_whole(places, local):
    name, top = local
    plant(top.parent, {"out/kept": "outside"})
    blobs = {f"blobs/{at}": str(at) for at in range(40)}
    plant(top, {**blobs, "a/dir": "->../blobs", "out": "->../out", "z": "->soft/0"})
    plant(top, {f"soft/{at}": f"->../blobs/{at}" for at in range(40)})
    (top / "hard").mkdir()
    for at in range(40):
        os.link(top / f"blobs/{at}", top / f"hard/{at}")
    before = tree(top)
    places.run(f"mv -r {name} /lake/d")
    assert places.objects("d/") == {key: text.removeprefix("->") for key, text in before.items()}
    assert tree(top) == {} and tree(top.parent / "out") == {"kept": "outside"}


def test_a_move_keeps_links_as_links(places, local):
    name, top = local
    files = {**LINKED, "loop": "->."}
    plant(places.disk / "first", files)
    places.run("mv -r /disk/first /disk/second")
    assert tree(places.disk / "second") == files
    places.run("mv -r /disk/second /lake/d")
    places.run(f"mv -r /lake/d {name}")
    assert tree(top) == files and places.objects() == {}
    assert tree(places.disk / "first") == tree(places.disk / "second") == {}


def test_the_move_of_one_link_never_makes_it_a_file(places):
    files = {"target": "data", "link": "->target"}
    plant(places.disk / "first", files), plant(places.disk / "second", files)
    places.run("mv -r /disk/second /lake/d")
    for source, destination in [("/disk/first", "/disk"), ("/disk/first", "/lake"), ("/lake/d", "/disk")]:
        assert "symbolic link" in places.run(f"mv {source}/link {destination}/moved", code=2)
    assert tree(places.disk / "first") == files and places.objects("d/") == {"target": "data", "link": "target"}


def test_hard_links_at_the_destination_are_no_other_writer(places, local):
    name, top = local
    plant(top, {"0": "old"})
    for at in range(1, 60):
        os.link(top / "0", top / str(at))
    source = {str(at): f"{at:03}" for at in range(30)}
    places.put({f"d/{key}": text for key, text in source.items()})
    places.run(f"sync {ALL} /lake/d {name}")
    assert tree(top) == source


def test_rm_removes_links_and_not_their_targets(places):
    plant(places.disk, {"out/a": "stays", "d/out": "->../out", **{f"d/{k}": v for k, v in LINKED.items()}})
    places.run("rm -r /disk/d")
    assert tree(places.disk) == {"out/a": "stays"}


BEFORE = {"table": "file", "log/1": "part", "log/deep/2": "part", "log.txt": "stays"}
AFTER = {"table/part-0": "part", "table.txt": "new", "log": "file", "log.txt": "stays"}


def test_files_and_directories_change_places_in_one_run(places, local):
    name, top = local
    plant(top, BEFORE)
    places.put({f"d/{key}": text for key, text in AFTER.items()})
    assert places.run(f"sync /lake/d {name}", code=1).count("use sync --delete") == 2
    places.run(f"sync --delete --max-delete 2files /lake/d {name}", code=2)
    places.run(f"sync {ALL} --exclude deep /lake/d {name}", code=1)
    assert tree(top)["log/deep/2"] == "part"
    places.run(f"sync {ALL} /lake/d {name}")
    assert tree(top) == AFTER


def test_files_and_directories_change_places_at_each_server(server, larder_on, tmp_path):
    places = Places(server, larder_on, tmp_path)
    try:
        for at, files in enumerate([BEFORE, AFTER, BEFORE]):
            plant(places.here / str(at), files)
            places.run(f"sync {ALL} @/{at} /lake/d")
            assert places.objects("d/") == files
    finally:
        places.proxy.stop()


@pytest.mark.parametrize("command", [
    "mv -r @ /lake/d", "mv @/a/b/c /lake/d/a/b/c", "mv /disk/c /lake/d/a/b/c", "cp @/a/b/c /lake/d/a/c", "sync @/a /lake/d/a",
])
def test_a_move_keeps_what_minio_hides(places, command):
    places.put({"d/a": "hides all below"})
    plant(places.here, {"a/b/c": "precious"})
    plant(places.disk, {"c": "precious"})
    done = places.larder.cli(*command.replace("@", f"file://{places.here}").split(), check=False)
    assert done.returncode and "not list" in done.stderr
    assert tree(places.here) == {"a/b/c": "precious"} and tree(places.disk) == {"c": "precious"}


def test_a_sync_keeps_the_copy_of_a_file_that_minio_hides(places):
    places.put({"d/a/b": "precious", "d/a": "hides all below", "d/new/b": "2"})
    plant(places.here, {"a/b": "precious", "b": "extra"})
    assert "did not list" in places.run(f"sync {ALL} --include b /lake/d @", code=1)
    assert tree(places.here) == {"a/b": "precious", "new/b": "2"}


@pytest.mark.parametrize("marker", [{}, {"d/a/": ""}])
def test_a_copy_hides_nothing_that_minio_listed(places, marker):
    places.put({"d/a/b": "visible", **marker})
    plant(places.here, {"a": "would hide it"})
    assert "would hide" in places.run("sync @ /lake/d", code=1)
    assert places.objects("d/a/b") == {"": "visible"} and "a" not in places.objects("d/")


def test_a_marker_is_moved_to_a_directory_whose_files_are_excluded(places):
    places.put({"d/e/": "", "d/f": "1"})
    plant(places.here, {"e/tmp/x": "2"})
    places.run("mv -r --exclude tmp /lake/d @")
    assert places.objects() == {} and tree(places.here) == {"e/tmp/x": "2", "f": "1"}


@pytest.mark.parametrize(("lost", "given"), [("tags", {"Tagging": "team=a"}), ("user metadata", {"Metadata": {"team": "a"}})])
def test_a_move_drops_the_attributes_of_a_marker_only_on_request(places, local, lost, given):
    name, top = local
    places.put({"s/e/": ""}, **given)
    places.put({"s/e/f": "1"})
    places.run("mv -r /lake/s /lake/d")
    told = places.run(f"mv -r /lake/d {name}", code=1)
    assert lost in told and "--drop-protection" in told and places.objects() == {"d/e/": ""}
    assert lost in places.run(f"mv -r --drop-protection /lake/d {name}")
    assert places.objects() == {} and tree(top) == {"e/f": "1"}


def test_the_ordinary_metadata_of_a_marker_stops_no_move(places, local):
    name, top = local
    times = dict.fromkeys(["atime", "btime", "ctime", "mtime"], "1700000000")
    metadata = {"mode": "16877", "uid": "1000", "gid": "1000", "larderposix": "mode,uid,gid", **times}
    places.put({"d/": "", "d/e/": ""}, Metadata=metadata, ContentType="application/x-directory")
    places.put({"d/e/f": "1"})
    places.run(f"mv -r /lake/d {name}")
    assert places.objects() == {} and tree(top) == {"e/f": "1"}


def test_a_move_keeps_what_minio_hides_beside_a_marker(places):
    places.put({"d/a/": "", "d/a": "hides all below"})
    plant(places.here, {"a/b/c": "precious"})
    assert "not list" in places.run("mv -r @ /lake/d", code=1)
    assert tree(places.here) == {"a/b/c": "precious"}


def test_no_scratch_file_is_written_through_a_link_at_the_destination(places, local):
    name, top = local
    plant(top.parent, {"out/x": "outside"})
    plant(top, {"a": "->../out"})
    places.put({"a/x": "inside"})
    places.run(f"sync {ALL} /lake/a {name}")
    assert tree(top) == {"x": "inside"} and tree(top.parent / "out") == {"x": "outside"}


@FULL
def test_a_move_keeps_what_seaweedfs_renames(seaweedfs, larder_on, tmp_path):
    places = Places(seaweedfs, larder_on, tmp_path)
    try:
        plant(places.here, {"a\\b": "precious", "c": "plain"})
        places.put({"d/a/b": "another"})
        assert "backslash" in places.run("mv -r @ /lake/d", code=1)
        assert places.objects("d/") == {"a/b": "another", "c": "plain"}
        assert tree(places.here) == {"a\\b": "precious"}
    finally:
        places.proxy.stop()
