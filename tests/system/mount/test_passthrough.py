# SPDX-License-Identifier: Apache-2.0
"""Files that lie whole in the cache are read by the kernel itself, with the same answers."""

import json
import mmap
import os
import pathlib
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import is_mounted, until
from support.idle import until_idle

MIB = 1 << 20


@pytest.fixture
def tree(tmp_path):
    tree = tmp_path / "tree"
    tree.mkdir()
    return tree


@pytest.fixture
def mounted(make_larder, tree, tmp_path):
    # The scrubber would add to the bytes that Larder reads.
    larder = make_larder({"lake": f"file://{tree}"}, fuse=tmp_path / "mnt", capacity="256MiB",
                         config='[scrub]\nrate = "0"\n')
    larder.start()
    assert is_mounted(tmp_path / "mnt")
    if "passthrough=\"on\"" not in larder.log.read_text():
        pytest.skip("this machine has no FUSE passthrough")
    return tmp_path / "mnt" / "lake", larder


def passed(larder):
    return larder.metric("larder_face_requests_total", face="fuse", operation="passthrough")


def reads(larder):
    return larder.metric("larder_face_requests_total", face="fuse", operation="read")


def test_a_resident_file_is_read_by_the_kernel(mounted, tree):
    mount, larder = mounted
    body = os.urandom(9 * MIB + 77)
    (tree / "file").write_bytes(body)
    (tree / "small").write_bytes(b"tiny")
    for name in ("file", "small"):
        larder.cli("load", f"/lake/{name}")
    assert (mount / "small").read_bytes() == b"tiny"
    until(lambda: (mount / "file").read_bytes() == body and passed(larder) > 0)
    before = reads(larder)
    with open(mount / "file", "rb") as one, open(mount / "file", "rb") as two:
        two.seek(5 * MIB)
        assert two.read(1000) == body[5 * MIB:5 * MIB + 1000]
        assert one.read() == body
    assert reads(larder) == before, "no read came to larder"


def test_what_is_open_outlives_eviction_and_overwriting(mounted, tree):
    mount, larder = mounted
    body = os.urandom(20 * MIB)
    (tree / "file").write_bytes(body)
    larder.cli("load", "/lake/file")
    until(lambda: (mount / "file").read_bytes() == body and passed(larder) > 0)
    with open(mount / "file", "rb") as held:
        for at in range(12):
            (tree / f"other-{at}").write_bytes(os.urandom(32 * MIB))
            larder.cli("load", f"/lake/other-{at}")
        (tree / "file").write_bytes(b"new")
        larder.cli("free", "/lake/file")
        assert held.read() == body
    until(lambda: (mount / "file").read_bytes() == b"new", 4)


def test_rot_before_the_open_is_never_served(mounted, tree):
    mount, larder = mounted
    body = os.urandom(3 * MIB)
    (tree / "file").write_bytes(body)
    larder.cli("load", "/lake/file")
    until(lambda: (mount / "file").read_bytes() == body and passed(larder) > 0)
    pages = [path for path in larder.cache.rglob("*") if path.is_file()
             and path.stat().st_size == len(body)]
    assert len(pages) == 1
    with open(pages[0], "r+b") as cached:
        cached.seek(1_000_000)
        byte = cached.read(1)[0]
        cached.seek(1_000_000)
        cached.write(bytes([byte ^ 4]))
    # The kernel drops what it holds of the inode when it is opened anew.
    for _ in range(3):
        assert (mount / "file").read_bytes() == body
    assert larder.metric("larder_pages_corrupt_total") == 1


def test_a_small_file_stays_in_the_mounts_own_pages(mounted, tree):
    mount, larder = mounted
    body = os.urandom(100 << 10)
    (tree / "sample").write_bytes(body)
    larder.cli("load", "/lake/sample")
    assert (mount / "sample").read_bytes() == body
    assert passed(larder) == 0


def bytes_read_by(larder):
    return int(pathlib.Path(f"/proc/{larder.process.pid}/io").read_text().split()[1])


def load_model(larder, tree, length, head=b""):
    """Returns the content of a loaded file, and its cache file."""
    body = (head + os.urandom(MIB + 1) * (length // MIB))[:length]
    (tree / "model").write_bytes(body)
    larder.cli("load", "/lake/model")
    until_idle(larder)
    [cached] = (larder.cache / "pages").glob("*/*")
    return body, cached


def drop_pages(path):
    with open(path, "rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def test_the_first_open_after_a_load_verifies_nothing_and_leaves_room_for_fills(mounted, tree):
    mount, larder = mounted
    body, _ = load_model(larder, tree, 200 * MIB)
    before = bytes_read_by(larder)
    with open(mount / "model", "rb") as model:
        assert model.read() == body
        assert (passed(larder), reads(larder)) == (1, 0)
        assert bytes_read_by(larder) - before < MIB
        for at in range(5):
            (tree / f"other-{at}").write_bytes(os.urandom(24 * MIB))
            larder.cli("load", f"/lake/other-{at}")
        assert json.loads(larder.cli("--json", "explain", "/lake/other-4").stdout)["resident_bytes"] == 24 * MIB
        assert sum(it.stat().st_blocks * 512 for it in larder.cache.rglob("*")) <= 256 * MIB
        assert os.pread(model.fileno(), len(body), 0) == body


@pytest.mark.parametrize("place", ["memory", "disk"])
def test_the_first_opens_of_an_older_file_share_one_verification(mounted, tree, place):
    mount, larder = mounted
    body, cached = load_model(larder, tree, 200 * MIB)
    larder.stop()
    larder.start()
    until_idle(larder)
    if place == "disk":
        drop_pages(cached)
    before = bytes_read_by(larder)
    with ThreadPoolExecutor(4) as pool:
        descriptors = list(pool.map(lambda _: os.open(mount / "model", os.O_RDONLY), range(4)))
    for descriptor in descriptors:
        os.close(descriptor)
    assert (mount / "model").read_bytes() == body
    assert (passed(larder), reads(larder)) == (5, 0)
    assert len(body) <= bytes_read_by(larder) - before < 2 * len(body)


@pytest.mark.parametrize("age", ["just loaded", "older"])
def test_rot_in_a_large_file_is_not_served_by_its_first_open(mounted, tree, age):
    mount, larder = mounted
    body, cached = load_model(larder, tree, 80 * MIB)
    if age == "older":
        larder.stop()
    with open(cached, "r+b") as file:
        os.pwrite(file.fileno(), bytes([body[-1] ^ 4]), len(body) - 1)
    if age == "older":
        drop_pages(cached)
        larder.start()
    descriptor = os.open(mount / "model", os.O_RDONLY)
    assert (passed(larder), larder.metric("larder_pages_corrupt_total")) == (0, 1)
    with open(descriptor, "rb") as model:
        assert model.read() == body


def test_an_open_does_not_load_a_columnar_file_from_the_disk(mounted, tree):
    mount, larder = mounted
    _, cached = load_model(larder, tree, 80 * MIB, head=b"PAR1")
    larder.stop()
    drop_pages(cached)
    larder.start()
    before = bytes_read_by(larder)
    with open(mount / "model", "rb"):
        assert bytes_read_by(larder) - before < 20 * MIB


def read_through_daemon(path, length):
    with open(path, "rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        # Backwards, so that Larder does not read ahead to the end of the file.
        return b"".join([os.pread(file.fileno(), MIB, at) for at in range(length - MIB, -1, -MIB)][::-1])


def test_only_a_mostly_cached_file_is_completed_when_it_is_read_again_and_again(mounted, tree):
    mount, larder = mounted
    body = os.urandom(30 * MIB)
    for name in ("column", "most"):
        (tree / name).write_bytes(body)
    for _ in range(100):
        assert read_through_daemon(mount / "column", MIB) == body[:MIB]
    until(lambda: read_through_daemon(mount / "most", 20 * MIB) == body[:20 * MIB] and passed(larder))
    assert (mount / "most").read_bytes() == body
    column = json.loads(larder.cli("--json", "explain", "/lake/column").stdout)
    assert 0 < column["resident_bytes"] < len(body) / 2


@pytest.mark.parametrize("command", ["purge", "free"])
def test_a_completion_does_not_bring_back_what_was_removed(make_larder, origin, bucket, proxy, tmp_path, command):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=bytes(48 * MIB))
    larder = make_larder({"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", capacity="1GiB")
    larder.start()
    if "passthrough=\"on\"" not in larder.log.read_text():
        pytest.skip("this machine has no FUSE passthrough")
    path, offsets = tmp_path / "mnt/lake/file", list(range(12 * MIB, 38 * MIB, MIB // 4))
    random.Random(1).shuffle(offsets)
    descriptor, buffer = os.open(path, os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, MIB // 4)
    for offset in offsets * 4:
        os.preadv(descriptor, [buffer], offset)
    os.close(descriptor)
    proxy.reset()
    proxy.faults({"match": {"method": "GET", "times": 1}, "action": {"stall_after": {"bytes": MIB, "ms": 2000}}})
    until(lambda: os.close(os.open(path, os.O_RDONLY)) or proxy.requests())
    larder.cli(command, "/lake/file")
    until_idle(larder)
    assert proxy.bytes() <= 16 * MIB
