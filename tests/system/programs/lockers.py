# SPDX-License-Identifier: Apache-2.0
"""Programs that count under a lock: `lockers.py KIND DIRECTORY ROUNDS`. Each prints the values that it has committed."""

import fcntl
import mmap
import os
import pathlib
import sqlite3
import sys
import time


def flock(directory):
    while True:
        with open(os.open(directory / "counter", os.O_RDWR | os.O_CREAT), "r+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            value = int(file.read() or 0) + 1
            file.seek(0)
            file.truncate()
            file.write(str(value))
        yield value


def lockf(directory):
    """Never closes or syncs the file, and keeps its length."""
    descriptor = os.open(directory / "counter", os.O_RDWR | os.O_CREAT)
    while True:
        fcntl.lockf(descriptor, fcntl.LOCK_EX)
        value = int(os.pread(descriptor, 8, 0) or 0) + 1
        os.pwrite(descriptor, b"%8d" % value, 0)
        fcntl.lockf(descriptor, fcntl.LOCK_UN)
        yield value


def mapped(directory):
    descriptor = os.open(directory / "counter", os.O_RDWR | os.O_CREAT)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    os.ftruncate(descriptor, 8)
    memory = mmap.mmap(descriptor, 8)
    while True:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        value = int.from_bytes(memory[:]) + 1
        memory[:] = value.to_bytes(8)
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        yield value


def filelock(directory):
    from filelock import FileLock

    counter = directory / "counter"
    while True:
        with FileLock(directory / "guard"):
            value = int(counter.read_text()) + 1 if counter.exists() else 1
            (new := directory / f"new-{os.getpid()}").write_text(str(value))
            new.rename(counter)
        yield value


def sqlite(directory):
    database = sqlite3.connect(directory / "db", timeout=120, isolation_level=None)
    while True:
        database.execute("begin immediate")
        database.execute("create table if not exists rows(id integer primary key, filler)")
        value = database.execute("insert into rows(filler) values (randomblob(3000))").lastrowid
        database.execute("commit")
        yield value
        # SQLite does not queue for its lock, but polls every 100 ms. Without a pause, one writer can starve the others.
        time.sleep(0.1)


if __name__ == "__main__":
    for _, committed in zip(range(int(sys.argv[3])), globals()[sys.argv[1]](pathlib.Path(sys.argv[2])), strict=False):
        print(committed, flush=True)
