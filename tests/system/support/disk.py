# SPDX-License-Identifier: Apache-2.0
"""A small disk that can be full, read-only, broken or stuck: a file system on a loop device, which
needs root."""

import contextlib
import ctypes
import os
import pathlib
import subprocess

from support.harness import pidfd_open

SIZE = 64 << 20
EXT4 = ["mkfs.ext4", "-q", "-F", "-m", "0", "-E", "nodiscard"]


class Disk:
    """A file system of its own on a loop device."""

    def __init__(self, directory, size=SIZE, make=EXT4, options="loop,errors=remount-ro"):
        self.size, self.how, self.options = size, make, options
        self.image, self.path = directory / "disk.img", directory / "disk"
        self.path.mkdir()
        self.make()

    def make(self):
        with open(self.image, "wb") as image:
            image.truncate(self.size)
        self.run(*self.how, self.image)
        self.run("mount", "-o", self.options, self.image, self.path)

    def run(self, *command):
        subprocess.run(command, check=True, timeout=60, capture_output=True)

    def remount(self, how):
        self.run("mount", "-o", f"remount,{how}", self.path)

    def unmount(self, *how):
        self.run("umount", *how, self.path)

    def used(self):
        """Bytes in use, with all that was written on the disk."""
        self.run("sync", "--file-system", self.path)
        room = os.statvfs(self.path)
        return (room.f_blocks - room.f_bfree) * room.f_frsize

    def leave_room(self, size):
        """Somebody else takes all of it but so much."""
        other, block = self.path / "somebody-else", 4096
        other.unlink(missing_ok=True)
        os.sync()
        room = os.statvfs(self.path)
        taken = room.f_bavail * room.f_frsize - size
        with open(other, "wb") as file:
            os.posix_fallocate(file.fileno(), 0, taken // block * block)

    @contextlib.contextmanager
    def stuck(self):
        """Whoever writes there waits."""
        self.run("fsfreeze", "--freeze", self.path)
        try:
            yield
        finally:
            self.run("fsfreeze", "--unfreeze", self.path)

    @contextlib.contextmanager
    def dead(self, process):
        """Nothing that `process` reads there comes, nor does it keep in memory what it has mapped."""
        group = pathlib.Path("/sys/fs/cgroup/blkio") / f"larder-{process.pid}"
        group.mkdir()
        device = os.stat(self.path).st_dev
        throttles = [group / f"blkio.throttle.{way}_bps_device" for way in ("read", "write")]
        try:
            (group / "cgroup.procs").write_text(str(process.pid))
            for throttle in throttles:
                throttle.write_text(f"{os.major(device)}:{os.minor(device)} 1")
            self.page_out(process)
            yield
        finally:
            for throttle in throttles:
                throttle.write_text(f"{os.major(device)}:{os.minor(device)} 0")
            (group.parent / "cgroup.procs").write_text(str(process.pid))
            group.rmdir()

    def page_out(self, process):
        """Drops what the process has mapped of files there from memory."""
        maps = pathlib.Path(f"/proc/{process.pid}/maps").read_text().splitlines()
        ranges = [line.split()[0].split("-") for line in maps if f" {self.path}/" in line]
        handle = pidfd_open(process.pid)
        try:
            for start, end in ranges:
                start, end = int(start, 16), int(end, 16)
                part = (ctypes.c_size_t * 2)(start, end - start)
                # process_madvise(2) with MADV_PAGEOUT.
                ctypes.CDLL(None).syscall(440, handle, part, 1, 21, 0)
        finally:
            os.close(handle)

    def cut(self):
        """The device ends early now: whatever lies behind answers with I/O errors."""
        listed = subprocess.run(["losetup", "--noheadings", "--output", "NAME", "-j", self.image],
                                check=True, timeout=60, capture_output=True, text=True)
        os.truncate(self.image, 1 << 20)
        self.run("losetup", "--set-capacity", listed.stdout.strip())
