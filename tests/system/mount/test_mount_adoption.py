# SPDX-License-Identifier: Apache-2.0
"""A new Larder adopts the mount of one that was killed, and no program sees an error or a wrong
byte."""

import concurrent.futures
import contextlib
import ctypes
import errno
import fcntl
import json
import os
import pathlib
import random
import select
import shutil
import signal
import struct
import subprocess
import sys
import time

import pytest
from support import mount_load
from support.harness import (
    BINARIES,
    FULL,
    ON_RADOSGW,
    ROOT,
    WAIT_S,
    clean_environment,
    pidfd_open,
    rounds,
    until,
)

MIB = 1 << 20
PIDFD_GETFD = 438
BACKING_OPEN, BACKING_CLOSE = 0x4010E501, 0x4004E502
RENAME_NOREPLACE, AT_FDCWD = 1, -100
LIBC = ctypes.CDLL(None, use_errno=True)


def adoptions(larder):
    return larder.log.read_text().count("adopted the mount")


def crash_and_adopt(larder):
    before = adoptions(larder)
    larder.crash()
    larder.start()
    until(lambda: adoptions(larder) == before + 1, explain=lambda: larder.log.read_text()[-4000:])


def suspects_a_request(larder):
    """Whether the running server has received a request that its predecessor was executing."""
    return "was executing when Larder ended" in larder.log.read_text().rpartition("took over from the keeper")[2]


def finish_rounds(names, directory):
    """Waits until each of these programs has finished the round that it is in."""
    markers = [directory / f"{name}.progress" for name in names]
    for marker in markers:
        marker.unlink(missing_ok=True)
    for marker in markers:
        until(marker.exists)


def staged(larder):
    return [path for path in (larder.state / "staging").rglob("*") if path.is_file()]


def take_backing_ids(larder, scratch):
    """Asks the kernel which passthrough files are registered, by closing every id so far."""
    descriptors = pathlib.Path(f"/proc/{larder.keeper()}/fd").iterdir()
    number = next(int(it.name) for it in descriptors if os.path.realpath(it) == "/dev/fuse")
    with contextlib.ExitStack() as stack:
        keeper = pidfd_open(larder.keeper())
        stack.callback(os.close, keeper)
        device = LIBC.syscall(PIDFD_GETFD, keeper, number, 0)
        stack.callback(os.close, device)
        probe = stack.enter_context(open(scratch / "probe", "wb"))
        last = fcntl.ioctl(device, BACKING_OPEN, bytearray(struct.pack("iIQ", probe.fileno(), 0, 0)))
        found = []
        for backing in range(1, last + 1):
            with contextlib.suppress(FileNotFoundError):
                fcntl.ioctl(device, BACKING_CLOSE, struct.pack("I", backing))
                found.append(backing)
        assert found.pop() == last
        return found


def add_read_only_twin(larder):
    """Restarts with `lake` also mounted read-only as `twin`, where the kernel reads files directly."""
    larder.stop()
    larder.mounts["twin"] = larder.mounts["lake"]
    larder.start()


@pytest.fixture
def on_disk(make_larder, tmp_path):
    """Like `mounted`, over the directory `disk`."""
    (tmp_path / "disk").mkdir()
    larder = make_larder({"lake": f"file://{tmp_path}/disk"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    return larder


def on_disk_stored(disk):
    """What `stored` would say. A kill leaves a temporary file, which Larder hides and removes later."""
    links = {str(it.relative_to(disk)): os.readlink(it).encode() for it in disk.rglob("*") if it.is_symlink()}
    return {key: it for key, it in (mount_load.files_below(disk) | links).items() if ".larder-tmp-" not in key}


# If a client dies during an overwrite, MinIO may go on listing the directories of that key after its removal.
@ON_RADOSGW
@pytest.mark.timeout(rounds(240, 2400))
@pytest.mark.parametrize("store", rounds(["s3"], ["s3", "file"]))
def test_programs_do_not_notice_kills(store, origin, bucket, proxy, stored, tmp_path, request):
    mounted = request.getfixturevalue("mounted" if store == "s3" else "on_disk")
    add_read_only_twin(mounted)
    lake, disk = mounted.fuse / "lake", tmp_path / "disk"
    source, stop = tmp_path / "source", tmp_path / "stop"
    mount_load.fill_source(source)
    data = {f"data/{key}": it for key, it in mount_load.files_below(source / "data").items()}
    if store == "file":
        shutil.copytree(source / "data", disk / "data")
    else:
        for key, content in data.items():
            origin.s3.put_object(Bucket=bucket, Key=key, Body=content)
    mounted.cli("load", "/twin/data/passthrough")
    has_passthrough = 'passthrough="on"' in mounted.log.read_text()
    programs = {
        name: subprocess.Popen([sys.executable, mount_load.__file__, name, lake, source, stop],
                               stdout=subprocess.PIPE, text=True)
        for name in mount_load.NAMES
    }
    try:
        for name, program in programs.items():
            assert program.stdout.readline() == "ready\n", name
        proxy.delay(delay_ms=10)
        kills, passed = rounds(20, 200), 0
        for kill in range(kills):
            # A call survives 32 restarts, and a rename can take longer than these processes live.
            if kill % 30 == 29:
                finish_rounds(programs, tmp_path)
            time.sleep(random.uniform(0, 0.5))
            passed += mounted.metric("larder_face_requests_total", operation="passthrough")
            # A call that is executing at two kills in a row is taken for their cause, and fails.
            if suspects_a_request(mounted):
                finish_rounds(programs, tmp_path)
            crash_and_adopt(mounted)
            assert not [name for name, it in programs.items() if it.poll() is not None]
        proxy.delay(delay_ms=0)
        stop.touch()
        expected = {key: mount_load.checksum(content) for key, content in data.items()}
        for name, program in programs.items():
            output = program.communicate(timeout=4 * WAIT_S)[0]
            assert program.returncode == 0, name
            assert json.loads(output)["rounds"] > 0, name
            expected |= json.loads(output)["left"]
    finally:
        for program in programs.values():
            program.kill()
    until(lambda: not staged(mounted))
    until(lambda: not list(mounted.state.glob("uploads-begun/*")))
    objects = stored() if store == "s3" else on_disk_stored(disk)
    found = {key: mount_load.checksum(it) for key, it in objects.items() if key[-1] != "/"}
    assert found == expected
    assert " ERROR " not in mounted.log.read_text()
    if has_passthrough:
        assert passed > 0
        assert take_backing_ids(mounted, tmp_path) == []


def test_open_files_keep_their_version(mounted, lake, origin, bucket):
    old, new = os.urandom(2 * MIB), os.urandom(2 * MIB)  # too long to be fetched by a lookup
    for key in ("cached", "uncached", "removed", "path"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=old)
    add_read_only_twin(mounted)
    mounted.cli("load", "/twin/cached")
    with contextlib.ExitStack() as stack:
        cached, uncached, removed = (stack.enter_context(open(lake / name, "rb", buffering=0))
                                     for name in ("../twin/cached", "uncached", "removed"))
        only_path = os.open(lake / "path", os.O_PATH)
        stack.callback(os.close, only_path)
        os.unlink(lake / "removed")
        for key in ("cached", "uncached"):
            origin.s3.put_object(Bucket=bucket, Key=key, Body=new)
        crash_and_adopt(mounted)
        crash_and_adopt(mounted)
        assert cached.read() == old and removed.read() == old
        with pytest.raises(OSError) as failure:
            uncached.read()
        assert failure.value.errno == errno.ESTALE
        assert (lake / "uncached").read_bytes() == new
        assert pathlib.Path(f"/proc/self/fd/{only_path}").read_bytes() == old
    until(lambda: not staged(mounted))


@FULL
@pytest.mark.parametrize("release", ["b9798b44", "95cbc877"])
def test_a_mount_of_the_previous_release_is_adopted(make_larder, origin, bucket, stored, tmp_path, release):
    if not (previous := ROOT / ".tools" / f"larder-{release}").exists():
        pytest.skip("the previous release is built from the history, which this checkout lacks")
    large = os.urandom(2 * MIB)
    before = {f"d/{name}": large for name in ("cached", "uncached", "removed")} | {"d/small": b"small"}
    for key, body in before.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt", binary=previous)
    larder.start()
    larder.cli("load", "/lake/d/cached")
    keeper, d = larder.keeper(), larder.fuse / "lake/d"
    with contextlib.ExitStack() as stack:
        readers = {key: stack.enter_context(open(d.parent / key, "rb", buffering=0)) for key in before}
        directory = os.open(d, os.O_RDONLY)
        stack.callback(os.close, directory)
        # Not this process: its children would flush the files while no server runs.
        script = 'exec 3>new 4>synced; while read -r it; do printf $it >&3; printf $it >&4; echo; done'
        writer = stack.enter_context(subprocess.Popen(["bash", "-ec", script], cwd=d, bufsize=0,
                                                      stdin=subprocess.PIPE, stdout=subprocess.PIPE))

        def write(data):
            writer.stdin.write(data + b"\n")
            assert writer.stdout.readline()

        write(b"before")
        follower = stack.enter_context(open(d / "synced", "rb", buffering=0))
        os.fsync(follower.fileno())
        (d / "removed").unlink()
        larder.binary = BINARIES / "larder"
        for _ in range(2):  # The second adoption reads what the new release has added to the journal.
            crash_and_adopt(larder)
            write(b",after")
        assert larder.keeper() == keeper
        assert {key: it.read() for key, it in readers.items()} == before
        assert follower.read() == b"before,after,after"
        assert sorted(os.listdir(directory)) == ["cached", "new", "small", "synced", "uncached"]
        with open(d / "small", "ab") as file:
            file.write(b"er")
        assert readers["d/small"].read() == b"er"
    (d / "cached").write_bytes(b"short")
    written = dict.fromkeys(("d/new", "d/synced"), b"before,after,after")
    assert stored("d/") == written | {"d/cached": b"short", "d/small": b"smaller", "d/uncached": large}
    until(lambda: not staged(larder))
    assert " ERROR " not in larder.log.read_text()


def test_a_listing_continues_although_its_entries_are_gone(make_larder, tmp_path):
    (tree := tmp_path / "tree").mkdir()
    names = [f"{at:04}{'x' * 100}" for at in range(2_500)]
    for name in names:
        (tree / name).touch()
    larder = make_larder({"lake": f"file://{tree}"}, fuse=tmp_path / "mnt")
    larder.start()
    seen = []
    with os.scandir(larder.fuse / "lake") as entries:
        for entry in entries:
            seen.append(entry.name)
            (tree / entry.name).unlink()
            if len(seen) in (1, 1_200):
                crash_and_adopt(larder)
    assert sorted(seen) == names


def rename_without_replacing(old, new):
    if LIBC.renameat2(AT_FDCWD, bytes(old), AT_FDCWD, bytes(new), RENAME_NOREPLACE):
        raise OSError(ctypes.get_errno(), "renameat2")


def create_exclusively(path):
    with open(path, "xb") as file:
        file.write(b"new")


BEFORE = {"d/": b"", "d/f": b"old"}
MOVED = {"d/": b"", "d/g": b"old"}
# The call, the request at which Larder dies, and what the store has in the end.
CHANGES = {
    "mkdir": (lambda it: os.mkdir(it / "d/e"), "PUT", "d/e/", BEFORE | {"d/e/": b""}),
    "symlink": (lambda it: os.symlink("f", it / "d/l"), "PUT", "d/l", BEFORE | {"d/l": b"f"}),
    "mknod": (lambda it: os.mknod(it / "d/n"), "PUT", "d/n", BEFORE | {"d/n": b""}),
    "close": (lambda it: create_exclusively(it / "d/n"), "PUT", "d/n", BEFORE | {"d/n": b"new"}),
    "unlink": (lambda it: os.unlink(it / "d/f"), "DELETE", "d/f", {"d/": b""}),
    "copy": (lambda it: rename_without_replacing(it / "d/f", it / "d/g"), "PUT", "d/g", MOVED),
    "rename": (lambda it: os.rename(it / "d/f", it / "d/g"), "DELETE", "d/f", MOVED),
    "rollback": (lambda it: os.rename(it / "d", it / "e"), "PUT", "e/f", {"e/": b"", "e/f": b"old"}),
    "directory": (lambda it: os.rename(it / "d", it / "e"), "DELETE", "d/f", {"e/": b"", "e/f": b"old"}),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_that_reached_the_store_succeeds(
    name, mounted, lake, proxy, origin, bucket, stored, request
):
    change, method, key, expected = CHANGES[name]
    if name == "rollback":
        # Another directory has the inode number of `d`, and is at the destination already.
        (lake / "d").mkdir()
        (lake / "d").rename(lake / "e")
        removed = os.open(lake / "e", os.O_PATH)
        request.addfinalizer(lambda: os.close(removed))
        (lake / "e").rmdir()
        (lake / "d").mkdir()
        (lake / "d/f").write_bytes(b"old")
    for known, content in BEFORE.items():
        origin.s3.put_object(Bucket=bucket, Key=known, Body=content)
    (lake / "first").touch()  # so that Larder has probed the store
    (lake / "first").unlink()
    match = {"method": method, "path_contains": f"{bucket}/{key}", "times": 1}
    proxy.faults({"match": match, "action": {"delay": {"ms": 500}}})
    with concurrent.futures.ThreadPoolExecutor() as pool:
        call = pool.submit(change, lake)
        until(lambda: proxy.stats()["faults"])
        # The store applies the change, but Larder never sees the reply.
        mounted.process.send_signal(signal.SIGSTOP)
        try:
            until(lambda: (key in stored()) == (method == "PUT"))
        finally:
            crash_and_adopt(mounted)
        call.result(WAIT_S)
    assert stored() == expected
    files = {key: content for key, content in expected.items() if key[-1] != "/" and key != "d/l"}
    assert mount_load.files_below(lake) == files
    until(lambda: not staged(mounted))


def test_exclusive_files_in_a_directory_survive_kills(on_disk, tmp_path):
    stop = tmp_path / "stop"
    script = """if True:
        import os, sys
        prefix, content, stop, count = *sys.argv[1:], 0
        while not os.path.exists(stop):
            with open(f"{prefix}-{count}", "x") as file:
                file.write(content)
            count += 1
        print(count)"""
    contents = ["", "", "new", "new"]
    writers = [subprocess.Popen([sys.executable, "-c", script, on_disk.fuse / f"lake/{at}", content, stop],
                                stdout=subprocess.PIPE) for at, content in enumerate(contents)]
    try:
        for _ in range(rounds(12, 60)):
            time.sleep(0.1)
            crash_and_adopt(on_disk)
    finally:
        stop.touch()
    counts = [int(it.communicate(timeout=WAIT_S)[0]) for it in writers]
    expected = {f"{at}-{n}": it.encode() for at, it in enumerate(contents) for n in range(counts[at])}
    assert expected and on_disk_stored(tmp_path / "disk") == expected


def test_a_rival_with_the_same_length_and_time_wins(mounted, lake, proxy, origin, bucket, stored):
    def extract(name):
        with open(lake / name, "xb", buffering=0) as file:
            file.write(b"ours")
            os.utime(file.fileno(), (1_000_000, 1_000_000))

    extract("first")
    metadata = origin.s3.head_object(Bucket=bucket, Key="first")["Metadata"]
    match = {"method": "PUT", "path_contains": f"{bucket}/file", "times": 1}
    proxy.faults({"match": match, "action": {"delay": {"ms": 5_000}}})
    with concurrent.futures.ThreadPoolExecutor() as pool:
        call = pool.submit(extract, "file")
        until(lambda: proxy.stats()["faults"])
        origin.s3.put_object(Bucket=bucket, Key="file", Body=b"else", Metadata=metadata)
        crash_and_adopt(mounted)
        with pytest.raises(FileExistsError):
            call.result(WAIT_S)
    assert stored()["file"] == b"else"


def test_a_renamed_directory_lists_through_its_descriptor(mounted, lake, request):
    (lake / "old/below").mkdir(parents=True)
    (lake / "old/below/file").touch()
    directory = os.open(lake / "old/below", os.O_RDONLY)
    request.addfinalizer(lambda: os.close(directory))
    os.rename(lake / "old", lake / "new")
    assert os.listdir(directory) == ["file"]
    crash_and_adopt(mounted)
    os.rename(lake / "new/below", lake / "top")
    assert os.listdir(directory) == ["file"]


def test_a_server_keeps_no_file_of_its_own_mount(on_disk, tmp_path):
    # Rust's runtime polls stderr before `main`, and the kernel forwards only a mount's first poll.
    with open(on_disk.fuse / "lake/job.log", "wb") as log:
        select.select([], [log], [])
    script = 'exec 3>>job.log 2>&3; printf before >&2; echo; read -r _; exec "$@"'
    shell = subprocess.Popen(["bash", "-c", script, "-", *on_disk.command()], cwd=on_disk.fuse / "lake",
                             stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                             env=clean_environment() | on_disk.environment)
    with shell.stdout, shell.stdin:
        shell.stdout.readline()
        on_disk.crash()
        on_disk.process = shell
    until(on_disk.ready)
    on_disk.cli("restart")
    for descriptor in pathlib.Path(f"/proc/{shell.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            assert os.readlink(descriptor) != f"{on_disk.fuse}/lake/job.log"
    crash_and_adopt(on_disk)
    until(lambda: on_disk_stored(tmp_path / "disk") == {"job.log": b"before"})
    assert "own mount" in (on_disk.state / "output.log").read_text()


def test_the_keeper_frees_a_server_that_waits_for_itself(on_disk):
    on_disk.stop()
    on_disk.config = '[fuse]\nkeep_for = "2s"\n'
    on_disk.start()
    # Like a server, this process has a connection to the keeper, and with it the FUSE device.
    script = ("import socket, sys; file = open(sys.argv[1], 'wb');"
              "link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET); link.connect('keeper.sock');"
              "link.recv(1, socket.MSG_PEEK); print(flush=True); input()")
    stuck = subprocess.Popen([sys.executable, "-c", script, on_disk.fuse / "lake/file"], cwd=on_disk.state,
                             stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert stuck.stdout.readline() == b"\n"
    on_disk.crash()
    stuck.kill()
    stuck.communicate(timeout=WAIT_S)


@pytest.mark.parametrize(("setting", "reason"), [
    ("allow_other = true", "its options changed"),
    ('passthrough = "off"', "other FUSE capabilities"),
])
def test_other_settings_remount_and_say_so(setting, reason, mounted, lake):
    if "passthrough" in setting and 'passthrough="on"' not in mounted.log.read_text():
        pytest.skip("this machine has no FUSE passthrough")
    (lake / "file").write_bytes(b"content")
    directory = os.open(lake, os.O_RDONLY)
    mounted.crash()
    mounted.config = f"[fuse]\n{setting}\n"
    mounted.start()
    mounted.wait_for_log(reason)
    assert adoptions(mounted) == 0
    assert (lake / "file").read_bytes() == b"content"
    with pytest.raises(OSError):
        os.listdir(directory)
    os.close(directory)
