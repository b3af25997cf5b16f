# SPDX-License-Identifier: Apache-2.0
"""Appends and disjoint writes on several nodes all reach their file, without locks."""

import contextlib
import errno
import mmap
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from io import FileIO

import pytest
from support.harness import contents, until
from support.relay import DROP, Relay, error


@pytest.fixture
def relay(origin):
    with Relay(origin) as running:
        yield running


@pytest.fixture
def cluster(relay, make_cluster):
    return make_cluster(2, mounted=True, writable=["lake"], environment={"AWS_ENDPOINT_URL": relay.url})


@pytest.fixture
def paths(cluster):
    return [it.fuse / "lake/f" for it in cluster.nodes]


def append(path, data):
    with FileIO(path, "a") as file:
        file.write(data)


def test_open_logs_keep_each_line_once_and_in_order(paths, stored):
    def log(rank):
        dice = random.Random(rank)
        with FileIO(paths[rank % 2], "a") as file:
            for line in range(40):
                file.write(b"%d.%d\n" % (rank, line))
                dice.choice([os.fsync, os.fstat, id, id])(file.fileno())

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(log, range(3)))
    content = stored("f")["f"]
    assert sorted(content.split(), key=lambda it: it[:1]) == [b"%d.%d" % (rank, line) for rank in range(3) for line in range(40)]
    assert [it.read_bytes() for it in paths] == [content] * 2


def test_disjoint_writes_give_the_file_of_a_local_disk(paths, stored, tmp_path):
    def write(targets, before, prepare):
        targets[0].unlink(missing_ok=True)
        if before is not None:
            targets[0].write_bytes(before)
        dice, files = random.Random(1), [os.open(it, os.O_CREAT | os.O_RDWR) for it in targets]
        for file in files:
            prepare(file)
        for count, block in enumerate(dice.sample(range(200), 150)):
            os.pwrite(dice.choice(files), dice.randbytes(100), 100 * block)
            if count % 60 == 59:
                os.fsync(dice.choice(files))
        for file in files:
            os.close(file)
        return targets[0].read_bytes()

    for case in [(None, id), (b"", id), (b"x" * 9_950, id), (b"x", lambda it: os.ftruncate(it, 30_000)),
                 (None, lambda it: os.posix_fallocate(it, 0, 30_000))]:
        assert write(paths, *case) == stored("f")["f"] == write([tmp_path / "f"] * 2, *case)


def test_thousands_of_scattered_writes_are_merged(paths, stored):
    paths[0].write_bytes(b"." * 3_000)
    with FileIO(paths[0], "r+") as even, FileIO(paths[1], "r+") as odd:
        for at in range(3_000):
            os.pwrite([even, odd][at % 2].fileno(), b"%d" % (at % 2), at)
    assert stored("f") == {"f": b"01" * 1_500}


def test_of_two_overlapping_edits_one_fails_and_is_kept(cluster, paths, stored):
    def write(at, data):
        return lambda file: os.pwrite(file.fileno(), data, at)

    for first, second, expected, kept in [
        (write(0, b"AA"), write(1, b"BB"), b"AA..", b".BB."),
        (write(4, b"A"), write(4, b"BB"), b"....A", b"....BB"),
        (write(0, b"A"), lambda file: file.truncate(2), b"A...", b".."),
        (lambda file: file.truncate(2), write(5, b"B"), b"..", b"....\0B"),
    ]:
        paths[0].write_bytes(b"....")
        with pytest.raises(OSError, match=os.strerror(errno.ESTALE)), FileIO(paths[1], "r+") as two, FileIO(paths[0], "r+") as one:
            first(one), second(two)
        assert stored("f") == {"f": expected}
        until(lambda kept=kept: kept in contents(cluster.nodes[1].state, "**/kept/*/*"))


def test_the_second_creator_keeps_the_mode_of_the_first(paths, stored):
    first, second = (os.open(it, os.O_CREAT | os.O_WRONLY, mode) for it, mode in zip(paths, [0o600, 0o644], strict=True))
    os.pwrite(first, b"1", 0), os.pwrite(second, b"2", 1), os.close(first), os.close(second)
    assert (stored("f"), [it.stat().st_mode for it in paths]) == ({"f": b"12"}, [0o100600] * 2)


def test_a_new_log_whose_save_has_failed_stays_out_of_the_next_run(cluster, paths, relay, stored):
    relay.intercept = lambda it: (it.command, it.key) == ("PUT", "f") and b"first" in it.body and error(403, "AccessDenied")
    with pytest.raises(PermissionError):
        append(paths[0], b"first run")
    append(paths[1], b"second run")
    relay.intercept = lambda _: None
    until(lambda: contents(cluster.nodes[0].state, "**/kept/*/*") or stored("f") != {"f": b"second run"})
    assert stored("f") == {"f": b"second run"}


@pytest.mark.parametrize("length", [3, 33 << 20])
def test_an_unsaved_append_survives_copytruncate_but_reaches_no_other_file(cluster, paths, stored, length):
    # The other node would have the append saved first if it had heard of an unsaved file.
    cluster.nodes[0].s3.put_object(Bucket="lake", Key="f", Body=bytes(length))
    with FileIO(paths[0], "a") as log:
        log.write(b"line"), os.truncate(paths[1], 0)
    assert stored("f") == {"f": b"line"}
    with pytest.raises(OSError, match=os.strerror(errno.ESTALE)), FileIO(paths[0], "a") as log:
        log.write(b"late"), cluster.nodes[1].s3.put_object(Bucket="lake", Key="f", Body=b"other")
    assert stored("f") == {"f": b"other"}


def test_a_truncation_waits_for_the_upload_of_another_node(paths, relay, stored):
    paths[0].write_bytes(b"old")
    program = [sys.executable, "-c", "import os, sys; input(); os.truncate(sys.argv[1], 0)", paths[1]]
    with subprocess.Popen(program, stdin=subprocess.PIPE, bufsize=0) as truncator:
        def delay(request):
            if (request.command, request.key, request.body) == ("PUT", "f", b"oldline"):
                truncator.stdin.write(b"\n"), time.sleep(2)

        relay.intercept = delay
        append(paths[0], b"line")
    assert (truncator.returncode, stored("f")) == (0, {"f": b""})


@pytest.mark.parametrize("lost", ["request", "reply"])
def test_an_append_arrives_once_if_its_node_crashes_during_the_upload(cluster, paths, relay, stored, lost):
    def crash(request):
        if (request.command, request.key) == ("PUT", "f"):
            # radosgw refuses the first form of a condition.
            if lost == "reply" and (reply := request.forward())[0] != 200:
                return reply
            relay.intercept = lambda _: None
            cluster.nodes[0].crash(), crashes.append(request)
            return DROP
        return None

    paths[1].write_bytes(b"0")
    relay.intercept, crashes = crash, []
    with subprocess.Popen([sys.executable, "-c", "import sys; f = open(sys.argv[1], 'a'); f.write('A'); f.close()", paths[0]]) as writer:
        try:
            until(lambda: crashes), append(paths[1], b"B")
        finally:
            cluster.nodes[0].start()
    assert (writer.returncode, stored("f")) == (0, {"f": b"0AB" if lost == "reply" else b"0BA"})


def test_appends_are_merged_into_a_file_that_the_kernel_reads_directly(cluster, paths, stored):
    data, node = os.urandom(1 << 20), cluster.nodes[1]
    node.s3.put_object(Bucket="lake", Key="f", Body=data)
    until(lambda: paths[1].read_bytes() and node.metric("larder_face_requests_total", operation="passthrough"))
    # A later open on the other node could have the unsaved bytes saved first.
    with FileIO(paths[1]) as reader, FileIO(paths[1], "a") as log, FileIO(paths[0], "a") as other:
        for _ in range(2):
            log.write(b"own"), other.write(b"-"), os.fsync(other), os.fsync(log)
        assert reader.readall() == stored("f")["f"] == data + b"-own-own"


def test_a_direct_reader_sees_the_edits_of_another_node_after_a_restart(cluster):
    data, (writer, node) = os.urandom(1 << 20), cluster.nodes
    with contextlib.ExitStack() as stack:
        readers = {}
        for name in "abcdefgh":
            (writer.fuse / "lake" / name).write_bytes(data)
            node.cli("load", f"/lake/{name}")
            # A load fills the owner's cache. This fills the node's own, for the next open.
            assert (node.fuse / "lake" / name).read_bytes() == data
            readers[name] = stack.enter_context(FileIO(node.fuse / "lake" / name))
        node.cli("restart")
        for name, reader in readers.items():
            append(writer.fuse / "lake" / name, b"more")
            until(lambda reader=reader: os.pread(reader.fileno(), 8, len(data)) == b"more")


def test_pages_of_mappings_are_merged_although_their_version_is_gone(paths, stored):
    paths[0].write_bytes(bytes(2 * mmap.PAGESIZE))
    # A page fault would block the relay, which runs in this process.
    program = """import mmap, os, sys
first, second = (mmap.mmap(os.open(it, os.O_RDWR), 0) for it in sys.argv[1:])
first[0], second[-1] = b"12"
first.flush(), second.flush()"""
    subprocess.run([sys.executable, "-c", program, *paths], check=True)
    assert stored("f") == {"f": b"1" + bytes(2 * mmap.PAGESIZE - 2) + b"2"}
