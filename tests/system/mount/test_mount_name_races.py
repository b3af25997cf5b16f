# SPDX-License-Identifier: Apache-2.0
"""Names on the mount that others take at that moment: nobody's file is destroyed by one who wanted
a new one. And what programs see of a file while another takes its name."""

import itertools
import os
import subprocess
import threading
import time

import pytest
from support.harness import clean_environment

OTHERS = b"of another "
NEW = os.O_CREAT | os.O_EXCL | os.O_WRONLY


class Place:
    """A mount, and the same files as somebody else has them who knows nothing of Larder."""

    def __init__(self, mount, put, get):
        self.mount, self.put, self.get = mount, put, get


@pytest.fixture(params=["s3", "directory"])
def place(request, make_larder, origin, bucket, tmp_path):
    files = tmp_path / "files"
    files.mkdir()
    uri = f"s3://{bucket}" if request.param == "s3" else f"file://{files}"
    larder = make_larder({"lake": uri}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    if request.param == "s3":
        put = lambda key, body: origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
        get = lambda key: origin.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    else:
        def put(key, body):
            (files / key).parent.mkdir(exist_ok=True)
            (files / key).write_bytes(body)

        get = lambda key: (files / key).read_bytes()
    yield Place(larder.fuse / "lake", put, get)
    larder.stop()
    assert not [name for name in os.listdir(larder.state / "staging") if name != "kept"]


def refused(call, *arguments):
    with pytest.raises(FileExistsError):
        call(*arguments)


def test_who_wants_a_new_file_leaves_that_of_another(place):
    lake = place.mount
    (lake / "mine").write_bytes(b"mine")
    os.mkdir(lake / "directory")
    names = ["exclusive", "shell", "moved", "appended", "made", "from"]
    assert not any((lake / name).exists() for name in names), "so the mount knows it"
    for name in names[:4]:
        place.put(name, OTHERS)
    place.put("made/file", OTHERS)
    place.put("from/file", OTHERS)
    shell = lambda line: subprocess.run(
        ["bash", "-c", line], cwd=lake, env=clean_environment(), capture_output=True, check=False
    )

    refused(os.open, lake / "exclusive", NEW)
    assert shell("set -o noclobber; echo mine > shell").returncode != 0
    shell("mv -n mine moved")
    assert shell("echo mine >> appended").returncode == 0
    refused(os.mkdir, lake / "made")
    # Its exit code depends on the version of coreutils.
    shell("mv -nT directory from")
    assert (lake / "directory").is_dir(), "it was not moved"
    for name in names[:3]:
        assert place.get(name) == OTHERS == (lake / name).read_bytes()
    assert place.get("appended") == OTHERS + b"mine\n"
    assert place.get("made/file") == place.get("from/file") == OTHERS
    assert (lake / "mine").read_bytes() == b"mine", "it was not moved"


def test_of_two_who_make_a_file_at_once_one_has_it(place):
    lake = place.mount
    opened = os.open(lake / "report", NEW)
    os.write(opened, b"mine")
    refused(os.open, lake / "report", NEW)
    place.put("report", OTHERS)
    refused(os.fsync, opened)
    refused(os.write, opened, b"more")
    refused(os.close, opened)
    assert place.get("report") == OTHERS == (lake / "report").read_bytes()
    os.remove(lake / "report")
    opened = os.open(lake / "report", NEW)
    os.write(opened, b"mine")
    os.close(opened)
    assert place.get("report") == b"mine"
    # Who would have taken the file of another, and wrote nothing, has lost nothing.
    touched = os.open(lake / "touched", os.O_CREAT | os.O_WRONLY)
    place.put("touched", OTHERS)
    os.close(touched)
    assert place.get("touched") == OTHERS == (lake / "touched").read_bytes()


def test_a_file_looks_as_it_was_written(place):
    for at in range(40):
        path = place.mount / str(at)
        path.write_bytes(b"")
        path.write_bytes(bytes(100))
        os.truncate(path, 9)
        assert path.stat().st_size == 9
    date = lambda: {entry.name: entry.stat().st_mtime_ns for entry in os.scandir(place.mount)}
    first = {str(at): (place.mount / str(at)).stat().st_mtime_ns for at in range(40)}
    assert date() == first == date()


def test_a_file_is_read_to_its_end_while_another_takes_its_name(
    make_larder, proxy, origin, bucket, tmp_path
):
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    lake, old, new = larder.fuse / "lake", b"a" * 3_000_000, b"b" * 2_000_000
    origin.s3.put_object(Bucket=bucket, Key="x", Body=old)
    (lake / "new").write_bytes(new)
    # The store hears of it a second later. The reader comes before that, or the test shows nothing.
    match = {"method": "PUT", "path_contains": "/x", "times": 1}
    proxy.faults({"match": match, "action": {"delay": {"ms": 1_000}}})
    moving = threading.Thread(target=os.rename, args=[lake / "new", lake / "x"])
    moving.start()
    time.sleep(0.3)
    with open(lake / "x", "rb", buffering=0) as file:
        start = file.read(10)
        moving.join()
        assert start + file.readall() == old
    assert (lake / "x").read_bytes() == new


def test_a_name_that_is_replaced_all_the_time_can_be_opened(place):
    path, end = place.mount / "x", time.monotonic() + 3
    version = lambda number: b"%06d" % number * 60_000
    path.write_bytes(version(0))
    numbers, errors, reads = itertools.count(1), [], []

    def read():
        while time.monotonic() < end:
            try:
                with open(path, "rb", buffering=0) as file:
                    start = file.read(3000)
                    time.sleep(0.003)
                    reads.append(start + file.readall())
            except OSError as error:
                errors.append(error)

    def replace(new):
        while time.monotonic() < end:
            new.write_bytes(version(next(numbers)))
            os.rename(new, path)

    threads = [threading.Thread(target=read) for _ in range(4)]
    threads += [threading.Thread(target=replace, args=[path.with_name(new)]) for new in "ab"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors
    assert all(read == version(int(read[:6])) for read in reads), "one version each"


def test_the_time_of_a_directory_changes_with_its_entries_alone(place):
    lake = place.mount
    date = lambda name: (lake / name).stat().st_mtime_ns
    begun = time.time_ns()
    (lake / "a/b").mkdir(parents=True)
    (lake / "other").mkdir()
    (lake / "a/b/file").write_bytes(b"x")
    (lake / "a/b/second").write_bytes(b"x")
    first = date("a"), date("a/b")
    assert min(first) >= begun // 10**9 * 10**9, "they are new"

    (lake / "a/b/file").write_bytes(b"longer")
    (lake / "other/file").write_bytes(b"x")
    assert (lake / "a/b/file").read_bytes() == b"longer"
    assert (date("a"), date("a/b")) == first
    os.rename(lake / "a", lake / "moved")
    assert (date("moved"), date("moved/b")) == first

    for change in (
        lambda: os.remove(lake / "moved/b/file"),
        lambda: os.rename(lake / "moved/b/second", lake / "moved/b/third"),
        lambda: (lake / "moved/b/fourth").write_bytes(b"x"),
    ):
        before = date("moved/b")
        time.sleep(0.005)  # times are in milliseconds
        change()
        assert date("moved/b") > before
    assert date("moved") == first[0]
