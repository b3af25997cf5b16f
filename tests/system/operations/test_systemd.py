# SPDX-License-Identifier: Apache-2.0
"""The packaged units under a real systemd, which is the first process of private namespaces.

It sees none of this machine's units, devices or temporary files, and can't change kernel settings.
"""

import contextlib
import os
import pathlib
import subprocess

import pytest
from support.harness import FULL, WAIT_S, until
from support.packages import packages  # noqa: F401

pytestmark = FULL

BOOT = """set -e; mount -t tmpfs none .; cd "$PWD"; ip link set lo up
for it in etc usr var; do mkdir $it $it.work; mount -t overlay -o lowerdir=/$it,upperdir=$it,workdir=$it.work none /$it; done
for it in run mnt dev; do mount -t tmpfs -o mode=755 none /$it; done
for it in "null 1 3" "zero 1 5" "random 1 8" "urandom 1 9" "fuse 10 229"; do set -- $it; mknod -m 666 /dev/$1 c $2 $3; done
mkdir /dev/pts /dev/shm; mount -t devpts -o newinstance none /dev/pts; ln -s pts/ptmx /dev/ptmx
mkdir -p /run/units /run/none /mnt/store; cp "$0" /run/larder.deb; cd /; mount -t tmpfs none /tmp
mount -o bind,ro /proc/sys /proc/sys; mount -t sysfs -o ro none /sys; mount -t cgroup2 none /sys/fs/cgroup
for it in sysinit basic network-online shutdown; do printf '[Unit]\\nDefaultDependencies=no\\n' >/run/units/$it.target; done
for it in larder larder-mount larder-keeper; do ln -s /usr/lib/systemd/system/$it.service /run/units; done
export container=test SYSTEMD_UNIT_PATH=/run/units SYSTEMD_GENERATOR_PATH=/run/none
exec /usr/lib/systemd/systemd --unit=basic.target --log-target=null"""

# Holds a file open for reading and one for writing while it runs its argument.
PROGRAM = """exec 3</mnt/larder/lake/a 4>/mnt/larder/lake/b; printf before >&4; {} 3<&- 4>&-
test "$(cat <&3)" = hello; printf after >&4; exec 4>&-; test "$(cat /mnt/store/b)" = beforeafter"""


@pytest.fixture
def group():
    """A new cgroup below that of the test."""
    mounts = [it.split() for it in pathlib.Path("/proc/mounts").read_text().splitlines()]
    root = next((it[1] for it in mounts if it[2] == "cgroup2"), None)
    if root is None or not os.access(root, os.W_OK) or not os.path.exists("/usr/lib/systemd/systemd"):
        pytest.skip("needs systemd and a writable cgroup2 hierarchy")
    own = pathlib.Path("/proc/self/cgroup").read_text().partition("0::")[2].strip()
    (made := pathlib.Path(f"{root}{own}/larder-test-{os.getpid()}")).mkdir()
    yield made
    until(lambda: "populated 0" in (made / "cgroup.events").read_text())
    for directory, _, _ in os.walk(made, topdown=False):
        os.rmdir(directory)


@pytest.fixture
def run(packages, group, tmp_path):  # noqa: F811
    """Runs a script on a machine that has the package installed and a mount configured."""
    environment = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/run"}
    namespaces = ["--mount", "--pid", "--net", "--ipc", "--uts", "--cgroup"]
    command = ["sh", "-c", f'echo $$ >{group}/cgroup.procs; exec "$@"', "-", "unshare", *namespaces, "--kill-child",
               "--mount-proc", "sh", "-c", BOOT, next(packages.glob("*.deb"))]
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL) as holder:
        children = pathlib.Path(f"/proc/{holder.pid}/task/{holder.pid}/children")

        def run(script, check=True):
            enter = ["nsenter", "--target", children.read_text().split()[0], *namespaces]
            done = subprocess.run([*enter, "sh", "-exc", script], env=environment, capture_output=True, text=True, timeout=4 * WAIT_S)
            assert done.returncode == 0 or not check, done.stdout + done.stderr
            return done.stdout.strip()

        try:
            until(lambda: children.read_text() and run("systemctl is-active basic.target", check=False) == "active")
            run("""dpkg -i /run/larder.deb; printf hello >/mnt/store/a; chown -R larder /mnt/store
                printf '[[mount]]\\nname = "lake"\\nuri = "file:///mnt/store"\\nwritable = true\\n' >>/etc/larder/larder.toml""")
            yield run
        finally:
            with contextlib.suppress(OSError):
                holder.kill()


def test_the_mount_survives_all_but_a_stop(run):
    pid = lambda: run("systemctl show --value -p MainPID larder-mount")
    run("systemctl start larder-mount; systemctl reload larder-mount")
    first = pid()
    run(PROGRAM.format("dpkg -i /run/larder.deb"))
    assert pid() == first and run(f"readlink /proc/{first}/exe") == "/usr/bin/larder"
    run(PROGRAM.format("systemctl restart larder-mount"))
    assert pid() != first
    run(PROGRAM.format("systemctl kill --signal=KILL larder-mount"))
    keeper = lambda: run("systemctl show --value -p MainPID larder-keeper")
    first = keeper()
    run(PROGRAM.format("systemctl reset-failed; systemctl restart larder-keeper larder-mount || true"))
    assert keeper() == first
    run("systemctl kill larder-keeper")
    until(lambda: keeper() != first and "/dev/fuse" in run(f"ls -l /proc/{keeper()}/fd", check=False))
    run(PROGRAM.format("systemctl restart larder-mount"))
    run("systemctl stop larder-mount")
    assert "/mnt/larder" not in run("cat /proc/self/mountinfo")
    until(lambda: run("systemctl is-active larder-keeper", check=False) == "inactive")
    assert "larder" not in run("cat /proc/[0-9]*/comm", check=False)


def test_an_upgrade_grants_what_shows_the_files_of_other_users(run):
    run("""sed -i 's/ CAP_SYS_PTRACE//' /usr/lib/systemd/system/larder-mount.service
        systemctl daemon-reload; systemctl start larder-mount""")
    may_trace = lambda: int(run("grep CapEff /proc/$(systemctl show --value -p MainPID larder-mount)/status").split()[1], 16) >> 19 & 1
    assert not may_trace()
    run(PROGRAM.format("dpkg -i /run/larder.deb"))
    assert may_trace()
    run("sh -c 'printf half; kill -9 $$' >/mnt/larder/lake/a || true")
    assert run("cat /mnt/larder/lake/a /mnt/store/a") == "hellohello"


def test_the_ports_stay_open_without_a_mount(run):
    run("""systemctl start larder
        bash -ec 'until [ -e /run/done ]; do : </dev/tcp/127.0.0.1/9710; sleep 0.01; done' & client=$!
        systemctl restart larder; larder restart; touch /run/done; wait $client; test "$(larder cat /lake/a)" = hello""")


def test_a_mount_unit_starts_and_stops_a_server_of_its_own(run):
    run("""printf '[Mount]\\nWhat=file:///mnt/store\\nWhere=/mnt/data\\nType=larder\\nOptions=rw,allow_other\\n' >/run/units/mnt-data.mount
        systemctl daemon-reload""")
    for text in ["first", "second"]:
        run(f"systemctl start mnt-data.mount; printf {text} >/mnt/data/b; systemctl daemon-reload")
        assert run("cat /mnt/data/a /mnt/store/b") == f"hello{text}"
        run("systemctl stop mnt-data.mount")
        assert "/mnt/data" not in run("cat /proc/self/mountinfo")
        until(lambda: "larder" not in run("cat /proc/[0-9]*/comm", check=False))
        assert run("systemctl is-failed mnt-data.mount", check=False) == "inactive"
