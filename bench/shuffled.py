# SPDX-License-Identifier: Apache-2.0
"""Reads small files in random order, as a data loader does, for `bench warm-mount` and `cached-reads`.

    shuffled.py DIRECTORY COUNT SIZE SECONDS [keep | drop]

The files are named 00000, 00001 and so on. A first pass fills the caches for at most SECONDS. A
second pass reads the same files in another order, and prints its microseconds for each file. With
`drop`, the kernel drops their pages before it.
"""

import os
import random
import sys
import time


def read(paths: list[str], size: int, seconds: float) -> list[str]:
    """Returns the files that were read in time."""
    deadline = time.monotonic() + seconds
    for count, path in enumerate(paths):
        if count % 64 == 63 and time.monotonic() > deadline:
            return paths[:count]
        with open(path, "rb") as file:
            if len(file.read()) != size:
                sys.exit(f"{path} is incomplete")
    return paths


def main(directory: str, count: int, size: int, seconds: float, pages: str = "keep") -> None:
    order = random.Random(1)
    paths = read([f"{directory}/{it:05}" for it in order.sample(range(count), count)], size, seconds)
    if pages == "drop":
        for path in paths:
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    order.shuffle(paths)
    start = time.monotonic()
    read(paths, size, float("inf"))
    print((time.monotonic() - start) / len(paths) * 1e6)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4]), *sys.argv[5:])
