# SPDX-License-Identifier: Apache-2.0
"""The mount's guarantees with the rights of `larder-mount.service`, and with less access to /proc.

Larder has a user of its own here, so all programs are another user's. The imported tests run again
with the fixtures of this module.
"""
# ruff: noqa: F401, F811

import fcntl
import mmap
import os
import pathlib
import stat
import subprocess
import tempfile

import pytest
from cluster import test_cluster_locks as locks
from cluster.test_cluster_locks import lakes, nodes, spawn
from mount.test_mount_killed import test_only_what_was_closed_or_synced_takes_the_place_of_a_file
from mount.test_mount_rewrites import (
    FORMER,
    KILLED,
    UPLOADED,
    kept,
    put,
    run,
    test_a_killed_rewrite_is_kept_aside,
    test_everything_else_is_uploaded,
)
from mount.test_mount_writes import test_of_two_nodes_one_wins, test_the_store_has_what_is_closed
from support.harness import BINARIES, FULL, WAIT_S, until
from support.units import service, with_rights_of

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")

SERVICE_USER = 4320
UNIT = with_rights_of(service("larder-mount"), SERVICE_USER)
NO_TRACING = with_rights_of(service("larder-mount"), SERVICE_USER, without="CAP_SYS_PTRACE")
HIDEPID = ["sh", "-ec", 'mount -t proc -o hidepid=2 proc /proc; exec "$@"', "-"]
SETUPS = {
    "unit": UNIT,
    "unit-hidepid": [*HIDEPID, *UNIT],
    "no-tracing": NO_TRACING,
    "no-tracing-hidepid": [*HIDEPID, *NO_TRACING],
    "container": ["unshare", "--pid", "--kill-child", "sh", "-ec", 'mount -t proc proc /proc; exec "$@"', "-"],
}
# Gives the server a /dev/fuse with the mode that distributions set, and a /proc that it may replace.
OWN_MOUNTS = ["unshare", "--mount", "--propagation=unchanged", "sh", "-ec",
              'mount --make-rprivate /dev; mount --make-rprivate /proc; mount --bind "$0" /dev/fuse; exec "$@"']


@pytest.fixture
def rights():
    """The name of the setup, unless a test has it as a parameter."""
    return "unit"


@pytest.fixture
def tmp_path():
    """A directory that all users can reach, and through which the server's mount leaves its namespace."""
    with tempfile.TemporaryDirectory(prefix="larder-unit-") as name:
        os.chmod(name, 0o755)
        subprocess.run(["mount", "--bind", "--make-shared", "-o", "dev", name, name], check=True)
        yield pathlib.Path(name)
        subprocess.run(["umount", "--lazy", name], check=True)


@pytest.fixture
def make_larder(make_larder, tmp_path, rights):
    os.mknod(device := tmp_path / "fuse", stat.S_IFCHR, os.stat("/dev/fuse").st_rdev)
    device.chmod(0o666)
    (binary := tmp_path / "larder").touch()
    subprocess.run(["mount", "--bind", BINARIES / "larder", binary], check=True)

    def make(mounts, config="", **options):
        larder = make_larder(mounts, config=config + "\n[fuse]\nallow_other = true\n", binary=binary,
                             prefix=[*OWN_MOUNTS, device, *SETUPS[rights]], **options)
        larder.environment["HOME"] = str(larder.directory)
        for directory in (larder.directory, larder.fuse or larder.directory / "mnt"):
            directory.mkdir(exist_ok=True)
            os.chown(directory, SERVICE_USER, SERVICE_USER)
        return larder

    return make


def warnings(larder):
    """What the log and `doctor` say about programs that Larder can't see."""
    texts = [larder.log.read_text(), larder.cli("doctor", check=False).stdout]
    return ["\n".join(line for line in it.splitlines() if "can't see" in line) for it in texts]


@pytest.mark.parametrize("rights", ["unit-hidepid", "no-tracing"])
def test_a_killed_redirection_of_another_user_replaces_nothing(mounted, lake, put, stored, rights):
    put("last.pt")
    (lake / "last.pt").chmod(0o666)
    script = "{ echo half; echo closes a duplicate >&2; kill -9 $$; } > last.pt"
    subprocess.run(["bash", "-c", script], cwd=lake, user=4321, group=4321, timeout=WAIT_S)
    until(lambda: kept(mounted) or stored() != {"last.pt": FORMER})
    assert (stored(), kept(mounted)) == ({"last.pt": FORMER}, {"last.pt": b"half\n"})
    assert ["CAP_SYS_PTRACE" in it for it in warnings(mounted)] == [rights == "no-tracing"] * 2


@pytest.mark.parametrize("rights", ["no-tracing"])
def test_unreadable_descriptors_count_as_open(mounted, lake, put, stored):
    killed = ["after-a-child", "after-its-writer", "mmap", "parent-closes-first", "parent-closes-last", "sh", "bash"]
    # "mmap-closed" is killed while its release is on its way, and so may be kept aside.
    finished = ["script", "continued", "worker-lives"]
    put(*killed, *finished, "plain")
    (lake / "plain").write_bytes(b"whole")
    assert stored("plain") == {"plain": b"whole"}
    for name in killed:
        run(KILLED[name], lake / name)
        until(lambda name=name: name in kept(mounted) or stored(name)[name] != FORMER)
        assert stored(name)[name] == FORMER, name
    for name in finished:
        run(UPLOADED[name][0], lake / name)
        until(lambda name=name: stored(name)[name] == UPLOADED[name][1])


@pytest.mark.parametrize("rights", ["no-tracing"])
def test_an_unlock_waits_for_the_upload_that_a_close_has_left(make_cluster, put, stored, proxy):
    put("result", "lock")
    lake = make_cluster(1, mounted=True, writable=["lake"]).nodes[0].fuse / "lake"
    proxy.faults({"match": {"method": "PUT", "path_contains": "result"}, "action": {"delay": {"ms": 1500}}})
    script = "exec 9<lock; flock 9; /bin/echo new > result; flock -u 9"
    subprocess.run(["bash", "-ec", script], cwd=lake, check=True, timeout=WAIT_S)
    assert stored("result") == {"result": b"new\n"}


@pytest.mark.parametrize(("rights", "cause"), [("no-tracing-hidepid", "hidepid"), ("container", "PID namespace")])
def test_startup_and_doctor_warn_of_hidden_programs(mounted, lake, put, stored, cause):
    try:
        assert all(cause in it and "partial file" in it for it in warnings(mounted))
        put("file")
        subprocess.run(["sh", "-c", "echo whole > file"], cwd=lake, check=True, timeout=WAIT_S)
        assert stored("file") == {"file": b"whole\n"}
        mounted.wait_for_log("has rewritten a file")
    finally:
        mounted.crash()  # `unshare` ignores SIGTERM.


@pytest.mark.parametrize("rights", ["no-tracing-hidepid"])
def test_an_unlock_saves_the_mapping_of_a_hidden_program(make_cluster, put, stored):
    put("file")
    lake = make_cluster(1, mounted=True, writable=["lake"]).nodes[0].fuse / "lake"
    with open(lake / "file", "r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
        fcntl.flock(file, fcntl.LOCK_EX)
        pages[:3] = b"new"
        fcntl.flock(file, fcntl.LOCK_UN)
        assert stored("file") == {"file": b"new" + FORMER[3:]}


@FULL
@pytest.mark.parametrize("rights", ["unit", "no-tracing-hidepid"])
def test_the_children_of_a_lapsed_holder_replace_nothing(nodes, lakes, spawn, stored):
    locks.test_a_program_whose_lock_has_lapsed_replaces_nothing(nodes, lakes, spawn, stored)
