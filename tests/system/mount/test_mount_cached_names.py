# SPDX-License-Identifier: Apache-2.0
"""The kernel keeps the names of a writable mount until any node changes them."""

import contextlib
import errno
import functools
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import KERNEL, until
from support.table_site import Site

pytestmark = pytest.mark.skipif(KERNEL < (5, 11) or os.geteuid() != 0, reason="needs Linux 5.11 and root")
OLD_KERNEL = ["setarch", "--uname-2.6"]


@pytest.fixture(params=[[], OLD_KERNEL], ids=["this kernel", "an old kernel"])
def site(request, minio, larder_on, tmp_path):
    made = Site(minio, functools.partial(larder_on, prefix=request.param), tmp_path)
    yield made
    made.proxy.stop()


def cache_names(node, paths):
    """Waits until `stat` of the paths no longer reaches Larder."""
    def round_trips():
        return sum(node.metric("larder_face_requests_total", face="fuse", operation=it) for it in ["lookup", "getattr"])

    def are_cached():
        before = round_trips()
        for path in paths * 20:
            path.stat()
        return round_trips() - before < 10

    until(are_cached)


def replace(path):
    path.with_suffix(".new").write_bytes(b"renamed")
    path.with_suffix(".new").rename(path)


def append(path):
    with open(path, "ab") as file:
        file.write(b" and more")


def outcome(call, path):
    try:
        return call(path)
    except OSError as error:
        return error.errno


def set_old_mode(path):
    path.chmod(0o644)
    return path.stat().st_mode


CHANGES = [
    lambda path: path.write_bytes(b"overwritten"), append, replace, os.unlink, lambda path: path.chmod(0o755),
    lambda path: (path.unlink(), path.mkdir()), lambda path: path.rename(path.with_suffix(".moved")),
]
LOOKS = [
    lambda path: (it := path.stat()).st_mode + (it.st_size if path.is_file() else 0), lambda path: path.read_bytes(),
    lambda path: (os.access(path, os.X_OK), os.access(path, os.F_OK)), lambda path: path.is_dir() or set_old_mode(path),
]


@pytest.mark.parametrize("holder", [None, os.O_RDONLY, os.O_PATH])
def test_a_cached_name_shows_each_change_at_once_as_on_a_local_disk(site, tmp_path, holder):
    cases = {f"{one}-{other}": (change, look) for one, change in enumerate(CHANGES) for other, look in enumerate(LOOKS)}
    (local := tmp_path / "local").mkdir()
    for name in cases:
        site.put(name, b"old"), (local / name).write_bytes(b"old"), (local / name).chmod(0o644)
    reader, writer = site.cluster()
    for name, (change, look) in cases.items():
        cache_names(reader, [path := reader.fuse / "lake" / name])
        with contextlib.ExitStack() as stack:
            if holder is not None:
                stack.callback(os.close, held := os.open(path, holder))
            change(writer.fuse / "lake" / name), change(local / name)
            # A node that the machine has starved counts as frozen, and catches up at this request.
            path.with_name("absent").exists()
            assert holder is None or os.fstat(held).st_size == (12 if change is append else 3)
            assert outcome(look, path) == outcome(look, local / name), name


def test_calls_that_ask_for_no_attributes_soon_see_a_change_too(site):
    for name in ["directory", "link", "renamed", "removed"]:
        site.put(name, b"old")
    reader, writer = site.cluster()
    here, there = reader.fuse / "lake", writer.fuse / "lake"
    cache_names(reader, list(here.iterdir()))
    (there / "renamed").rename(there / "elsewhere")
    for name in ["directory", "link", "removed"]:
        (there / name).unlink()
    for name in ["directory", "renamed"]:
        (there / name / "child").mkdir(parents=True)
    (there / "link").symlink_to("directory")
    until(lambda: outcome(lambda it: os.close(os.open(it, os.O_PATH)), here / "removed") == errno.ENOENT, 10)
    until(lambda: outcome(os.readlink, here / "link") == "directory", 10)
    until(lambda: (here / "directory/child").is_dir() and (here / "renamed/child").is_dir(), 10)


def test_a_change_over_s3_or_during_a_restart_shows(site):
    node = site.node()
    paths = [node.fuse / "lake" / it for it in ["s3", "restart"]]
    for path in paths:
        path.write_bytes(b"old")
    cache_names(node, paths)
    with open(paths[0], "rb") as one, open(paths[1], "rb") as other:
        node.s3.put_object(Bucket="lake", Key="s3", Body=b"newer")
        assert paths[0].stat().st_size == 5
        assert os.stat(f"/proc/self/fd/{one.fileno()}").st_size == 3 and one.read() == b"old"
        node.crash()
        node.start()
        node.s3.delete_object(Bucket="lake", Key="restart")
        assert os.fstat(other.fileno()).st_size == 3 and not paths[1].exists()


def test_a_change_at_the_store_shows_within_the_freshness(site):
    site.put("f", b"old")
    node = site.node(freshness="3s")
    cache_names(node, [path := node.fuse / "lake/f"])
    site.put("f", b"newer")
    time.sleep(3.2)
    assert path.stat().st_size == 5


def test_the_name_of_a_killed_rewrite_leads_to_the_stored_file(site):
    site.put("f", b"stored")
    node = site.node()
    cache_names(node, [path := node.fuse / "lake/f"])
    subprocess.run(["sh", "-c", 'exec >"$0"; printf x; kill -9 $$', path], check=False)
    assert (path.stat().st_size, path.read_bytes()) == (6, b"stored")


def test_readers_that_race_with_revocations_get_no_error_and_nothing_old(site):
    node, lengths = site.node(), dict.fromkeys("abcdef", 1)
    for name in lengths:
        site.put(name, b"x")

    def read(length_of):
        while not writing.done():
            for name in list(lengths):
                assert lengths[name] <= length_of(node.fuse / "lake" / name)

    def write():
        for name in list(lengths) * 4:
            # Each name rests for long enough to get a lease.
            time.sleep(0.2)
            node.s3.put_object(Bucket="lake", Key=name, Body=b"x" * (lengths[name] + 1))
            lengths[name] += 1

    with ThreadPoolExecutor(5) as pool:
        writing = pool.submit(write)
        list(pool.map(read, [os.path.getsize, lambda path: len(path.read_bytes())] * 2))
        writing.result()
