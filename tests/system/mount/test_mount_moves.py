# SPDX-License-Identifier: Apache-2.0
"""Renames, links and attributes on the mount, while others change the same files."""

import concurrent.futures
import contextlib
import os
import subprocess
import time

import pytest
from support.harness import FULL, WAIT_S, until
from support.uploads import waiting

BUSY = {"status": {"code": 503, "body": ""}}


@pytest.fixture
def directory(make_larder, tmp_path):
    """A Larder whose `lake` is the directory `files`."""
    (tmp_path / "files").mkdir()
    larder = make_larder({"lake": f"file://{tmp_path}/files"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    return larder


def test_a_directory_renamed_after_a_chmod_leaves_nothing_behind(origin, bucket, lake, stored):
    (lake / "old").mkdir()
    (lake / "old/z").write_text("z")
    (lake / "old/a").write_text("a")
    (lake / "old/a").chmod(0o700)
    (lake / "old").rename(lake / "new")
    assert stored() == {"new/": b"", "new/a": b"a", "new/z": b"z"}
    assert origin.s3.head_object(Bucket=bucket, Key="new/a")["Metadata"]["mode"] == "0100700"


@FULL
@pytest.mark.timeout(180)
def test_attributes_that_waited_for_the_store_hide_no_newer_file(origin, bucket, mounted, lake, proxy):
    (lake / "a").write_text("ours")
    proxy.faults({"match": {"method": "PUT"}, "action": BUSY})
    with pytest.raises(OSError), open(lake / "a", "a") as file:
        os.fchmod(file.fileno(), 0o600)
    mounted.wait_for_log("stays on local disk", 150)
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"theirs")
    proxy.faults()
    until(lambda: waiting(mounted)["files"]["count"] == 0)
    until(lambda: (lake / "a").read_text() == "theirs")
    assert origin.s3.head_object(Bucket=bucket, Key="a")["Metadata"] == {}


@pytest.mark.parametrize(("through", "name"), [("larder", "a"), ("larder", "renamed"), ("store", "renamed")])
def test_a_file_replaced_right_after_a_chmod_is_the_new_one(origin, bucket, mounted, lake, stored, through, name):
    (lake / "a").write_bytes(b"o" * 8192)
    (lake / "a").chmod(0o600)
    s3, there = (mounted.s3, "lake") if through == "larder" else (origin.s3, bucket)
    s3.put_object(Bucket=there, Key="a", Body=b"t" * 8192, ContentType="their/type")
    (lake / "a").rename(lake / name)
    until(lambda: (lake / name).read_bytes() == b"t" * 8192)
    assert stored() == {name: b"t" * 8192}
    # radosgw copies whichever version it has, so only a writer that Larder knows of keeps this.
    if through == "larder":
        assert origin.s3.head_object(Bucket=bucket, Key=name)["ContentType"] == "their/type"


def test_attributes_of_an_open_file_do_not_go_to_its_successor(directory, tmp_path):
    there, here = tmp_path / "files/a", directory.fuse / "lake/a"
    there.write_text("former")
    file = os.open(here, os.O_RDWR)
    assert os.read(file, 99) == b"former"
    there.unlink()
    there.write_text("latter")
    os.fchmod(file, 0o600)
    os.close(file)
    until(lambda: here.read_text() == "latter")
    assert there.stat().st_mode & 0o777 != 0o600


def test_the_log_explains_a_failed_rename_but_no_ordinary_refusal(mounted, lake, proxy, stored):
    (lake / "empty").mkdir(), (lake / "full").mkdir(), (lake / "full/old").write_text("ours")
    with pytest.raises(OSError, match="not empty"):
        (lake / "empty").rename(lake / "full")
    denied = {"status": {"code": 403, "body": "<Error><Code>AccessDenied</Code></Error>"}}
    for method, step, left, keys in (
        ("PUT", "move", "the old name keeps its data", {"full/old"}),
        ("DELETE", "finish", "the old name may remain", {"full/old", "full/new"}),
    ):
        proxy.faults({"match": {"method": method, "path_contains": "/full/"}, "action": denied})
        with pytest.raises(PermissionError):
            (lake / "full/old").rename(lake / "full/new")
        mounted.wait_for_log(f"step={step}")
        line = next(it for it in mounted.log.read_text().splitlines() if f"step={step}" in it)
        assert [it for it in ("WARN", "/lake/full/old", "/lake/full/new", left, "AccessDenied") if it not in line] == []
        assert set(stored()) - {"empty/", "full/"} == keys
    assert mounted.log.read_text().count("rename failed") == 2


def test_a_rename_cut_short_removes_only_its_own_copies(origin, bucket, mounted, lake, proxy, stored):
    before = {f"old/{name}": b"before" for name in ["copied", "edited", "stuck"]}
    for key, body in before.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    proxy.faults({"match": {"method": "PUT", "path_contains": "new/stuck"}, "action": {"delay": {"ms": 600_000}}})
    moving = subprocess.Popen(["mv", lake / "old", lake / "new"], stderr=subprocess.DEVNULL)
    until(lambda: len(stored("new/")) == 2)
    mounted.kill()
    moving.wait(WAIT_S)
    proxy.faults()
    origin.s3.put_object(Bucket=bucket, Key="new/edited", Body=b"after the crash")
    mounted.start()
    mounted.wait_for_log("recovered an interrupted directory rename")
    assert stored() == {**before, "new/edited": b"after the crash"}


def test_a_rename_cut_short_is_not_finished_in_another_store(origin, bucket, mounted, lake, proxy, stored):
    other = origin.bucket()
    for there in (bucket, other):
        origin.s3.put_object(Bucket=there, Key="old/file", Body=b"same")
    origin.s3.put_object(Bucket=other, Key="new/file", Body=b"same")
    proxy.faults({"match": {"method": "DELETE", "path_contains": "old/file"}, "action": {"delay": {"ms": 600_000}}})
    moving = subprocess.Popen(["mv", lake / "old", lake / "new"], stderr=subprocess.DEVNULL)
    until(lambda: proxy.stats()["faults"])
    mounted.kill()
    moving.wait(WAIT_S)
    proxy.faults()
    mounted.mounts["lake"] = f"s3://{other}"
    mounted.start()
    assert [(lake / name / "file").read_text() for name in ("old", "new")] == ["same"] * 2
    mounted.stop()
    mounted.mounts["lake"] = f"s3://{bucket}"
    mounted.start()
    until(lambda: stored() == {"new/file": b"same"})
    assert origin.s3.list_objects_v2(Bucket=other)["KeyCount"] == 2


def test_an_append_that_loses_the_race_for_a_new_name_is_kept(origin, bucket, mounted, lake, stored):
    with pytest.raises(FileExistsError), open(lake / "log", "ab", buffering=0) as file:
        file.write(b"ours")
        origin.s3.put_object(Bucket=bucket, Key="log", Body=b"theirs")
    assert stored() == {"log": b"theirs"}
    assert [it.read_text() for it in mounted.state.glob("staging/kept/*/log")] == ["ours"]


def test_bytes_whose_record_never_came_to_disk_are_kept(mounted):
    mounted.stop()
    staging = mounted.state / "staging"
    (staging / "00000000000000aa").write_text("written")
    (staging / "00000000000000aa.json").write_text("")
    mounted.start()
    assert [it.read_text() for it in staging.glob("kept/*/*")] == ["written"]
    assert "00000000000000aa" in mounted.cli("status", "--verbose", check=False).stdout


def test_a_file_of_a_directory_is_renamed_and_not_copied(directory, tmp_path):
    files, lake = tmp_path / "files", directory.fuse / "lake"
    (files / "a").write_text("a")
    os.setxattr(files / "a", "user.by", b"me")
    os.link(files / "a", files / "twin")
    with open(lake / "a") as reader:
        number = os.fstat(reader.fileno()).st_ino
        (lake / "a").rename(lake / "b")
        assert (reader.read(), (lake / "b").read_text(), (lake / "b").stat().st_ino) == ("a", "a", number)
    assert sorted(os.listdir(lake)) == ["b", "twin"]
    assert (files / "b").samefile(files / "twin") and os.getxattr(files / "b", "user.by") == b"me"


def test_s3_follows_a_link_to_a_directory_at_once(directory, tmp_path):
    lake = directory.fuse / "lake"
    for name in ["1/both", "1/only", "2/both"]:
        (tmp_path / "files" / name).parent.mkdir(exist_ok=True)
        (tmp_path / "files" / name).write_text(name)

    def read(name):
        try:
            return directory.s3.get_object(Bucket="lake", Key=f"now/{name}")["Body"].read().decode()
        except directory.s3.exceptions.NoSuchKey:
            return None

    for script, seen in [("true", [None, None]), ("ln -s 1 now", ["1/both", "1/only"]),
                         ("ln -s 2 next; mv -T next now", ["2/both", None]), ("rm now", [None, None])]:
        subprocess.run(["sh", "-ec", script], cwd=lake, check=True, timeout=WAIT_S)
        assert [read("both"), read("only")] == seen, script


def put(directory, name, flags, data):
    file = os.open(name, os.O_WRONLY | flags, dir_fd=directory)
    os.write(file, data)
    os.close(file)


def test_changes_wait_for_the_rename_of_their_directory(lake, proxy, stored):
    (lake / "a").mkdir()
    for name in ("appended", "rewritten", "removed", "renamed", "open", "slow"):
        (lake / "a" / name).write_bytes(b"old")
    directory, file = os.open(lake / "a", os.O_RDONLY), os.open(lake / "a/open", os.O_WRONLY | os.O_APPEND)
    os.write(file, b"+new")
    proxy.faults({"match": {"method": "PUT", "path_contains": "b/slow"}, "action": {"delay": {"ms": 2_000}}})
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        calls = [pool.submit(os.rename, lake / "a", lake / "b")]
        until(lambda: len(stored("b/")) >= 5)
        with open("slow", "rb", opener=lambda *it: os.open(*it, dir_fd=directory)) as reader:
            assert reader.read() == b"old" and not calls[0].done()
        calls += [
            pool.submit(os.close, file),
            pool.submit(put, directory, "appended", os.O_APPEND, b"+new"),
            pool.submit(put, directory, "rewritten", os.O_TRUNC, b"new"),
            pool.submit(put, directory, "created", os.O_CREAT, b"new"),
            pool.submit(os.unlink, "removed", dir_fd=directory),
            pool.submit(os.rename, "renamed", "other", src_dir_fd=directory, dst_dir_fd=directory),
        ]
        for call in calls:
            call.result()
    os.close(directory)
    assert stored() == {"b/": b"", "b/appended": b"old+new", "b/open": b"old+new", "b/rewritten": b"new",
                        "b/created": b"new", "b/other": b"old", "b/slow": b"old"}


def test_no_append_is_lost_while_its_directory_is_renamed(either):
    lake, count = either.fuse / "lake", 0
    (lake / "0").mkdir()
    directory = os.open(lake / "0", os.O_RDONLY)

    def rename():
        for at in range(10):
            time.sleep(0.05)
            (lake / str(at)).rename(lake / str(at + 1))

    with concurrent.futures.ThreadPoolExecutor() as pool:
        renames = pool.submit(rename)
        while not renames.done():
            put(directory, "log", os.O_CREAT | os.O_APPEND, b"%d\n" % count)
            assert os.listdir(directory) == ["log"]
            count += 1
        renames.result()
    os.close(directory)
    assert os.listdir(lake) == ["10"] and (lake / "10/log").read_text().split() == list(map(str, range(count)))


@pytest.mark.parametrize("count", [2, 2_500])
def test_a_listing_continues_when_its_directory_is_renamed(directory, tmp_path, count):
    lake, names = directory.fuse / "lake", [f"{at:04}{'x' * 100}" for at in range(count)]
    (tmp_path / "files/0").mkdir()
    for name in names:
        (tmp_path / "files/0" / name).touch()
    seen = []
    with os.scandir(lake / "0") as entries, contextlib.ExitStack() as stack:
        for entry in entries:
            if len(seen) % 1_200 == 0:
                # A file that is being written is listed first, which must not shift the others.
                here = lake / str(len(seen))
                stack.enter_context(open(here / names[len(seen)], "ab"))
                here.rename(lake / str(len(seen) + 1_200))
            seen.append(entry.name)
    assert sorted(seen) == names
