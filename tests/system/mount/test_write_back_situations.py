# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""The situations in which a write-back cache is most likely to lose a file, tear it or bring it back.

Where a change races an upload, the expected result is the same whichever of them wins.
"""

import itertools
import json
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import FULL, WAIT_S, call, rounds, until
from support.proxied_lake import error_of, settled
from support.queuing_lake import HELD, sync, unmounted  # noqa: F401
from support.servers import mount
from support.trees import MIB, noise
from support.uploads import waiting


@pytest.fixture
def lake(unmounted):
    return unmounted.start()


@pytest.fixture
def pool():
    """Does not wait for its threads, so that a call that hangs on the mount fails its test."""
    made = ThreadPoolExecutor(4)
    yield made
    made.shutdown(wait=False)


def files_below(top):
    return {str(it.relative_to(top)): it.read_bytes() for it in top.rglob("*") if it.is_file()}


def delay_uploads(lake, containing, ms):
    lake.proxy.faults({"match": {"method": "PUT", "path_contains": containing}, "action": {"delay": {"ms": ms}}})


def faults_fired(lake):
    return sum(it["fired"] for it in json.loads(call(f"{lake.proxy.control}/faults")))


def shell(script, directory):
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, timeout=WAIT_S)


def assert_same_as(local, lake):
    """The mount has the files of `local` at once, and the store has them after a sync."""
    expected = files_below(local)
    assert files_below(lake.root) == expected
    sync(lake.root)
    assert settled(lake.larder) == {}
    assert lake.stored() == expected
    assert files_below(lake.root) == expected


@pytest.mark.parametrize("change", [
    pytest.param("mv run/file run/renamed", id="rename"),
    pytest.param("mv run renamed", id="rename-directory"),
    pytest.param("echo second >run/next; mv run/next run/file", id="replace"),
    pytest.param("rm run/file", id="remove"),
    pytest.param("rm run/file; echo second >run/file", id="recreate"),
    pytest.param("echo second >>run/file", id="append"),
    pytest.param("echo 2 >run/file", id="overwrite"),
    pytest.param("printf F 1<>run/file", id="edit"),
])
def test_a_change_during_the_upload_is_not_undone_by_it(lake, pool, tmp_path, change):
    local = tmp_path / "local"
    local.mkdir()
    delay_uploads(lake, "run/file", 400)
    for top in (local, lake.root):
        shell("mkdir run; echo first >run/file", top)
    upload = pool.submit(lake.larder.cli, "flush")
    until(lambda: faults_fired(lake), interval=0.005)
    # Later uploads are not delayed, so one that did not wait would overtake the first.
    lake.proxy.faults()
    for top in (lake.root, local):
        shell(change, top)
    upload.result(WAIT_S)
    assert_same_as(local, lake)


@pytest.mark.parametrize("restart", ["crash", "kill"])
def test_the_rename_and_the_removal_of_queued_files_survive_a_restart(lake, restart):
    lake.hold()
    lake.write("removed.done", "gone")
    (lake.root / "removed.done").unlink()
    lake.write("latest", "old")
    lake.write("latest.tmp", "new", "x")
    (lake.root / "latest.tmp").rename(lake.root / "latest")
    lake.restart(restart)
    assert files_below(lake.root) == {HELD: b"held", "latest": b"new"}
    lake.release()
    assert settled(lake.larder) == {}
    assert [it for it in lake.changes() if "/" not in it] == ["latest"]
    assert lake.texts() == {"latest": "new"}


def test_a_rename_that_fails_spares_the_queued_file_that_it_would_replace(unmounted):
    unmounted.put("source", "stored")
    lake = unmounted.start()
    both = {"source": b"stored", HELD: b"held"}
    lake.hold()
    assert error_of(os.rename, lake.root / "source", lake.root / HELD) == "EIO"
    assert files_below(lake.root) == both
    lake.restart("kill")
    assert files_below(lake.root) == both
    # Now the store takes the queued file, and refuses the copy that would replace it.
    lake.proxy.faults({"match": {"method": "PUT", "path_contains": HELD, "nth": 2}, "action": {"status": {"code": 403}}})
    assert error_of(os.rename, lake.root / "source", lake.root / HELD) in ("EACCES", "EIO")
    assert files_below(lake.root) == both
    lake.release()
    assert settled(lake.larder) == {}
    assert lake.stored() == both


@pytest.mark.parametrize("script", [
    pytest.param("""
        echo 0 >release
        for n in 1 2 3 4; do
            exec 3>>release
            echo before $n >&3
            echo $n >release.new
            mv release release.old
            mv release.new release
            echo after $n >&3
            exec 3>&-
            [ $n != 2 ] || sync .
        done""", id="file"),
    pytest.param("""
        mkdir release
        for n in 1 2 3 4; do
            echo $n >release/version
            exec 3>>release/log
            echo before $n >&3
            mkdir release.new
            echo $n >release.new/version
            echo $n >release.new/only-$n
            rm -rf release.old
            mv release release.old
            mv release.new release
            echo after $n >&3
            exec 3>&-
            echo rotated >>release.old/version
        done""", id="directory"),
])
def test_a_rotation_amid_writes_is_no_conflict(lake, tmp_path, script):
    local = tmp_path / "local"
    local.mkdir()
    for top in (local, lake.root):
        shell(script, top)
    assert_same_as(local, lake)


def test_listings_go_on_while_uploads_are_cancelled(lake, pool):
    directory = lake.root / "held"
    is_over = threading.Event()
    has_begun = threading.Barrier(3, timeout=WAIT_S)

    def keep_listing():
        has_begun.wait()
        while not is_over.is_set():
            names = os.listdir(directory)
            assert names.count("file") == 1
            assert {error_of(os.stat, directory / it) for it in names} <= {None, "ENOENT"}

    def cancel_uploads():
        has_begun.wait()
        for number in range(rounds(40, 400)):
            path = directory / f"file-{number}"
            path.write_text("cancelled")
            # Every other one has failed, and waits for its next attempt.
            if number % 2:
                assert error_of(sync, path) == "EIO"
            path.unlink()
            assert path.name not in os.listdir(directory)

    # After 403, the mount would deny new files in the directory.
    lake.refuse(400, HELD)
    lake.write(HELD, "held")
    listers = [pool.submit(keep_listing) for _ in range(2)]
    try:
        pool.submit(cancel_uploads).result(4 * WAIT_S)
    finally:
        is_over.set()
    for lister in listers:
        lister.result(WAIT_S)
    lake.release()
    assert settled(lake.larder) == {}
    assert lake.stored() == {HELD: b"held"}


def test_queued_files_outlast_the_cached_listing(unmounted):
    unmounted.put("overwritten", "old")
    lake = unmounted.start()
    lake.larder.config += "\n" + mount(f"s3://{lake.bucket}", freshness="200ms")
    lake.restart("stop")
    lake.hold()
    lake.write("overwritten", "longer and new")
    lake.write("_SUCCESS", "")
    expected = {HELD: b"held", "overwritten": b"longer and new", "_SUCCESS": b""}
    assert files_below(lake.root) == expected
    # A listing that shows another client's file has come from the store again.
    for name in ["theirs", "held/theirs"]:
        lake.put(name, "theirs")
        expected[name] = b"theirs"
        until(lambda name=name: name in files_below(lake.root))
        assert files_below(lake.root) == expected
    lake.release()
    assert lake.stored() == expected


@pytest.mark.parametrize("status", [403, 400, pytest.param(500, marks=FULL)])
def test_queued_files_stay_however_long_the_store_refuses_them(lake, status):
    queued = {HELD: b"held", "_SUCCESS": b""}
    lake.refuse(status, HELD)
    lake.write(HELD, "held")
    lake.write("_SUCCESS", "")
    # A barrier starts the next attempt at once. After 500, each takes seconds.
    for _ in range(2 if status == 500 else 50):
        assert error_of(sync, lake.root) == "EIO"
    assert files_below(lake.root) == queued
    lake.larder.kill()
    last_year = time.time() - 365 * 86_400
    for path in (lake.larder.state / "staging").iterdir():
        os.utime(path, (last_year, last_year))
    lake.larder.start()
    assert error_of(sync, lake.root) == "EIO"
    assert files_below(lake.root) == queued
    assert lake.stored() == {}
    lake.release()
    assert settled(lake.larder) == {}
    assert lake.stored() == queued


@pytest.mark.parametrize(("restart", "count"), [
    ("kill", 300),
    pytest.param("kill", 2400, marks=FULL),
    pytest.param("crash", 2400, marks=FULL),
])
def test_the_mount_is_usable_before_a_backlog_is_uploaded(unmounted, restart, count):
    backlog = {f"held/{number}": str(number).encode() for number in range(count)}
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 8 <= count:
        pytest.skip("the limit of open files allows no such backlog")
    unmounted.put("stored", "old")
    lake = unmounted.start()
    lake.refuse(400, "held/")
    for name, data in backlog.items():
        (lake.root / name).write_bytes(data)
    getattr(lake.larder, restart)()
    lake.refuse(500, "held/")
    lake.larder.start()
    assert (lake.root / "stored").read_text() == "old"
    assert {f"held/{it}" for it in os.listdir(lake.root / "held")} == backlog.keys()
    assert (lake.root / "held/299").read_text() == "299"
    lake.write("new", "urgent")
    sync(lake.root / "new")
    assert lake.texts() == {"stored": "old", "new": "urgent"}
    assert waiting(lake.larder)["files"]["count"] == count
    lake.proxy.faults()
    sync(lake.root)
    assert settled(lake.larder) == {}
    assert lake.stored() == backlog | {"stored": b"old", "new": b"urgent"}


def content(name):
    """Spans several blocks of a disk, and differs for each name."""
    return f"{name}\n".encode() * 1000


def checkpoint(step):
    return {name: content(name) for name in (f"step-{step}/shard-{number}" for number in range(3))}


def log_until(step):
    return b"".join(content(f"line {it}") for it in range(step + 1))


def train(root, step):
    """One step of a job that keeps only its last checkpoint. Yields wherever the power may fail."""
    for number in range(20):
        name = f"sample-{step}-{number}"
        (root / name).write_bytes(content(name))
        yield "sample"
    with open(root / "log", "ab") as log:
        log.write(content(f"line {step}"))
    yield "log"
    (root / f"step-{step}").mkdir()
    for name, data in checkpoint(step).items():
        (root / name).write_bytes(data)
        yield "shard"
    (root / "state").write_bytes(content(f"state {step}"))
    yield "state"
    (root / "latest.tmp").write_text(str(step))
    (root / "latest.tmp").rename(root / "latest")
    yield "latest"
    for name in checkpoint(step - 1) if step else []:
        (root / name).unlink()
        yield "removal"


def cut_power(larder, disk, has_committed):
    """Kills Larder, and replaces its disk by what the device held at that moment."""
    larder.process.send_signal(signal.SIGSTOP)
    if has_committed:
        # Another program's fsync commits the journal, as ext4 does every five seconds. That writes
        # the names of Larder's files, but not their data.
        (disk.path / "other").write_text("other")
        sync(disk.path / "other")
    # A copy during which the kernel wrote to the device is no state that it has ever had.
    images = (disk.image.read_bytes() for _ in itertools.count())
    image = next(first for first, second in itertools.pairwise(images) if first == second)
    larder.kill()
    disk.unmount()
    disk.image = disk.image.with_name("copy.img")
    disk.image.write_bytes(image)
    disk.run("mount", "-o", disk.options, disk.image, disk.path)
    this_boot = pathlib.Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()
    earlier_boot = str(uuid.uuid4()).encode()
    for record in [*larder.state.glob("staging/*.json"), *larder.state.glob("staging/*.name")]:
        record.write_bytes(record.read_bytes().replace(this_boot, earlier_boot))


@pytest.mark.parametrize(("last_action", "is_held", "has_committed"), [
    ("state", True, True),
    ("state", True, False),
    ("removal", False, True),
    *(pytest.param(it, False, True, marks=FULL) for it in ["sample", "log", "shard", "state", "latest"]),
])
def test_a_power_cut_tears_no_file_and_leaves_a_version_of_each(disk, unmounted, last_action, is_held, has_committed):
    unmounted.larder.state = disk.path / "state"
    lake = unmounted.start()
    list(train(lake.root, 0))
    sync(lake.root)
    synced = {f"sample-{it}" for it in lake.keys("sample-")}
    list(train(lake.root, 1))
    until(lambda: not lake.keys("step-0/shard"))
    if is_held:
        lake.refuse(400, "step-2/shard-1")
    assert last_action in train(lake.root, 2)
    cut_power(lake.larder, disk, has_committed)
    lake.proxy.faults()
    lake.larder.start()
    reported = error_of(sync, lake.root)
    kept = settled(lake.larder)
    stored = lake.stored()
    assert files_below(lake.root) == stored
    # The removal of the first checkpoint has waited for all earlier uploads.
    steps = [1] if is_held else [1, 2]
    latest = int(stored.pop("latest"))
    assert latest in steps
    assert checkpoint(latest).keys() | synced <= stored.keys()
    assert stored.pop("state") in [content(f"state {it}") for it in steps]
    assert stored.pop("log") in [log_until(1), log_until(2)]
    assert stored.pop("latest.tmp", b"2") == b"2"
    assert [name for name, data in stored.items() if data != content(name)] == []
    if is_held and has_committed:
        assert reported == "EIO"
        assert "state" in kept
    (lake.root / "state").write_text("resumed")
    sync(lake.root)
    assert lake.stored("state") == {"": b"resumed"}


TRAINER = """
import os, pathlib, shutil, sys

source = pathlib.Path(sys.argv[1])
root = pathlib.Path(sys.argv[2])
phase = sys.argv[3]

def pause_if(is_due):
    if is_due:
        print("paused", flush=True)
        sys.stdin.read()

for step in (2, 3):
    directory = root / f"checkpoint-{step}"
    directory.mkdir()
    for path in sorted(source.glob(f"checkpoint-{step}/*")):
        data = path.read_bytes()
        with open(directory / path.name, "wb", buffering=0) as file:
            file.write(data[:-10])
            pause_if((step, path.name, phase) == (3, "weights", "writing"))
            file.write(data[-10:])
    shutil.rmtree(root / f"checkpoint-{step - 1}", ignore_errors=True)
    pause_if(step == 3)
    if phase == "rotating":
        os.fsync(os.open(root, os.O_RDONLY))
"""


@pytest.mark.parametrize(("phase", "size"), [
    ("writing", MIB),
    ("rotating", MIB),
    pytest.param("writing", 40 * MIB, marks=FULL),
    pytest.param("rotating", 40 * MIB, marks=FULL),
])
def test_a_kill_during_a_checkpoint_leaves_the_previous_one_in_the_store(lake, tmp_path, phase, size):
    source = tmp_path / "source"
    for step in (1, 2, 3):
        directory = source / f"checkpoint-{step}"
        directory.mkdir(parents=True)
        (directory / "config").write_bytes(content(f"config {step}"))
        (directory / "optimizer").write_bytes(content(f"optimizer {step}"))
        (directory / "weights").write_bytes(noise(size + step))
    written = files_below(source)
    names = {step: {it for it in written if it.startswith(f"checkpoint-{step}/")} for step in (1, 2, 3)}
    shutil.copytree(source / "checkpoint-1", lake.root / "checkpoint-1")
    sync(lake.root)
    lake.refuse(400, "checkpoint-3/optimizer")
    command = [sys.executable, "-c", TRAINER, source, lake.root, phase]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as trainer:
        try:
            assert trainer.stdout.readline() == b"paused\n"
            lake.larder.kill()
        finally:
            trainer.kill()
    # Another machine would resume from this.
    stored = lake.stored()
    assert [name for name, data in stored.items() if data != written[name]] == []
    assert names[2] <= stored.keys() or (phase == "writing" and names[1] <= stored.keys())
    assert "checkpoint-3/optimizer" not in stored
    # This machine uploads the files that were closed, and not the one that was half written.
    lake.proxy.faults()
    lake.larder.start()
    unfinished = {"checkpoint-3/weights"} if phase == "writing" else set()
    assert error_of(sync, lake.root) == ("EIO" if unfinished else None)
    assert settled(lake.larder).keys() == unfinished
    closed = (names[2] | names[3]) - unfinished if unfinished else names[3]
    assert lake.stored() == {name: written[name] for name in closed}


def test_a_directory_takes_the_name_of_a_file_whose_removal_is_queued(unmounted):
    lake = unmounted.start()
    lake.write("name", "file")
    (lake.root / "directory").mkdir()
    lake.write("directory/inner", "inner")
    sync(lake.root)
    lake.proxy.delay(delay_ms=200)
    (lake.root / "name").unlink()
    (lake.root / "directory").rename(lake.root / "name")
    sync(lake.root)
    assert {name: text for name, text in lake.texts().items() if text} == {"name/inner": "inner"}


def test_a_queued_file_never_shows_in_another_store(unmounted, minio):
    lake = unmounted.start()
    lake.proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 503}}})
    lake.write("result", "for the first bucket")
    lake.larder.kill()
    lake.larder.mounts["lake"] = f"s3://{minio.bucket()}"
    until(lake.larder.spawn().ready, interval=0.005)
    assert os.listdir(lake.root) == []
    assert "/lake/result" in [it["path"] for it in waiting(lake.larder)["kept"]["oldest"]]
