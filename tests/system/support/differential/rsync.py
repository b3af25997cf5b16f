# SPDX-License-Identifier: Apache-2.0
"""A second opinion on copies between directories: real rsync, on a clone of the destination."""

import os
import shutil
import subprocess

from .patterns import YES, is_copied, is_removed
from .places import TIMEOUT_S, Directory
from .verdict import Violation
from .world import FILE, Edit, below, files_below, is_protected


def is_comparable(command, expected):
    """Whether rsync has options that mean the same."""
    if command.verb not in ("sync", "cp", "mv") or expected.exit != "must succeed":
        return False
    if command.source.is_bucket or command.destination.is_bucket:
        return False
    patterns = command.include + command.exclude
    return not (
        command.dry_run or command.has_size_filter
        or any(it.startswith("./") or "{" in it or "\\" in it for it in patterns)
        or any(it.endswith("/*") for it in command.exclude)
    )


def run(root, world, command):
    """The files that rsync leaves at the destination, or None if it fails."""
    scratch = Directory(f"{root}rsync/")
    os.makedirs(f"{scratch.root}to")
    for name, entry in below(world, command.destination.key).items():
        scratch.apply(Edit(f"to/{name}", entry))
    arguments = ["--recursive", "--checksum", "--perms", "-l" if command.keeps_links else "-L"]
    arguments += ["--delete"] * command.delete + [f"--exclude={it}" for it in command.exclude]
    if command.include:
        arguments += [f"--include={it}{'**' * it.endswith('/')}" for it in command.include]
        arguments += ["--include=*/", "--exclude=*"]
    try:
        done = subprocess.run(
            ["rsync", *arguments, root + command.source.key, f"{scratch.root}to/"],
            capture_output=True, timeout=TIMEOUT_S,
        )
        return None if done.returncode else files_below(scratch.read("to/"), "to/")
    finally:
        shutil.rmtree(scratch.root)


def compare(command, by_rsync, before, after):
    key = command.destination.key
    old_files, by_larder = files_below(before, key), files_below(after, key)
    for name in sorted({*by_rsync, *by_larder}):
        old, ours, theirs = old_files.get(name), by_larder.get(name), by_rsync.get(name)
        if is_protected(name) or (ours == old and is_spared(command, name, old, theirs)):
            continue
        # Larder narrows the mode of a replacement; the model checks that.
        has_mode = old is None or old.kind != FILE
        if len({it and (it.kind, it.data, has_mode and it.mode) for it in (ours, theirs)}) > 1:
            yield Violation("rsync disagrees", f"{key + name!r} is {ours}, with rsync {theirs}")


def is_spared(command, name, old, theirs):
    """Larder's removals read excludes more widely than rsync does."""
    if theirs is None:
        return is_removed(command, name, old) != YES
    is_wide = is_copied(command, name, theirs) != is_removed(command, name, theirs)
    return command.verb == "mv" and is_wide
