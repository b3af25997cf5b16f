# SPDX-License-Identifier: Apache-2.0
"""Programs that use a mount until a file appears, and verify every byte that they read.

`mount_load.py NAME MOUNT SOURCE STOP` runs one of them. MOUNT has the files of `fill_source` in
`data`. It prints `ready` after its first round, and touches `NAME.progress` beside STOP after each
later one. At the end it prints its rounds and the checksums of the files that it leaves, by key.
Any error ends it.
"""

import hashlib
import json
import mmap
import os
import pathlib
import random
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator

MIB = 1 << 20
BLOCK = 64 << 10
LARGE = ("buffered", "direct", "mapped", "passthrough")


def fill_source(source: pathlib.Path) -> None:
    """Creates the files that the programs read, and an archive of some."""
    for at in range(12):
        path = source / "data" / "tree" / f"d{at % 3}" / f"e{at % 2}" / f"f{at}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(300 * at))
    for name in LARGE:
        (source / "data" / name).write_bytes(os.urandom(4 * MIB))
    with tarfile.open(source / "tree.tar", "w") as archive:
        archive.add(source / "data" / "tree", "tree")
        link = tarfile.TarInfo("tree/link")
        link.type, link.linkname = tarfile.SYMTYPE, "d0/e0/f6"
        archive.addfile(link)


def checksum(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def files_below(directory: pathlib.Path) -> dict[str, bytes]:
    """Unlike `rglob`, this hides no error."""
    found = {}
    for entry in list(os.scandir(directory)):
        if entry.is_dir():
            below = files_below(pathlib.Path(entry.path))
            found |= {f"{entry.name}/{name}": content for name, content in below.items()}
        elif not entry.is_symlink():
            found[entry.name] = pathlib.Path(entry.path).read_bytes()
    return found


class Programs:
    """Each public method is a program. After each round it yields the files that it leaves."""

    def __init__(self, mount: pathlib.Path, source: pathlib.Path) -> None:
        self.mount, self.source = mount, source

    def _large(self, name: str) -> tuple[pathlib.Path, bytes]:
        return self.mount / "data" / name, (self.source / "data" / name).read_bytes()

    def buffered(self) -> Iterator[dict[str, bytes]]:
        path, content = self._large("buffered")
        held = os.open(path, os.O_RDONLY)
        while True:
            at = random.randrange(len(content) - BLOCK)
            os.posix_fadvise(held, 0, 0, os.POSIX_FADV_DONTNEED)
            assert os.pread(held, BLOCK, at) == content[at:at + BLOCK]
            assert os.fstat(held).st_size == len(content)
            yield {}

    def direct(self) -> Iterator[dict[str, bytes]]:
        path, content = self._large("direct")
        held, aligned = os.open(path, os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, BLOCK)
        while True:
            at = random.randrange(len(content) // BLOCK) * BLOCK
            assert os.preadv(held, [aligned], at) == BLOCK
            assert aligned[:] == content[at:at + BLOCK]
            yield {}

    def mapped(self) -> Iterator[dict[str, bytes]]:
        path, content = self._large("mapped")
        held = os.open(path, os.O_RDONLY)
        mapping = mmap.mmap(held, 0, prot=mmap.PROT_READ)
        mapping.madvise(mmap.MADV_RANDOM)
        while True:
            at = random.randrange(len(content) - 9000)
            mapping.madvise(mmap.MADV_DONTNEED)
            os.posix_fadvise(held, 0, 0, os.POSIX_FADV_DONTNEED)
            assert mapping[at:at + 9000] == content[at:at + 9000]
            yield {}

    def passthrough(self) -> Iterator[dict[str, bytes]]:
        """Its opens overlap most of the time, but now and then the last one is closed."""
        path, content = self._large("passthrough")
        path = path.parents[2] / "twin/data" / path.name
        held: list[int] = []
        while True:
            held.append(os.open(path, os.O_RDONLY))
            for file in held:
                at = random.randrange(len(content) - BLOCK)
                assert os.pread(file, BLOCK, at) == content[at:at + BLOCK]
            while held and random.random() < 0.6:
                os.close(held.pop(random.randrange(len(held))))
            yield {}

    def find(self) -> Iterator[dict[str, bytes]]:
        def run(root: pathlib.Path) -> list[bytes]:
            command = ["find", root / "data", "-type", "f", "-printf", "%P %s\n"]
            return sorted(subprocess.check_output(command).splitlines())

        expected = run(self.source)
        while True:
            assert run(self.mount) == expected
            yield {}

    def shell(self) -> Iterator[dict[str, bytes]]:
        """One shell that stays in its directory, and reads and appends by relative paths."""
        (self.mount / "shell").mkdir()
        script = "while read -r n; do echo $n >> log; cat log ../data/tree/d1/e1/f1 | sha256sum; done"
        shell = subprocess.Popen(["bash", "-eo", "pipefail", "-c", script], text=True, bufsize=1,
                                 cwd=self.mount / "shell",
                                 stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        log, other = b"", (self.source / "data/tree/d1/e1/f1").read_bytes()
        while True:
            print(len(log), file=shell.stdin)
            log += b"%d\n" % len(log)
            assert shell.stdout.readline()[:64] == checksum(log + other)
            yield {"shell/log": log}

    def tar(self) -> Iterator[dict[str, bytes]]:
        """Extracts a tree, renames it, and removes it in the next round."""
        expected, place = files_below(self.source / "data" / "tree"), self.mount / "tar"
        while True:
            place.mkdir()
            subprocess.run(["tar", "xf", self.source / "tree.tar", "-C", place], check=True)
            assert os.readlink(place / "tree" / "link") == "d0/e0/f6"
            os.rename(place / "tree", place / "moved")
            assert (names := os.listdir(place)) == ["moved"], names
            assert files_below(place / "moved") == expected
            link = {"tar/moved/link": b"d0/e0/f6"}
            yield link | {f"tar/moved/{name}": content for name, content in expected.items()}
            shutil.rmtree(place)

    def renames(self) -> Iterator[dict[str, bytes]]:
        """Replaces a file that it is reading, and moves it with `mv`, which refuses to replace."""
        place = self.mount / "renames"
        place.mkdir()
        (place / "file").write_bytes(content := b"first")
        while True:
            with open(place / "file", "rb", buffering=0) as old:
                with open(place / "new", "xb") as new:
                    new.write(replacement := os.urandom(random.randrange(1, BLOCK)))
                os.rename(place / "new", place / "file")
                assert old.read() == content
            content = replacement
            subprocess.run(["mv", place / "file", place / "away"], check=True)
            assert files_below(place) == {"away": content}
            os.rename(place / "away", place / "file")
            os.mkdir(place / "lock")
            os.rmdir(place / "lock")
            yield {"renames/file": content}

    def writer(self) -> Iterator[dict[str, bytes]]:
        """Keeps three files open throughout: one appended to and renamed, one unlinked, one mapped."""
        place, flags = self.mount / "writer", os.O_RDWR | os.O_CREAT | os.O_EXCL
        place.mkdir()
        name, log, model = "log-0", b"", bytearray(4 * BLOCK)
        appended = os.open(place / name, flags | os.O_APPEND)
        unlinked, mapped = os.open(place / "gone", flags), os.open(place / "mapped", flags)
        os.unlink(place / "gone")
        for file in (unlinked, mapped):
            os.ftruncate(file, len(model))
        mapping = mmap.mmap(mapped, len(model))
        while True:
            piece, at = os.urandom(100), random.randrange(len(model) - 100)
            log += piece
            model[at:at + 100] = mapping[at:at + 100] = piece
            assert os.write(appended, piece) == os.pwrite(unlinked, piece, at) == 100
            if random.random() < 0.05:
                os.fsync(random.choice([appended, mapped]))
            if random.random() < 0.03:
                os.rename(place / name, place / (name := f"log-{len(log)}"))
            for file, content in ((appended, log), (unlinked, model)):
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
                assert os.pread(file, len(content) + 1, 0) == content
            yield {f"writer/{name}": log, "writer/mapped": model}


NAMES = [name for name in vars(Programs) if not name.startswith("_")]


def main() -> None:
    name, (mount, source, stop) = sys.argv[1], map(pathlib.Path, sys.argv[2:])
    program = getattr(Programs(mount, source), name)()
    left, rounds = next(program), 0
    print("ready", flush=True)
    while not stop.exists():
        time.sleep(0.01)
        left, rounds = next(program), rounds + 1
        stop.with_name(f"{name}.progress").touch()
    print(json.dumps({"rounds": rounds, "left": {key: checksum(it) for key, it in left.items()}}))


if __name__ == "__main__":
    main()
