# SPDX-License-Identifier: Apache-2.0
"""Programs write on the mount, and the store has it when they have closed their files."""

import errno
import mmap
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import zipfile
from io import FileIO

import pytest
from support.harness import FULL, WAIT_S, until

MIB = 1 << 20
GIT = ["git", "-c", "user.name=t", "-c", "user.email=t@localhost", "-c", "safe.directory=*"]


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


def refusal(call, *arguments, **options):
    with pytest.raises(OSError) as raised:
        call(*arguments, **options)
    return errno.errorcode[raised.value.errno]


def files_of(tree):
    return {str(path.relative_to(tree)): path.read_bytes()
            for path in tree.rglob("*") if path.is_file()}


@pytest.fixture(params=["write-through", "write-back"])
def in_each_mode(request, make_larder, bucket, stored, tmp_path):
    """Like `mounted`, once without and once with write-back."""
    has_queue = request.param == "write-back"
    config = 'fuse.write_back = ["lake"]' * has_queue
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt", config=config)
    larder.start()

    def queues():
        (probe := larder.fuse / "lake/probe").write_text("x")
        is_queued = "probe" not in stored()
        probe.unlink()
        return is_queued

    # Closes wait for their uploads until the store has passed a probe in the background.
    until(lambda: queues() == has_queue)
    return larder


def test_the_store_has_what_is_closed(mounted, lake, stored):
    script = """set -e
        echo one > a; echo two >> a; printf '%s' three > 'b ü+%'; : > empty
        mkdir d; cp a d/copy; truncate -s 3 d/copy; truncate -s 5 empty
        echo over > over; echo written > over; ls > listing"""
    run("bash", "-c", script, cwd=lake)
    listing = b"a\nb \xc3\xbc+%\nd\nempty\nlisting\nover\n"
    expected = {"a": b"one\ntwo\n", "b ü+%": b"three", "d/": b"", "d/copy": b"one",
                "empty": b"\0" * 5, "over": b"written\n", "listing": listing}
    assert stored() == expected
    assert files_of(lake) == {key: body for key, body in expected.items() if key != "d/"}
    by_s3 = mounted.s3.get_object(Bucket="lake", Key="a")["Body"].read()
    assert by_s3 == b"one\ntwo\n"


def test_random_writes_like_a_local_file(lake, stored, tmp_path):
    seed = random.randrange(1 << 32)
    print("seed", seed)
    choose = random.Random(seed)
    twins = [FileIO(place / name, "w+") for place, name in [(lake, "file"), (tmp_path, "twin")]]
    length = 2 * MIB
    for step in range(400):
        at, size = choose.randrange(length), choose.choice([1, 100, 4096, 70_000, 300_000])
        what, body = choose.random(), choose.randbytes(size)
        told = []
        for file in twins:
            if what < 0.5:
                told.append(os.pwrite(file.fileno(), body, at))
            elif what < 0.9:
                told.append(os.pread(file.fileno(), size, at))
            elif what < 0.95:
                told.append(os.ftruncate(file.fileno(), at))
            elif what < 0.97:
                told.append(os.fsync(file.fileno()))
            else:
                told.append(os.fstat(file.fileno()).st_size)
        assert told[0] == told[1], (seed, step)
    for file in twins:
        file.close()
    assert (lake / "file").read_bytes() == (tmp_path / "twin").read_bytes()
    assert stored()["file"] == (tmp_path / "twin").read_bytes()


def test_a_file_of_the_store_is_changed_in_the_middle(mounted, lake, origin, bucket, stored):
    body = os.urandom(5 * MIB + 3)
    metadata = {"colour": "blue"}
    origin.s3.put_object(Bucket=bucket, Key="big", Body=body, Metadata=metadata, ContentType="x/y")
    before = FileIO(lake / "big")
    with open(lake / "big", "r+b") as file:
        file.seek(3 * MIB)
        file.write(b"changed")
        file.flush()
        assert stored()["big"] == body, "the others see it when it is closed"
        assert (lake / "big").read_bytes()[3 * MIB:][:7] == b"changed", "this mount at once"
    new = body[:3 * MIB] + b"changed" + body[3 * MIB + 7:]
    assert stored()["big"] == new == (lake / "big").read_bytes()
    assert before.read() == new, "also for a program that had it open"
    before.close()
    head = origin.s3.head_object(Bucket=bucket, Key="big")
    assert (head["Metadata"]["colour"], head["ContentType"]) == ("blue", "x/y")


def test_a_small_file_costs_one_request(mounted, lake, origin, bucket, proxy):
    os.mkdir(lake / "d")
    proxy.reset()
    for at in range(20):
        (lake / "d" / str(at)).write_bytes(b"%d" % at)
    assert {path.name: path.stat().st_size for path in (lake / "d").iterdir()}["19"] == 2
    assert proxy.requests() < 30
    told = [client.head_object(Bucket=name, Key="d/7")
            for client, name in [(origin.s3, bucket), (mounted.s3, "lake")]]
    assert told[0]["LastModified"] == told[1]["LastModified"]
    assert told[0]["ContentType"] == told[1]["ContentType"]


def test_what_others_have_just_written_is_kept(lake, origin, bucket, stored):
    put = lambda key, body: origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    put("old", b"old\n")
    assert (lake / "old").read_bytes() == b"old\n"
    assert os.listdir(lake) == ["old"] and not (lake / "new").exists()
    # The mount may believe for a minute what it has seen.
    put("old", b"from elsewhere\n")
    put("new", b"from elsewhere\n")
    run("bash", "-c", "echo added >> old; echo added >> new", cwd=lake)
    assert stored() == dict.fromkeys(["old", "new"], b"from elsewhere\nadded\n")


def test_a_map_is_shared_and_saved(lake, stored):
    (lake / "map").write_bytes(bytes(10_000))
    with open(lake / "map", "r+b") as file, open(lake / "map", "rb") as other:
        mapped = mmap.mmap(file.fileno(), 0)
        mapped[5_000:5_005] = b"hello"
        assert os.pread(other.fileno(), 5, 5_000) == b"hello"
        mapped.flush()
        mapped.close()
    assert stored()["map"] == bytes(5_000) + b"hello" + bytes(4_995)


def test_renames_and_removals(lake, stored):
    (lake / "d/deep").mkdir(parents=True)
    (lake / "d/one").write_text("1")
    (lake / "d/deep/two").write_text("2")
    (lake / "d/one").rename(lake / "d/three")
    (lake / "other").write_text("replaced")
    (lake / "d/three").replace(lake / "other")
    assert stored() == {"d/": b"", "d/deep/": b"", "d/deep/two": b"2", "other": b"1"}
    reader = FileIO(lake / "d/deep/two")
    (lake / "d").rename(lake / "e")
    assert stored() == {"e/": b"", "e/deep/": b"", "e/deep/two": b"2", "other": b"1"}
    assert reader.read() == b"2"
    reader.close()
    assert (lake / "e/deep/two").read_text() == "2"
    assert refusal((lake / "e").rmdir) == "ENOTEMPTY"
    assert refusal((lake / "e").rename, lake / "e/deep/in") == "EINVAL"
    (lake / "full").mkdir()
    (lake / "full/x").write_text("x")
    assert refusal((lake / "e").rename, lake / "full") == "ENOTEMPTY"
    shutil.rmtree(lake / "full")
    shutil.rmtree(lake / "e")
    assert (sorted(os.listdir(lake)), stored()) == (["other"], {"other": b"1"})


def test_a_rename_loses_nothing_that_is_written_meanwhile(lake, proxy, origin, bucket, stored):
    (lake / "old").mkdir()
    for name in ["log", "z"]:
        (lake / "old" / name).write_text("before")
    match = {"method": "PUT", "path_contains": "new/z", "times": 1}
    proxy.faults({"match": match, "action": {"delay": {"ms": 2_000}}})
    moving = subprocess.Popen(["mv", lake / "old", lake / "new"])
    until(lambda: "new/log" in stored())
    origin.s3.put_object(Bucket=bucket, Key="old/log", Body=b"during")
    assert moving.wait(WAIT_S) == 0
    assert stored() == {"new/": b"", "new/log": b"during", "new/z": b"before"}


def test_a_file_that_others_have_replaced_is_renamed_as_it_is_now(lake, origin, bucket, stored):
    put = lambda byte: origin.s3.put_object(Bucket=bucket, Key="x", Body=byte * 100_000)
    put(b"1")
    assert (lake / "x").read_bytes() == b"1" * 100_000
    put(b"2")
    (lake / "x").rename(lake / "y")
    assert (lake / "y").read_bytes() == stored()["y"] == b"2" * 100_000


def test_a_name_that_was_taken_over_does_not_come_back(lake, stored):
    (lake / "x").write_text("former")
    with open(lake / "new", "w") as file:
        file.write("not saved yet")
        file.flush()
        (lake / "new").rename(lake / "x")
        (lake / "x").unlink()
    assert (os.listdir(lake), stored()) == ([], {})


def test_an_open_file_is_removed_or_renamed(lake, stored):
    with open(lake / "gone", "w+") as file:
        file.write("still here")
        file.flush()
        (lake / "gone").unlink()
        assert not (lake / "gone").exists()
        file.seek(0)
        assert file.read() == "still here"
    with open(lake / "old", "w") as file:
        file.write("moved")
        (lake / "old").rename(lake / "new")
        assert os.listdir(lake) == ["new"]
    assert stored() == {"new": b"moved"}


def test_a_directory_outlives_its_last_file(lake, origin, bucket, stored):
    origin.s3.put_object(Bucket=bucket, Key="d/in/last", Body=b"x")
    (lake / "d/in/last").unlink()
    assert os.listdir(lake / "d/in") == []
    assert os.listdir(lake / "d") == ["in"]
    until(lambda: stored() == {"d/in/": b""})
    assert os.listdir(lake / "d/in") == []
    (lake / "d/in").rmdir()
    assert os.listdir(lake / "d") == []


def test_a_directory_is_made_again_while_the_removed_one_is_in_use(lake, stored):
    held = []
    for _ in range(3):
        (lake / "out").mkdir()
        held.append(os.open(lake / "out", os.O_RDONLY))
        (lake / "out/f").write_text("x")
        assert stored()["out/f"] == b"x"
        (lake / "out/f").unlink()
        (lake / "out").rmdir()
    for descriptor in held:
        with pytest.raises(FileNotFoundError):
            os.open("f", os.O_CREAT | os.O_WRONLY, dir_fd=descriptor)
        os.close(descriptor)
    assert stored() == {}


def test_permissions_and_times_are_kept(mounted, lake, origin, bucket, tmp_path):
    local = tmp_path / "tool"
    local.write_text("#!/bin/sh\necho run\n")
    local.chmod(0o750)
    os.utime(local, ns=(1, 1_234_567_890_123_456_789))
    run("cp", "-p", local, lake / "tool")
    (lake / "later").write_text("x")
    (lake / "later").chmod(0o600)
    os.utime(lake / "later", (5, 1_000_000_000))
    kept = origin.s3.head_object(Bucket=bucket, Key="tool")["Metadata"]
    assert kept == {"mode": "0100750", "mtime": "1234567890.123456789", "atime": "0.000000001", "larderposix": "atime"}
    mounted.stop()
    mounted.start()
    for name, mode, modified in [("tool", 0o750, 1_234_567_890_123_456_789),
                                 ("later", 0o600, 1_000_000_000_000_000_000)]:
        told = (lake / name).stat()
        assert (told.st_mode & 0o777, told.st_mtime_ns) == (mode, modified), name
    assert run(lake / "tool") == "run\n"


def test_a_directory_as_the_store(make_larder, tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    larder = make_larder({"lake": f"file://{store}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    lake = larder.fuse / "lake"
    (lake / "d/empty").mkdir(parents=True)
    (lake / "d/tool").write_text("x")
    (lake / "d/tool").chmod(0o755)
    os.utime(lake / "d/tool", (5, 1_000_000_000))
    (lake / "d").rename(lake / "e")
    assert sorted(str(path.relative_to(store)) for path in store.rglob("*")) == [
        "e", "e/empty", "e/tool"]
    for tool in [store / "e/tool", lake / "e/tool"]:
        assert (tool.stat().st_mode & 0o777, tool.stat().st_mtime) == (0o755, 1_000_000_000)
    with open(lake / "e/tool", "a") as file:
        file.write("y")
    assert (store / "e/tool").read_text() == "xy"
    shutil.rmtree(lake / "e")
    assert os.listdir(store) == []


def test_what_a_store_has_no_place_for(lake):
    (lake / "a").write_text("x")
    assert refusal(open, lake / ("n" * 256), "w") == "ENAMETOOLONG"
    assert refusal(os.mkdir, lake.parent / "mount") == "EROFS"
    assert refusal(os.mkdir, lake / "a") == "EEXIST"
    assert refusal(open, lake / "none/file", "w") == "ENOENT"


def test_a_backup_finds_room_whatever_the_local_disk(lake):
    (lake / "volume").write_bytes(bytes(MIB))
    space = os.statvfs(lake)
    assert space.f_bavail * space.f_frsize == space.f_blocks * space.f_frsize == 1 << 50
    assert space.f_favail == space.f_files == 1 << 30
    assert run("du", "-k", "volume", cwd=lake) == "1024\tvolume\n"


def test_a_mount_that_is_only_read(make_larder, origin, tmp_path):
    buckets = [origin.bucket(), origin.bucket()]
    mounts = {"lake": f"s3://{buckets[0]}", "pond": f"s3://{buckets[1]}"}
    origin.s3.put_object(Bucket=buckets[1], Key="d/x", Body=b"x")
    larder = make_larder(mounts, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    pond = larder.fuse / "pond"
    for call in [lambda: FileIO(pond / "new", "w"), lambda: FileIO(pond / "d/x", "r+"),
                 (pond / "d/x").unlink, (pond / "new").mkdir, lambda: os.truncate(pond / "d/x", 0),
                 lambda: (pond / "d/x").rename(pond / "y"), lambda: (pond / "d/x").chmod(0o600)]:
        assert refusal(call) == "EROFS"
    assert refusal((larder.fuse / "lake").rename, pond / "z") in ("EXDEV", "EROFS", "EBUSY")
    assert (pond / "d/x").read_text() == "x"


def test_git(in_each_mode, stored, tmp_path):
    lake, source = in_each_mode.fuse / "lake", tmp_path / "source"
    run(*GIT, "init", "-q", source)
    for at in range(30):
        (source / f"{at % 3}").mkdir(exist_ok=True)
        (source / f"{at % 3}/{at}").write_text(f"{at}\n" * at)
    run(*GIT, "-C", source, "add", ".")
    run(*GIT, "-C", source, "commit", "-qm", "first")
    clone = lake / "clone"
    run(*GIT, "clone", "-q", source, clone)
    (clone / "new").write_text("new\n")
    (clone / "0/3").write_text("changed\n")
    run(*GIT, "-C", clone, "add", "new")
    run(*GIT, "-C", clone, "commit", "-qam", "second")
    run(*GIT, "-C", clone, "gc", "-q")
    run(*GIT, "-C", clone, "fsck", "--strict")
    assert run(*GIT, "-C", clone, "status", "--porcelain") == ""
    in_each_mode.cli("flush")
    copy = tmp_path / "copy"
    for key, body in stored("clone/").items():
        if key.endswith("/"):
            (copy / key).mkdir(parents=True, exist_ok=True)
        else:
            (copy / key).parent.mkdir(parents=True, exist_ok=True)
            (copy / key).write_bytes(body)
    run(*GIT, "-C", copy / "clone", "fsck", "--strict")
    assert run(*GIT, "-C", copy / "clone", "log", "--format=%s") == "second\nfirst\n"


ADD = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
for at in range(int(sys.argv[2])):
    database.execute("begin immediate")
    (count,) = database.execute("select n from counter").fetchone()
    database.execute("update counter set n = ?", (count + 1,))
    database.execute("commit")
"""


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_a_database_of_two_processes(in_each_mode, stored, tmp_path, journal):
    lake = in_each_mode.fuse / "lake"
    database = sqlite3.connect(lake / "t.db")
    database.execute(f"pragma journal_mode={journal}")
    database.execute("create table counter as select 0 n")
    database.commit()
    adding = [subprocess.Popen(["python3", "-c", ADD, lake / "t.db", "25"]) for _ in range(2)]
    assert [process.wait(300) for process in adding] == [0, 0]
    assert database.execute("select n from counter").fetchone() == (50,)
    assert database.execute("pragma integrity_check").fetchone() == ("ok",)
    database.close()
    in_each_mode.cli("flush")
    (tmp_path / "copy.db").write_bytes(stored()["t.db"])
    copy = sqlite3.connect(tmp_path / "copy.db")
    assert copy.execute("select n from counter").fetchone() == (50,)
    copy.close()


def test_rsync_and_tar(lake, stored, tmp_path):
    tree = tmp_path / "tree"
    for at in range(20):
        (tree / f"{at % 4}").mkdir(parents=True, exist_ok=True)
        (tree / f"{at % 4}/{at}").write_bytes(os.urandom(at * 5_000))
        os.utime(tree / f"{at % 4}/{at}", (at, 1_500_000_000 + at))
    run("rsync", "-a", f"{tree}/", lake / "synced/")
    again = run("rsync", "-ai", f"{tree}/", lake / "synced/").splitlines()
    assert not [line for line in again if line[:1] in "<>"], "times are kept, so nothing is copied"
    run("tar", "-C", tree, "-cf", lake / "t.tar", ".")
    (lake / "unpacked").mkdir()
    run("tar", "-C", lake / "unpacked", "-xf", lake / "t.tar")
    expected = files_of(tree)
    for name in ["synced", "unpacked"]:
        assert files_of(lake / name) == expected
        found = {key.removeprefix(f"{name}/"): body for key, body in stored(f"{name}/").items()}
        assert {key: body for key, body in found.items() if key[-1:] not in ("", "/")} == expected
    assert (lake / "unpacked/3/19").stat().st_mtime == 1_500_000_019


@FULL
def test_compilers_and_installers(lake, tmp_path):
    run("cargo", "init", "--quiet", "--vcs", "none", "--name", "hello", lake / "hello")
    run("cargo", "run", "--quiet", "--offline", cwd=lake / "hello")
    (lake / "hello/src/main.rs").write_text('fn main() { println!("again"); }\n')
    assert run("cargo", "run", "--quiet", "--offline", cwd=lake / "hello") == "again\n"
    information = "thing-1.dist-info"
    with zipfile.ZipFile(tmp_path / "thing-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("thing.py", "value = 7\n")
        wheel.writestr(f"{information}/METADATA", "Metadata-Version: 2.1\nName: thing\nVersion: 1\n")
        wheel.writestr(f"{information}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n"
                                               "Tag: py3-none-any\n")
        wheel.writestr(f"{information}/RECORD", "thing.py,,\n")
    run(sys.executable, "-m", "pip", "install", "--quiet", "--no-index",
        "--target", lake / "packages", tmp_path / "thing-1-py3-none-any.whl")
    found = run("python3", "-c", "import thing; print(thing.value)",
                env={**os.environ, "PYTHONPATH": str(lake / "packages")})
    assert found == "7\n"


@FULL
def test_a_file_system_exerciser(in_each_mode, tmp_path):
    lake = in_each_mode.fuse / "lake"
    operations = ["close_open", "invalidate", "mapread", "mapwrite", "read", "write", "truncate",
                  "fsync", "fdatasync", "posix_fallocate", "punch_hole", "sendfile",
                  "posix_fadvise", "copy_file_range"]
    rare = {"close_open", "fsync", "fdatasync"}
    weights = [f"{name} = {0.5 if name in rare else 5.0}" for name in operations]
    (tmp_path / "fsx.toml").write_text("\n".join(["[weights]", *weights]))
    for seed in range(5):
        run("fsx", "-f", tmp_path / "fsx.toml", "-N", "3000", "-S", str(seed), "-P", tmp_path,
            lake / str(seed))


@FULL
def test_an_editor(lake, stored):
    (lake / "text").write_text("one\n")
    for at, way in enumerate(["backupcopy=yes", "backupcopy=no", "backup"]):
        run("vim", "-u", "NONE", "-es", "-c", f"set {way}", "-c", f"normal Go{at}", "-c", "wq",
            lake / "text")
    assert stored()["text"] == b"one\n0\n1\n2\n"


def test_a_store_that_refuses(lake, proxy, stored):
    (lake / "a").write_text("before")
    busy = {"status": {"code": 503, "body": ""}}
    proxy.faults({"match": {"method": "PUT", "times": 2}, "action": busy})
    (lake / "a").write_text("after a while")
    assert stored() == {"a": b"after a while"}
    proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 403, "body": ""}}})
    file = FileIO(lake / "a", "w")
    file.write(b"refused")
    assert refusal(file.close) == "EACCES"
    assert stored() == {"a": b"after a while"}
    assert (lake / "a").read_text() == "refused", "it waits here"
    proxy.faults()
    until(lambda: stored() == {"a": b"refused"})


def test_missing_rights_show_at_the_open(make_larder, proxy, bucket, tmp_path):
    denied = {"status": {"code": 403, "body": ""}}
    proxy.faults(*({"match": {"method": method}, "action": denied} for method in ("PUT", "POST")))
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    assert refusal(open, larder.fuse / "lake/x", "w") == "EACCES"
    assert os.listdir(larder.fuse / "lake") == []


def test_a_killed_larder_uploads_at_its_next_start(mounted, lake, origin, bucket, proxy, stored):
    (lake / "stale").write_text("former")
    files = [FileIO(lake / name, "w") for name in ("new", "stale")]
    for file in files:
        file.write(b"unsaved")
    proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 403, "body": ""}}})
    for file in files:
        assert refusal(file.close) == "EACCES"
    mounted.kill()
    proxy.faults()
    assert stored() == {"stale": b"former"}
    origin.s3.put_object(Bucket=bucket, Key="stale", Body=b"by somebody else")
    mounted.start()
    until(lambda: stored() == {"new": b"unsaved", "stale": b"by somebody else"})
    until(lambda: (lake / "stale").read_text() == "by somebody else")
    kept = [path for path in (mounted.state / "staging/kept").rglob("*") if path.is_file()]
    assert [path.read_text() for path in kept] == ["unsaved"]
    mounted.wait_for_log(str(kept[0]))
    assert str(kept[0]) in mounted.cli("doctor", check=False).stdout


@pytest.mark.parametrize("cut", ["copies", "removals"])
def test_a_rename_that_was_cut_short_is_ended(mounted, lake, origin, bucket, proxy, stored, cut):
    keys = lambda: {entry["Key"] for entry in origin.s3.list_objects_v2(Bucket=bucket)["Contents"]}
    (lake / "old/deep").mkdir(parents=True)
    for at in range(40):
        (lake / f"old/deep/{at}").write_text(f"{at}")
    before = stored()
    stuck = {"copies": ("PUT", "new/deep/1"), "removals": ("DELETE", "old/deep/1")}[cut]
    match = {"method": stuck[0], "path_contains": stuck[1]}
    proxy.faults({"match": match, "action": {"delay": {"ms": 600_000}}})
    moving = subprocess.Popen(["mv", lake / "old", lake / "new"], stderr=subprocess.PIPE)
    gone = lambda: before.keys() - keys()
    until(lambda: len(gone()) > 5 if cut == "removals" else len(keys()) > len(before) + 5)
    mounted.kill()
    moving.wait(WAIT_S)
    proxy.faults()
    mounted.start()
    moved = {key.replace("old/", "new/", 1): body for key, body in before.items()}
    expected = before if cut == "copies" else moved
    until(lambda: keys() == expected.keys())
    assert stored() == expected
    assert os.listdir(lake) == ["old" if cut == "copies" else "new"]


def test_of_two_nodes_one_wins(make_larder, bucket, stored, tmp_path):
    nodes = [make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / f"mnt-{at}")
             for at in range(2)]
    for node in nodes:
        node.start()
    bodies = [b"a" * 3 * MIB, b"b" * 2 * MIB]
    files = [FileIO(node.fuse / "lake/file", "w") for node in nodes]
    for at in range(3):
        for file, body in zip(files, bodies, strict=True):
            file.write(body[at * MIB:][:MIB])
    for file in files:
        file.close()
    assert stored() == {"file": bodies[1]}, "who closed it last"


def test_a_full_disk(make_larder, bucket, disk, stored, tmp_path):
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.state = disk.path / "state"
    larder.start()
    lake = larder.fuse / "lake"
    disk.leave_room(5 * MIB)
    with open(lake / "big", "wb", buffering=0) as file:
        with pytest.raises(OSError) as raised:
            file.writelines(bytes(MIB) for _ in range(100))
        assert raised.value.errno == errno.ENOSPC
        file.truncate(0)
        os.pwrite(file.fileno(), b"small", 0)
    assert stored() == {"big": b"small"}
    larder.stop()
