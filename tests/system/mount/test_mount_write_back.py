# SPDX-License-Identifier: Apache-2.0
"""With write-back, a close returns before the store has the file. Nothing is lost, hidden or reordered by that.

No test relies on the queue's delay. A file that the store refuses holds back the markers behind it for as long as needed.
"""

import json
import os
import shutil
import sqlite3
import subprocess
import time

import pytest
from support.harness import BINARIES, ROOT, WAIT_S, clean_environment, until
from support.proxied_lake import error_of, settled
from support.queuing_lake import HELD, QueuingLake, sync, unpack_queue
from support.uploads import waiting


@pytest.fixture
def unmounted(minio, larder_on, tmp_path):
    made = QueuingLake(minio, larder_on, tmp_path)
    yield made
    made.proxy.faults()
    made.larder.stop()
    made.proxy.stop()
    made.empty()


@pytest.fixture
def lake(unmounted):
    return unmounted.start()


def test_a_queued_file_stays_until_the_store_takes_it_and_each_barrier_says_so(lake):
    lake.hold()
    assert (lake.root / HELD).read_text() == "held"
    assert [error_of(sync, lake.root / name) for name in [HELD, "held", "", ".."]] == ["EIO"] * 4
    flushed = lake.larder.cli("flush", lake.root / "held", check=False)
    assert flushed.returncode == 6 and f"/lake/{HELD} is queued, but its upload has failed" in flushed.stderr
    assert "not reaching the store" in lake.larder.cli("status", check=False).stdout
    lake.larder.cli("flush", "/lake/elsewhere")
    assert lake.stored() == {}
    lake.proxy.faults()
    sync(lake.root / "held")
    assert lake.stored() == {HELD: b"held"}


def test_a_file_that_is_renamed_or_removed_in_time_never_reaches_the_store(lake):
    lake.hold()
    lake.write("removed.done", "gone")
    (lake.root / "removed.done").unlink()
    for number in range(3):
        lake.write("latest.tmp", str(number), "x")
        (lake.root / "latest.tmp").chmod(0o640)
        (lake.root / "latest.tmp").rename(lake.root / "latest")
    with open(lake.root / "open.tmp", "x") as file:
        file.write("renamed while open"), file.flush()
        os.rename(file.name, lake.root / "open.done")
    assert sorted(os.listdir(lake.root)) == ["held", "latest", "open.done"]
    lake.release()
    assert [it for it in lake.changes() if "/" not in it] == ["latest", "open.done"]
    assert lake.texts() == {"latest": "2", "open.done": "renamed while open"}
    assert {key.lower(): it for key, it in lake.head("latest")["Metadata"].items()}["mode"] == "0100640"


def test_a_new_tree_costs_one_request_for_each_file_and_directory(lake):
    os.listdir(lake.root)
    before = len(lake.proxy.log.read_text().splitlines())
    # Everything below a directory waits for its marker.
    lake.refuse(403, "tree/")
    (lake.root / "tree/temporary").mkdir(parents=True)
    (lake.root / "tree/temporary").rmdir()
    (lake.root / "tree/private").mkdir()
    lake.write("tree/private/file", "text", "x")
    lake.write("tree/private/log", "line", "a")
    assert error_of(os.mkdir, lake.root / "tree/private") == "EEXIST"
    assert error_of(os.rmdir, lake.root / "tree") == "ENOTEMPTY"
    assert [os.listdir(lake.root / it) for it in ["tree", "tree/private"]] == [["private"], ["file", "log"]]
    lake.release()
    requests = map(json.loads, lake.proxy.log.read_text().splitlines()[before:])
    requests = [(it["method"], it["path"].partition("/tree")[2]) for it in requests if "tree" in it["path"] and it["status"] != 403]
    assert requests[:2] == [("PUT", "/"), ("PUT", "/private/")]
    assert sorted(it for it in requests[2:] if not it[1].endswith("/")) == [("PUT", "/private/file"), ("PUT", "/private/log")]


@pytest.mark.parametrize("restart", [None, "crash", "kill"])
def test_a_removed_tree_is_gone_at_once_and_leaves_the_store_after_earlier_uploads(unmounted, restart):
    old = {"old/a": "a", "old/deep/b": "b", "old/changed": "c", "unmarked/last": "d"}
    for name, text in old.items():
        unmounted.put(name, text)
    lake = unmounted.start()
    lake.hold()
    shutil.rmtree(lake.root / "old")
    (lake.root / "unmarked/last").unlink()
    (lake.root / "new").mkdir()
    (lake.root / "new").chmod(0o710)
    lake.put("old/changed", "theirs")
    if restart:
        lake.restart(restart)
    assert sorted(os.listdir(lake.root)) == ["held", "new", "unmarked"]
    assert error_of(os.stat, lake.root / "old") == error_of(os.stat, lake.root / "unmarked/last") == "ENOENT"
    assert error_of(lake.write, "unmarked/last", "again") == "EIO"
    assert lake.texts() == old | {"old/changed": "theirs"}
    lake.proxy.faults()
    assert error_of(sync, lake.root) == "EIO"
    assert lake.texts() == {"old/changed": "theirs"}
    assert (lake.root / "new").stat().st_mode == 0o40710
    assert restart == "kill" or os.listdir(lake.root / "unmarked") == []


def test_a_tree_that_was_written_here_is_listed_and_removed_without_a_listing(lake):
    os.listdir(lake.root)
    for directory in ["tree/a", "tree/b/deep"]:
        (lake.root / directory).mkdir(parents=True)
        lake.write(f"{directory}/file", "text")
    sync(lake.root)
    assert sorted(str(it.relative_to(lake.root)) for it in lake.root.glob("tree/**/file")) == ["tree/a/file", "tree/b/deep/file"]
    shutil.rmtree(lake.root / "tree/b")
    sync(lake.root)
    assert os.listdir(lake.root / "tree") == ["a"]
    requests = map(json.loads, lake.proxy.log.read_text().splitlines())
    assert [it["path"] for it in requests if "prefix=tree" in it["path"]] == []


def test_a_hard_link_waits_for_other_uploads_only_if_it_is_a_marker(lake):
    lake.hold()
    (lake.root / "objects").mkdir()
    lake.write("objects/temporary", "data")
    os.link(lake.root / "objects/temporary", lake.root / "objects/final")
    assert lake.texts()["objects/final"] == "data"
    assert lake.changes().index("objects/") < lake.changes().index("objects/final")
    assert error_of(os.link, lake.root / "objects/final", lake.root / "latest") == "EIO"
    assert "latest" not in lake.texts()


def test_a_removal_that_the_store_denies_fails_the_next_barrier_and_blocks_nothing(unmounted):
    unmounted.put("locked", "kept")
    lake = unmounted.start()
    lake.proxy.faults({"match": {"method": "DELETE"}, "action": {"status": {"code": 403}}})
    (lake.root / "locked").unlink()
    lake.write("_SUCCESS", "")
    assert [error_of(sync, lake.root) for _ in range(2)] == ["EIO", None]
    assert lake.texts() == {"locked": "kept", "_SUCCESS": ""}
    assert (lake.root / "locked").read_text() == "kept"


def test_a_directory_that_has_only_a_queued_file_is_listed(lake):
    lake.hold()
    lake.server.s3.delete_object(Bucket=lake.bucket, Key="held/")
    lake.restart("kill")
    lake.larder.cli("free", "/lake", check=False)
    assert os.listdir(lake.root) == ["held"]


def test_a_purge_uploads_the_queued_files_or_names_them(lake):
    lake.hold()
    lake.write("secret", "data")
    lake.larder.cli("purge", "/lake/secret")
    assert lake.texts() == {"secret": "data"}
    purged = lake.larder.cli("purge", "/lake/held", check=False)
    assert purged.returncode == 1 and f"/lake/{HELD}" in purged.stdout + purged.stderr


def test_every_front_end_sees_a_queued_file(lake, tmp_path):
    s3, cli = lake.larder.s3, lake.larder.cli

    def read(key):
        return s3.get_object(Bucket="lake", Key=key)["Body"].read().decode()

    def copied(key):
        s3.copy_object(Bucket="lake", Key="copy", CopySource=f"lake/{key}")
        return read("copy")

    def synced(key):
        cli("sync", "/lake/held", f"file://{tmp_path}/out")
        return (tmp_path / "out" / os.path.basename(key)).read_text()

    def in_snapshot(key):
        cli("snapshot", "create", "lake", "one", "--no-keep")
        return cli("cat", f"/lake@one/{key}").stdout

    views = [
        read,
        lambda key: key[:s3.head_object(Bucket="lake", Key=key)["ContentLength"]],
        lambda key: s3.list_objects_v2(Bucket="lake", Prefix=key)["Contents"][0]["Key"],
        lambda key: cli("cat", f"/lake/{key}").stdout,
        lambda key: os.path.basename(key) in cli("ls", "/lake/held").stdout.split() and key,
        copied,
        synced,
        in_snapshot,
    ]
    for number, view in enumerate(views):
        key = f"held/{number}"
        lake.write(key, key)
        assert view(key) == key


@pytest.mark.parametrize("restart", [None, "crash", "kill"])
def test_the_last_checkpoint_outlives_the_upload_of_the_next(unmounted, restart):
    old = {"step-1/model": "weights", "latest": "step-1", "state": "one"}
    for name, text in old.items():
        unmounted.put(name, text)
    lake = unmounted.start()
    lake.hold()
    lake.write("_SUCCESS", "")
    lake.write("state", "two")
    lake.write("next", "step-2", "x")
    lake.write("log", "unordered")
    sync(lake.root / "log")
    (lake.root / "step-1/model").unlink()
    if restart:
        lake.restart(restart)
    assert os.listdir(lake.root / "step-1") == []
    assert error_of(os.unlink, lake.root / "latest") == "EIO"
    assert error_of(os.rename, lake.root / "step-1", lake.root / "old") == "EIO"
    assert error_of(os.symlink, "held", lake.root / "best") == "EIO"
    assert lake.larder.cli("rm", "/lake/step-1/model", check=False).returncode == 6
    assert (lake.root / "state").read_text() == "two"
    assert lake.texts().items() - {("next", "step-2")} == {*old.items(), ("log", "unordered")}
    lake.proxy.faults()
    (lake.root / "next").rename(lake.root / "latest")
    sync(lake.root)
    order = [HELD, "_SUCCESS", "state", "step-1/model", "latest"]
    assert list(dict.fromkeys(it for it in lake.changes() if it in order)) == order
    assert lake.texts() == {"_SUCCESS": "", "state": "two", "latest": "step-2", "log": "unordered"}


def test_a_queued_file_replaces_nothing_that_another_client_has_written(unmounted):
    unmounted.put("replaced", "old"), unmounted.put("removed", "old")
    lake, names = unmounted.start(), ["created.done", "replaced", "removed"]
    lake.hold()
    for name in names:
        lake.write(name, "mine")
    lake.put("created.done", "theirs"), lake.put("replaced", "theirs")
    lake.server.s3.delete_object(Bucket=lake.bucket, Key="removed")
    lake.proxy.faults()
    sync(lake.root / "held")
    assert settled(lake.larder) == dict.fromkeys(names, b"mine")
    lake.restart("kill")
    assert [error_of(sync, lake.root / name) for name in ["replaced", "replaced", "", ""]] == ["EIO", None] * 2
    assert lake.texts() == {"created.done": "theirs", "replaced": "theirs"}


def test_a_queued_file_overwrites_an_older_one_that_the_mount_has_not_seen(lake):
    names = ["written", "renamed", "exclusive"]
    lake.hold()
    with open(lake.root / "written", "w") as written, open(lake.root / "exclusive", "x") as exclusive:
        for name in names:
            lake.put(name, "theirs")
        # The store's times have whole seconds.
        until(lambda: time.time() > lake.head("exclusive")["LastModified"].timestamp() + 1.1)
        written.write("mine"), exclusive.write("mine")
    lake.write("next", "mine", "x")
    (lake.root / "next").rename(lake.root / "renamed")
    assert [error_of(sync, lake.root / name) for name in names[:2]] == ["EIO"] * 2
    assert lake.texts() == dict.fromkeys(names, "theirs")
    lake.proxy.faults()
    assert error_of(sync, lake.root) == "EIO"
    assert (lake.texts(), settled(lake.larder)) == ({"written": "mine", "renamed": "mine", "exclusive": "theirs"}, {"exclusive": b"mine"})


def test_a_large_file_keeps_the_time_that_it_had_at_its_close(lake):
    (lake.root / "large").write_bytes(bytes(40 << 20))
    closed = (lake.root / "large").stat().st_mtime_ns
    sync(lake.root)
    lake.restart("stop")
    assert (lake.root / "large").stat().st_mtime_ns == closed


def test_a_rewrite_that_is_killed_spares_the_queued_version(lake):
    lake.write("file", "whole")
    script = "exec >file; echo half; kill -9 $$"
    assert subprocess.run(["sh", "-c", script], cwd=lake.root, timeout=WAIT_S).returncode == -9
    assert settled(lake.larder) == {"file": b"half\n"}
    assert lake.texts() == {"file": "whole"}


def test_a_queued_log_takes_appends_and_survives_a_crash(lake):
    lake.hold()
    lake.write(HELD, " one", "a")
    with open(lake.root / HELD, "ab", buffering=0) as log:
        log.write(b" two")
        lake.restart("kill")
        error_of(log.close)
    lake.release()
    assert lake.stored() == {HELD: b"held one two"}


def test_sigterm_uploads_the_queue_or_says_that_it_could_not(lake):
    lake.hold()
    lake.write("_SUCCESS", "")
    lake.larder.stop()
    assert lake.larder.process.returncode == 1
    assert "not all files have reached the store" in lake.larder.log.read_text()
    lake.larder.start()
    until(lambda: any("why" in it for it in waiting(lake.larder)["files"]["oldest"]))
    lake.proxy.faults()
    lake.write("last", "words")
    lake.larder.stop()
    assert lake.larder.process.returncode == 0
    assert lake.stored() == {HELD: b"held", "_SUCCESS": b"", "last": b"words"}


def test_a_close_waits_once_the_queue_is_full(unmounted):
    unmounted.larder.prefix = ["prlimit", "--nofile=512"]
    lake = unmounted.start()
    lake.hold()
    errors = [error_of(lake.write, f"{number}.done", "text") for number in range(64)]
    assert errors == [None] * 63 + ["EIO"]
    lake.release()
    assert len(lake.texts()) == 64


def test_commits_and_other_directories_write_through(unmounted):
    lake = unmounted.start("lake/held")
    (lake.root / "held/_delta_log").mkdir()
    lake.write("outside", "at once")
    assert lake.texts() == {"outside": "at once"}
    lake.write("held/part.parquet", "rows")
    lake.write("held/_delta_log/0.json", "commit", "x")
    assert lake.texts().keys() == {"outside", "held/part.parquet", "held/_delta_log/0.json"}


def test_programs_leave_the_same_files_in_the_store_as_on_the_mount(lake):
    script = f"""set -e
        tar cf - -C {ROOT}/crates/larder-staging/src streaming queue | tar xf -
        git init -q && git add . && git -c user.name=a -c user.email=a@localhost commit -qm one
        git clone -q . clone && sed -i s/draft/file/ streaming/*.rs && rsync -a streaming/ copy/
        mv copy copy.old && rm -r queue && git fsck && git -C clone diff --exit-code"""
    subprocess.run(["sh", "-c", script], cwd=lake.root, check=True, timeout=5 * WAIT_S)
    for number in range(3):
        with sqlite3.connect(lake.root / "database") as database:
            database.execute(f"create table t{number} as select {number}")
        database.close()
    sync(lake.root)
    files = [it for it in lake.root.rglob("*") if it.is_file()]
    assert lake.stored() == {str(it.relative_to(lake.root)): it.read_bytes() for it in files}
    assert settled(lake.larder) == {}


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_stored_removals_and_directories_are_resumed_unless_the_machine_went_down(unmounted, has_rebooted):
    lake = unmounted
    lake.put("old/file", "old")
    unpack_queue(lake, "staging-4", has_rebooted)
    lake.larder.start()
    assert lake.larder.cli("flush", check=False).returncode == (6 if has_rebooted else 0)
    assert lake.stored() == ({"old/file": b"old"} if has_rebooted else {HELD: b"held"})
    assert has_rebooted or (lake.root / "new").stat().st_mode == 0o40710


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_a_stored_queue_is_resumed_unless_the_machine_went_down(unmounted, has_rebooted):
    lake = unmounted
    unpack_queue(lake, "staging-3", has_rebooted)
    lake.refuse(403, HELD)
    lake.larder.start()
    assert (error_of(sync, lake.root), lake.stored()) == ("EIO", {})
    lake.proxy.faults()
    # The example also has a loss that no barrier has reported yet.
    assert error_of(sync, lake.root) == (None if has_rebooted else "EIO")
    queued = {HELD: b"held", "_SUCCESS": b""}
    assert (lake.stored(), settled(lake.larder)) == (({}, queued | {"lost": b"mine"}) if has_rebooted else (queued, {"lost": b"mine"}))


def test_a_rule_takes_precedence_over_the_setting(lake):
    (lake.root / "held/direct").mkdir()
    lake.larder.cli("rules", "set", "/lake/held/direct", "--no-write-back")
    lake.refuse(400, "file")
    assert [error_of(lake.write, name, "text") is None for name in [HELD, "held/direct/file"]] == [True, False]
    assert "no write-back" in lake.larder.cli("rules").stdout


@pytest.mark.parametrize(("arguments", "remedy"), [
    (["--writable", "lake"], "add --fuse DIR"),
    (["--fuse", "."], "add --writable lake"),
])
def test_write_back_is_refused_where_it_cannot_work(tmp_path, arguments, remedy):
    command = [BINARIES / "larder", "up", "--state", tmp_path / "state", "--mount", f"lake=file://{tmp_path}", "--write-back", "lake/d"]
    done = subprocess.run(command + arguments, cwd=tmp_path, env=clean_environment(), capture_output=True, text=True, timeout=WAIT_S)
    assert done.returncode == 2 and remedy in done.stderr
