# SPDX-License-Identifier: Apache-2.0
"""A machine of a test's own: a host name, a table of mounts, and private /etc, /usr and /var."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile

import pytest

from support.harness import BINARIES, until

# The first line lets go of the mounts of other tests, which would otherwise not end with them. One that a
# test has covered can be reached only in the second round.
SET_UP = """set -e
for _ in 1 2; do awk '/ - fuse| - tmpfs cover |\\/dev\\/loop/ { print $5 }' /proc/self/mountinfo | sort -r | xargs -r umount -lci 2>/dev/null || true; done
mount -t tmpfs none .; cd "$PWD"; mount -t tmpfs none /run; mount -t tmpfs none /mnt
for it in etc usr var; do mkdir $it $it.work; mount -t overlay -o lowerdir=/$it,upperdir=$it,workdir=$it.work none /$it; done
mknod -m 666 fuse c 10 229; mount --bind fuse /dev/fuse; echo ready; exec cat"""
INSTALL = """touch /usr/bin/larder; mount --bind {binary} /usr/bin/larder
ln -s ../bin/larder /usr/sbin/mount.larder; ln -s ../bin/larder /usr/sbin/umount.larder"""
NOBODY = 65534


class Host:
    def __init__(self, layers):
        command = ["unshare", "--mount", "--uts", "sh", "-c", SET_UP]
        self.holder = subprocess.Popen(command, cwd=layers, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.holder.stdout.readline() == b"ready\n"
        self.enter = ["nsenter", "--mount", "--uts", "--target", str(self.holder.pid)]
        self.root = pathlib.Path(f"/proc/{self.holder.pid}/root")
        self.environment = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/run", "AWS_EC2_METADATA_DISABLED": "true"}

    def attempt(self, script, user=0):
        """Runs a shell script in the home directory, and stops at its first failure."""
        become = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"] if user else []
        command = [*self.enter, *become, "sh", "-ec", f"cd; {script}"]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=120)

    def run(self, script, user=0):
        done = self.attempt(script, user)
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    def processes(self):
        """The command lines of all that runs here, by process id."""
        own, found = os.readlink(f"/proc/{self.holder.pid}/ns/mnt"), {}
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.readlink(process / "ns/mnt") == own and int(process.name) != self.holder.pid:
                    found[int(process.name)] = (process / "cmdline").read_text().split("\0")
        return found

    def servers(self):
        return [pid for pid, words in self.processes().items() if "up" in words]

    def close(self):
        def is_empty():
            for pid in (left := self.processes()):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not left

        until(is_empty)
        self.holder.communicate()


@pytest.fixture
def make_host(origin, proxy, tmp_path_factory):
    """A factory of machines with Larder installed. They share a home, which belongs to `NOBODY`."""
    home, made = pathlib.Path(tempfile.mkdtemp(prefix="home-")), []
    os.chown(home, NOBODY, NOBODY)

    def make(name="host"):
        made.append(host := Host(tmp_path_factory.mktemp("layers")))
        host.home = home
        host.environment |= {"HOME": str(home), "AWS_ENDPOINT_URL": proxy.url, **origin.environment()}
        host.run(INSTALL.format(binary=BINARIES / "larder"))
        host.run(f"echo {name} >/proc/sys/kernel/hostname; echo {os.urandom(16).hex()} >/etc/machine-id")
        return host

    yield make
    for host in made:
        host.close()
    shutil.rmtree(home)


@pytest.fixture
def host(make_host):
    return make_host()
