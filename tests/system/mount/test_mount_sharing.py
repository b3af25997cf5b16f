# SPDX-License-Identifier: Apache-2.0
"""On one machine, all descriptors of a file share it, whoever opened it first."""

import fcntl
import mmap
import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from support.harness import until

MIB = 1 << 20


def append(path, data):
    with open(path, "ab") as file:
        file.write(data)


@pytest.mark.parametrize("length", [10, 2 * MIB])
def test_an_earlier_reader_sees_every_later_write(length, lake, stored):
    path = lake / "log"
    path.write_bytes(b"a" * length)
    assert len(path.read_bytes()) == length
    with open(path, "rb", 0) as reader, mmap.mmap(reader.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        assert len(reader.read()) == length
        for line in b"one", b"two":
            append(path, line)
            assert reader.read() == line
        assert stored()["log"].endswith(b"onetwo")
        with open(path, "r+b", 0) as writer:
            writer.write(b"b")
            assert mapped[:2] == b"ba"
        assert os.fstat(reader.fileno()).st_ino == path.stat().st_ino
        os.truncate(path, 3)
        assert os.pread(reader.fileno(), 9, 0) == b"baa"


def test_an_earlier_reader_shares_locks(lake):
    (lake / "lock").write_bytes(b"x")
    with open(lake / "lock", "rb") as reader, open(lake / "lock", "r+b") as writer:
        fcntl.flock(reader, fcntl.LOCK_SH)
        with pytest.raises(BlockingIOError):
            fcntl.flock(writer, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_a_read_only_connection_follows_a_database(journal, lake):
    def change(statement):
        script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])"
        subprocess.run([sys.executable, "-c", script, lake / "db", statement], check=True)

    change(f"pragma journal_mode = {journal}; create table t(n, pad); with recursive c(i) as "
           "(select 1 union all select i + 1 from c where i < 500) "
           "insert into t select 1, zeroblob(1000) from c")
    with closing(sqlite3.connect(f"file:{lake}/db?mode=ro", uri=True)) as reader:
        for total in 500, 1000, 1500:
            assert reader.execute("select sum(n) from t").fetchone() == (total,)
            change("update t set n = n + 1")


def test_a_reader_does_not_hold_back_the_upload_of_a_mapping(lake, stored):
    (lake / "f").write_bytes(b"old")
    with open(lake / "f", "rb"):
        with open(lake / "f", "r+b") as file:
            mapped = mmap.mmap(file.fileno(), 0)
        mapped[:] = b"new"
        mapped.close()
        until(lambda: stored()["f"] == b"new")


def test_an_append_beside_a_reader_starts_from_the_current_version(lake, origin, bucket, stored):
    (lake / "f").write_bytes(b"a")
    with open(lake / "f", "rb", 0) as reader:
        append(lake / "f", b"b")
        origin.s3.put_object(Bucket=bucket, Key="f", Body=b"other")
        append(lake / "f", b"c")
        assert (stored()["f"], reader.read()) == (b"otherc", b"ab")


def test_a_reader_follows_its_file_across_restarts(mounted, lake):
    (lake / "f").write_bytes(b"a")
    with open(lake / "f", "rb", 0) as reader:
        for line in b"b", b"c":
            append(lake / "f", line)
            mounted.crash()
            mounted.start()
            os.posix_fadvise(reader.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert reader.read() == b"abc"


def test_a_removed_file_is_not_its_successor(lake, stored):
    (lake / "f").write_bytes(b"same")
    with open(lake / "f", "rb", 0) as reader:
        (lake / "f").unlink()
        (lake / "f").write_bytes(b"same")
        os.fchmod(reader.fileno(), 0o600)
        assert (os.fstat(reader.fileno()).st_nlink, (lake / "f").stat().st_mode & 0o777) == (0, 0o644)
        append(lake / "f", b"!")
        with open(f"/proc/self/fd/{reader.fileno()}", "rb") as again:
            assert (reader.read(), again.read(), stored()["f"]) == (b"same", b"same", b"same!")


@pytest.mark.parametrize("how", ["restart", "reload"])
def test_a_directory_belongs_to_the_store_that_it_was_opened_in(
        how, make_larder, origin, bucket, stored, tmp_path):
    def config(place):
        return (f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}/{place}"\n'
                'writable = true\nfreshness = "immutable"\n')

    for key in "one/d/x", "one/d/only", "two/d/x":
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key[:3].encode())
    node = make_larder({}, config=config("one"), fuse=tmp_path / "mnt")
    node.start()
    place, before = node.fuse / "lake/d", stored()
    assert (place / "x").read_bytes() == b"one"
    directory = os.open(place, os.O_RDONLY)
    try:
        (node.directory / "larder.toml").write_text(config("two"))
        node.cli(how)
        assert (os.listdir(place), (place / "x").read_bytes()) == (["x"], b"two")
        for call in (lambda: os.unlink("x", dir_fd=directory), lambda: os.listdir(directory),
                     lambda: os.open("y", os.O_CREAT | os.O_WRONLY, dir_fd=directory)):
            with pytest.raises(OSError, match="Stale"):
                call()
    finally:
        os.close(directory)
    assert stored() == before
