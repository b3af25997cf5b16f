# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""An edit of a large object keeps only the changed ranges on the disk, and never mixes two versions."""

import json
import os
import pathlib
import random
import shutil
import subprocess
import sys
import zlib

import pytest
from support.harness import FULL, ROOT, WAIT_S
from support.proxied_lake import error_of, settled
from support.queuing_lake import sync, unmounted  # noqa: F401
from support.relay import DROP, Relay
from support.trees import MIB

PART = 16 * MIB
DATA = random.Random(0).randbytes(2 * PART + 3 * MIB + 5)
OTHER = bytes(len(DATA))


def digest(content):
    return len(content), zlib.crc32(content)


def patched(content, offset, patch):
    return content[:offset] + patch + content[offset + len(patch):]


def stored(lake):
    return {name: digest(it) for name, it in lake.stored().items()}


def transferred(lake):
    """The bytes that have been sent to the store, and those that have been fetched."""
    requests = map(json.loads, lake.proxy.log.read_text().split("\n")[:-1])
    return sum(it["request_bytes"] for it in requests), lake.proxy.bytes()


def read_uncached(file, length, offset):
    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(file.fileno(), length, offset)


@pytest.fixture
def lake(unmounted):
    unmounted.put("d/file", DATA)
    unmounted.path = unmounted.root / "d/file"
    unmounted.larder.start()
    return unmounted


def test_a_small_change_transfers_at_most_its_part(unmounted):
    lake, name = unmounted, "day=1/a b"
    lake.put(name, DATA)
    lake.larder.start()
    with open(lake.root / name, "ab", 0) as file:
        file.write(b"line")
    assert max(transferred(lake)) < MIB
    with open(lake.root / name, "r+b", 0) as file:
        os.pwrite(file.fileno(), b"edit", MIB - 2)
        assert read_uncached(file, 2 * MIB, MIB) == b"it" + DATA[MIB + 2:3 * MIB]
        assert sum(it.stat().st_blocks for it in lake.larder.state.glob("staging/*")) * 512 < 3 * MIB
    sent, fetched = transferred(lake)
    assert sent < PART + MIB and fetched < 2 * PART
    assert stored(lake) == {name: digest(patched(DATA, MIB - 2, b"edit") + b"line")}


def test_an_edit_of_a_replaced_object_reads_no_other_version_and_is_kept_as_partial(lake):
    with open(lake.path, "r+b", 0) as file:
        os.pwrite(file.fileno(), b"line", len(DATA))
        lake.put("d/file", OTHER)
        assert error_of(read_uncached, file, 1, PART) == "ESTALE"
        assert error_of(file.close) == "ESTALE"
    assert stored(lake) == {"d/file": digest(OTHER)}
    [kept] = lake.larder.state.glob("staging/kept/*/*")
    assert (kept.name, kept.read_bytes()[len(DATA):]) == ("file.partial", b"line")
    [note] = lake.larder.state.glob("staging/*.kept")
    assert json.loads(note.read_text())["missing"] == [{"start": 0, "end": len(DATA)}]
    status = lake.larder.cli("status", "--verbose", check=False).stdout
    assert "not the whole file" in status and "larder put" not in status


@pytest.mark.parametrize(("restart", "is_killed"), [("crash", False), pytest.param("kill", True, marks=FULL)])
def test_the_next_process_knows_the_holes(lake, restart, is_killed):
    script = (f"import os, sys; f = os.open(sys.argv[1], os.O_RDWR); os.pwrite(f, b'one', 5); os.ftruncate(f, {2 * PART + 7});"
              f"os.ftruncate(f, {len(DATA)}); print(flush=True); input(); os.pwrite(f, b'two', {3 * MIB}); os.close(f)")
    with subprocess.Popen([sys.executable, "-c", script, lake.path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout.readline() == b"\n"
        lake.restart(restart)
        writer.communicate(b"\n", WAIT_S)
    edited = patched(patched(DATA, 5, b"one"), 3 * MIB, b"two")[:2 * PART + 7].ljust(len(DATA), b"\0")
    assert (writer.returncode, stored(lake)) == (is_killed, {"d/file": digest(DATA if is_killed else edited)})
    assert [it.name for it in lake.larder.state.glob("staging/kept/*/*")] == ["file.partial"] * is_killed
    assert transferred(lake)[0] < PART + 4 * MIB


def test_a_stored_queue_with_holes_is_uploaded(unmounted):
    lake, log = unmounted, b"x" * 2 * PART
    lake.put("held/log", log)
    shutil.unpack_archive(ROOT / "tests/system/formats/staging-sparse-1.tar.gz", lake.larder.state)
    this_boot = pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    [record] = lake.larder.state.glob("staging/*.json")
    record.write_text(record.read_text().replace("an earlier boot", this_boot))
    lake.larder.start()
    sync(lake.root)
    assert stored(lake) == {"held/log": digest(log + b"line")}
    assert max(transferred(lake)) < MIB


@FULL
def test_a_queued_edit_survives_a_crash_and_can_be_renamed(unmounted):
    lake = unmounted.start()
    lake.put("file", DATA)
    lake.hold()
    with open(lake.root / "file", "r+b", 0) as file:
        file.write(b"edit")
    lake.restart("kill")
    assert digest((lake.root / "file").read_bytes()) == digest(patched(DATA, 0, b"edit"))
    lake.release()
    (lake.root / "file").rename(lake.root / "moved")
    assert stored(lake)["moved"] == digest(patched(DATA, 0, b"edit"))


def rename_from_outside(lake, old, new):
    subprocess.run(["mv", lake.root / old, lake.root / new], check=True, timeout=WAIT_S)


@pytest.mark.parametrize(("change", "name"), [
    (lambda lake, file: os.fsync(file.fileno()), "d/file"),
    (lambda lake, file: rename_from_outside(lake, "d/file", "moved"), "moved"),
    pytest.param(lambda lake, file: lake.path.rename(lake.root / "moved"), "moved", marks=FULL),
    pytest.param(lambda lake, file: rename_from_outside(lake, "d", "e"), "e/file", marks=FULL),
    pytest.param(lambda lake, file: lake.path.chmod(0o600), "d/file", marks=FULL),
    (lambda lake, file: lake.path.unlink(), None),
], ids=["fsync", "rename", "rename-by-writer", "rename-directory", "chmod", "unlink"])
def test_the_holes_stay_readable_when_this_mount_replaces_their_version(lake, change, name):
    with open(lake.path, "r+b", 0) as file:
        os.pwrite(file.fileno(), b"line", len(DATA))
        change(lake, file)
        assert read_uncached(file, 100, PART) == DATA[PART:PART + 100]
        os.pwrite(file.fileno(), b"edit", len(DATA) - 4)
    assert stored(lake) == ({name: digest(DATA[:-4] + b"editline")} if name else {})


@FULL
@pytest.mark.parametrize("is_cached", [False, True])
def test_an_edit_of_a_removed_object_creates_it_again_only_if_it_is_cached(lake, is_cached):
    with open(lake.path, "r+b", 0) as file:
        os.pwrite(file.fileno(), b"line", len(DATA))
        if is_cached:
            lake.larder.cli("load", "/lake/d")
        lake.server.s3.delete_object(Bucket=lake.bucket, Key="d/file")
        assert error_of(file.close) == (None if is_cached else "ESTALE")
    assert stored(lake) == ({"d/file": digest(DATA + b"line")} if is_cached else {})
    assert list(settled(lake.larder)) == ([] if is_cached else ["d/file"])


@FULL
def test_an_upload_whose_reply_is_lost_is_recognized(unmounted):
    def lose_completion(request):
        if request.command == "POST" and "uploadId" in request.query and not lost:
            lost.append(request.forward())
            return DROP
        return None

    lake, lost = unmounted, []
    lake.put("file", DATA)
    with Relay(lake.server) as relay:
        relay.intercept = lose_completion
        lake.larder.environment |= {"AWS_ENDPOINT_URL": relay.url}
        lake.larder.start()
        with open(lake.root / "file", "a+b", 0) as file:
            file.write(b"one"), os.fsync(file.fileno()), file.write(b"two")
            assert read_uncached(file, 100, PART) == DATA[PART:PART + 100]
    assert lost and stored(lake) == {"file": digest(DATA + b"onetwo")}


@FULL
def test_two_nodes_merge_their_changes(origin, bucket, make_cluster):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=DATA)
    one, other = (it.fuse / "lake/file" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    with open(one, "ab", 0) as first, open(other, "ab", 0) as second:
        first.write(b"one"), second.write(b"two"), os.fsync(first.fileno())
    with open(one, "r+b", 0) as first, open(other, "r+b", 0) as second:
        os.pwrite(first.fileno(), b"first", 7), os.pwrite(second.fileno(), b"second", 100)
    content = origin.s3.get_object(Bucket=bucket, Key="file")["Body"].read()
    assert content[len(DATA):] in (b"onetwo", b"twoone")
    assert digest(content[:len(DATA)]) == digest(patched(patched(DATA, 7, b"first"), 100, b"second"))
    assert digest(one.read_bytes()) == digest(other.read_bytes()) == digest(content)


def test_a_write_to_a_range_of_a_lost_version_fails_in_a_cluster_too(origin, bucket, make_cluster):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=DATA)
    path = make_cluster(2, mounted=True, writable=["lake"]).nodes[0].fuse / "lake/file"
    script = "import os, sys; f = os.open(sys.argv[1], os.O_RDWR); os.pwrite(f, b'a', 0); print(flush=True); input(); os.pwrite(f, b'b', 1 << 25)"
    with subprocess.Popen([sys.executable, "-c", script, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as writer:
        assert writer.stdout.readline() == b"\n"
        origin.s3.delete_object(Bucket=bucket, Key="file")
        try:
            assert b"Stale file handle" in writer.communicate(b"\n", WAIT_S)[1]
        finally:
            writer.kill()
