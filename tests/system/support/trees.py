# SPDX-License-Identifier: Apache-2.0
"""Seeded files, as dictionaries from name to content."""

import random

KIB, MIB = 1 << 10, 1 << 20


def noise(length, seed=0):
    return random.Random(length + seed).randbytes(length)


def files_of(sizes):
    """The first one shows Larder whether the store knows checksums."""
    return {"0-first": b"x"} | {f"of-{size}": noise(size) for size in sizes}


def write_tree(top, files):
    for name, content in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(content)
    return top


def read_tree(top):
    return {str(it.relative_to(top)): it.read_bytes() for it in top.rglob("*") if it.is_file()}


def differing(one, other):
    """Names only, for a failure must not print megabytes."""
    return sorted(name for name in one.keys() | other.keys() if one.get(name) != other.get(name))
