# SPDX-License-Identifier: Apache-2.0
"""What unchanged programs do to a directory: `programs.py WORKLOAD DIRECTORY [ARGUMENT...]`.

Prints the seconds that the workload has taken.
"""

import mmap
import os
import random
import shutil
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from multiprocessing import Pool
from pathlib import Path

PACKAGES = ["boto3", "botocore", "dateutil", "jmespath", "pip", "s3transfer", "urllib3"]
MIB, LARGE_MIB = 1 << 20, 512
# Half the latency of a distant store, in seconds.
WAIT_MIN = 0.01


@contextmanager
def timed(passes: int = 1) -> Iterator[None]:
    start = time.perf_counter()
    yield
    print((time.perf_counter() - start) / passes)


def files_below(top: Path) -> list[str]:
    files = [f"{directory}/{name}" for directory, _, names in os.walk(top) for name in names]
    assert files, f"{top} is empty"
    return files


def read_file(path: str) -> int:
    with open(path, "rb") as file:
        return len(file.read())


def make_tree(top: Path) -> None:
    """Copies boto3, pip and their dependencies. As after an upload, the bytecode is outdated."""
    installed = Path(sysconfig.get_path("purelib"))
    with timed():
        for name in PACKAGES:
            ignore = shutil.ignore_patterns("data")
            shutil.copytree(installed / name, top / name, ignore=ignore, copy_function=shutil.copyfile)
        shutil.copyfile(installed / "six.py", top / "six.py")


def unpack(top: Path, archive: str) -> None:
    top.mkdir()
    with timed():
        subprocess.run(["tar", "-xf", archive, "-C", top], check=True)


def stat_tree(top: Path) -> None:
    files = files_below(top)
    assert sum(map(os.path.getsize, files)) > 0
    with timed():
        for path in files * 5:
            os.stat(path)


def read_tree(top: Path) -> None:
    files = files_below(top)
    length = sum(map(read_file, files))
    with timed(passes=10):
        assert sum(map(read_file, files * 10)) == length * 10


def save(path: Path) -> None:
    block = os.urandom(MIB)
    with timed(), open(path, "wb", 0) as file:
        file.writelines(block for _ in range(LARGE_MIB))


def read_large(path: Path, order: str, place: str) -> None:
    """Opens and reads a file once. It is in memory, and on a mount it is cached."""
    buffer = mmap.mmap(-1, MIB)
    offsets = [4096 * it for it in random.Random(7).sample(range(LARGE_MIB * 256), 20_000)]
    # On a local disk, O_DIRECT would leave the memory.
    flags = os.O_DIRECT if (order, place) == ("direct", "mount") else 0
    with timed(), open(os.open(path, os.O_RDONLY | flags), "rb", 0) as file:
        if order == "random":
            assert all(len(os.pread(file.fileno(), 4096, it)) == 4096 for it in offsets)
        else:
            assert all(file.readinto(buffer) == MIB for _ in range(LARGE_MIB))
    if place == "mount":
        # The next round must not find the file in the pages of the mount.
        with open(path, "rb", 0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def epoch(top: Path, limit: str) -> None:
    """Prints the files per second of a shuffled epoch, or of its first `limit` seconds."""
    with Pool(4) as pool:
        start, count, files = time.perf_counter(), 0, files_below(top)
        random.Random(7).shuffle(files)
        for length in pool.imap_unordered(read_file, files, chunksize=32):
            assert length == 4096
            count += 1
            if time.perf_counter() > start + float(limit):
                break
        print(count / (time.perf_counter() - start))


def walk(top: Path, output: str) -> None:
    with timed():
        Path(output).write_text("\n".join(files_below(top)))


def paced_epoch(paths: Path, pause: str) -> None:
    """Prints the percentage of reads that waited for the store."""

    def has_waited(path: str) -> bool:
        start = time.perf_counter()
        assert read_file(path) > 0
        elapsed = time.perf_counter() - start
        time.sleep(float(pause))
        return elapsed >= WAIT_MIN

    files = paths.read_text().splitlines()
    random.Random(7).shuffle(files)
    with ThreadPoolExecutor(4) as pool:
        print(100 * sum(pool.map(has_waited, files)) / len(files))


def read_headers(top: Path, length: str) -> None:
    files = files_below(top)
    random.Random(7).shuffle(files)
    with timed():
        for path in files:
            with open(path, "rb", 0) as file:
                assert len(file.read(int(length))) == int(length)


def import_tree(top: Path) -> None:
    command = [sys.executable, "-BS", "-c", "import boto3, pip._internal.commands.install"]
    with timed():
        subprocess.run(command, env={"PYTHONPATH": str(top)}, check=True)


if __name__ == "__main__":
    workloads: list[Callable[..., None]] = [make_tree, unpack, stat_tree, read_tree, save, read_large, epoch, import_tree]
    workloads += [walk, paced_epoch, read_headers]
    {it.__name__: it for it in workloads}[sys.argv[1]](Path(sys.argv[2]), *sys.argv[3:])
