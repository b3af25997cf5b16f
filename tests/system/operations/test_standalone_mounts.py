# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""A bucket at a path: by mount(8) and fstab, and by `larder mount` for a user without root."""

import os
import signal
import sys
import threading

import pytest
from support.harness import ROOT, free_port, until
from support.hosts import NOBODY, host, make_host  # noqa: F401

MOUNT_FAILURE = 32


@pytest.fixture
def uri(host, origin, bucket):
    host.run("mkdir /mnt/data")
    for key in ["train/a.txt", "train/old/keep/b.txt", "train/old/c.txt", "other/d.txt"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    return f"s3://{bucket}/train"


@pytest.mark.parametrize("kind", ["larder", "fuse.larder"])
def test_fstab_puts_the_files_at_the_mount_point(host, uri, stored, kind):
    options = "_netdev,nofail,noatime,x-systemd.automount,allow_other,uid=1234,gid=99,noexec"
    host.run(f"echo '{uri} /mnt/data {kind} {options} 0 0' >/etc/fstab")
    assert host.run("mount -a; mount -a; ls /mnt/data") == "a.txt\nold\n"
    assert host.run("findmnt -no SOURCE /mnt/data; stat -c %u:%g /mnt/data") == f"{uri}\n1234:99\n"
    host.environment["HOME"] = "/mnt/data"
    host.run("cp /bin/true new; mkdir d; mv new a.txt d; ! d/new 2>/dev/null; rm d/new; mv d/a.txt b.txt; rmdir d", 1234)
    assert host.run("cat b.txt; ls", 1234) == "train/a.txtb.txt\nold\n"
    host.environment["HOME"] = "/"
    host.run("umount /mnt/data; mount /mnt/data; test -s /mnt/data/b.txt; umount /mnt/data")
    until(lambda: host.processes() == {})
    assert stored()["train/b.txt"] == b"train/a.txt" and "train/a.txt" not in stored()


def test_a_user_mounts_two_stores_and_commands_find_their_servers(host, uri, bucket, stored):
    host.run(f"mkdir one 'my, two'; larder mount {uri} one; larder mount s3://{bucket}/other 'my, two' -o ro", NOBODY)
    assert host.run("cat one/a.txt my*/d.txt; ! touch my*/new 2>/dev/null", NOBODY) == "train/a.txtother/d.txt"
    assert host.run("larder cat ./one/a.txt; cd my*; larder cat d.txt", NOBODY) == "train/a.txtother/d.txt"
    assert uri in host.run("larder --state one mount list", NOBODY)
    again = host.attempt(f"larder mount {uri} one", NOBODY)
    assert again.returncode == 7 and "already mounted" in again.stderr
    host.run("larder stop one; fusermount3 -u my*", NOBODY)
    until(lambda: host.processes() == {})


@pytest.mark.parametrize("exclude", ["~/one/old/keep/", "one/old/keep/"])
def test_a_removal_spares_what_is_excluded_by_its_local_path(host, uri, stored, exclude):
    host.run(f"mkdir one; larder mount {uri} one; larder rm -r ~/one/old --exclude {exclude}", NOBODY)
    assert [it for it in stored() if it.startswith("train/old/")] == ["train/old/keep/b.txt"]


@pytest.mark.parametrize("options", ["write_back", "write_back,_netdev"])
def test_umount_waits_for_write_back(host, uri, proxy, stored, options):
    host.run(f"mount -t larder -o {options} {uri} /mnt/data")
    proxy.faults({"match": {"method": "PUT", "path_contains": "result"}, "action": {"status": {"code": 403}}})
    # A close waits for the store until that has passed its probe.
    until(lambda: host.attempt("cp /etc/machine-id /mnt/data/result").returncode == 0)
    refused = host.attempt("umount /mnt/data")
    assert refused.returncode == MOUNT_FAILURE and "stays mounted" in refused.stderr
    proxy.faults()
    host.run("umount /mnt/data")
    assert "train/result" in stored()


def test_umount_unmounts_but_fails_while_a_file_is_set_aside(host, uri):
    host.run(f"mount -t larder {uri} /mnt/data; sh -c 'exec >/mnt/data/a.txt; echo half; kill -9 $$' || true")
    until(lambda: "/data/a.txt was not uploaded" in host.attempt("larder --state /mnt/data status --verbose").stdout)
    failed = host.attempt("umount /mnt/data")
    assert failed.returncode == MOUNT_FAILURE and "/data/a.txt was not uploaded" in failed.stderr
    host.run("! grep fuse.larder /proc/self/mountinfo")


def test_open_files_survive_a_restart_and_crashes(host, uri):
    host.run(f"mount -t larder {uri} /mnt/data")
    with open(host.root / "mnt/data/a.txt", "rb", buffering=0) as file:
        assert "mount was kept" in host.run("larder --state /mnt/data restart")
        for name in "xyz":
            [server] = host.servers()
            os.kill(server, signal.SIGKILL)
            host.run(f"echo {name} >/mnt/data/{name}")
        assert file.read() == b"train/a.txt"
    assert host.run("cat /mnt/data/?; grep -c fuse.larder /proc/self/mountinfo") == "x\ny\nz\n1\n"
    assert host.run("grep -c 'has died; starting it again' /var/lib/larder-mounts/*/output.log") == "3\n"


@pytest.mark.parametrize("command", ["umount --no-canonicalize", "larder stop", "larder stop --force"])
def test_a_stop_just_after_a_crash_leaves_nothing_running(host, uri, stored, command):
    host.run(f"mount -t larder -o write_back {uri} /mnt/data; echo queued >/mnt/data/new")
    os.kill(host.servers()[0], signal.SIGKILL)
    until(lambda: "has died" in host.run("cat /var/lib/larder-mounts/*/output.log"))
    host.run(f"{command} /mnt/data; ! grep fuse.larder /proc/self/mountinfo")
    until(lambda: host.processes() == {})
    assert stored()["train/new"] == b"queued\n"


def test_programs_get_an_error_if_each_start_fails(host, uri):
    host.run(f"touch /run/more.toml; mount -t larder -o config=/run/more.toml {uri} /mnt/data")
    kill_without_successor(host)
    assert host.attempt("timeout 60 cat /mnt/data/old/c.txt").returncode == 1
    log = host.run("cat /var/lib/larder-mounts/*/output.log")
    assert "failed to read configuration file" in log and "starting no more" in log
    until(lambda: host.processes() == {})


def kill_without_successor(host):
    """Each server that the keeper starts fails, because its configuration is gone."""
    host.run("rm /run/more.toml /var/lib/larder-mounts/*/applied-config.json")
    os.kill(host.servers()[0], signal.SIGKILL)


def test_a_mount_replaces_a_server_that_is_still_dying(host, uri):
    """The socket of a killed server accepts connections until its last thread has exited."""
    host.run(f"touch /run/more.toml; mount -t larder -o config=/run/more.toml {uri} /mnt/data")
    os.kill(host.servers()[0], signal.SIGSTOP)
    threading.Timer(1, kill_without_successor, [host]).start()
    assert host.attempt(f"larder mount {uri} /mnt/data; ls /mnt/data").stdout == "a.txt\nold\n"


def test_noexec_applies_to_a_mount_that_follows_a_crash(host, uri):
    host.run(f"touch /run/more.toml; mount -t larder -o config=/run/more.toml {uri} /mnt/data")
    host.run("cp /bin/true /mnt/data; /mnt/data/true")
    kill_without_successor(host)
    host.run(f"mount -t larder -o noexec {uri} /mnt/data")
    assert "Permission denied" in host.attempt("/mnt/data/true").stderr


def test_commands_and_python_find_the_only_mount(host, uri):
    host.environment |= {"PYTHONPATH": str(ROOT / "python/src"), "PYTHONDONTWRITEBYTECODE": "1"}
    python = f"""{sys.executable} -c 'import larder; print(bytes(larder.Client().read("/data/a.txt")).decode())'"""
    host.run(f"mkdir /mnt/two; mount -t larder -o cache=200MiB {uri.replace('s3:', 's3a:')} /mnt/data")
    assert "200 MiB" in host.run("larder cache list") and host.run(f"ls; {python}") == "train/a.txt\n"
    host.run(f"mount -t larder {uri}/old /mnt/two")
    assert host.attempt("larder stop").returncode and "no Larder is running" in host.attempt(python).stderr
    assert host.run(f"LARDER_STATE=/mnt/data {python}; cd /mnt/data; {python}") == "train/a.txt\n" * 2


def test_a_mistyped_prefix_gets_a_note(host, uri):
    assert host.run(f"larder mount {uri} /mnt/data; larder stop /mnt/data") == ""
    assert "has no files; check its spelling" in host.run(f"larder mount {uri}s /mnt/data")


def test_the_package_keeps_updatedb_out_of_mounts(host, uri):
    before = 'PRUNE_BIND_MOUNTS="yes"\nPRUNEFS="NFS fuse.rclone"\n'
    (host.root / "etc/updatedb.conf").write_text(before)
    host.run(f"mount -t larder {uri} /mnt/data")
    assert "add fuse.larder to PRUNEFS" in host.attempt("larder --state /mnt/data doctor").stdout
    host.run(f"install -D {ROOT}/packaging/larder.toml /usr/share/larder/larder.toml")
    host.run(f"sh {ROOT}/packaging/installed.sh; sh {ROOT}/packaging/installed.sh")
    assert host.run("cat /etc/updatedb.conf") == before.replace("NFS", "fuse.larder NFS")
    assert "PRUNEFS" not in host.attempt("larder --state /mnt/data doctor").stdout
    assert host.run(f"sh {ROOT}/packaging/removed.sh purge; cat /etc/updatedb.conf") == before


def test_a_mount_that_propagation_lists_twice_is_healthy(host, uri):
    """The copy below the bind mount is hidden, but programs reach the original."""
    host.run("mount --make-shared /mnt; mkdir /mnt/data/m; mount --bind /mnt/data /mnt/data")
    assert host.run(f"mount -t larder {uri} /mnt/data/m; grep -c fuse.larder /proc/self/mountinfo") == "2\n"
    assert "hidden" not in host.run("larder --state /mnt/data/m status")
    host.run("mount -t tmpfs none /mnt/data/m")
    assert "run `umount /mnt/data/m`" in host.run("larder --state /var/lib/larder-mounts/m-* status")
    host.run("umount /mnt/data/m; larder stop /mnt/data/m; ! grep fuse.larder /proc/self/mountinfo")


def test_a_mount_that_cannot_work_fails_with_its_reason(host, uri):
    closed = f"endpoint=http://127.0.0.1:{free_port()}"
    for arguments, reason in [
        ("s3://no-such-bucket /mnt/data", "no-such-bucket"),
        (f"{uri} /mnt/data/missing", "does not exist"),
        (f"{uri} /mnt/data -o alow_other", "did you mean 'allow_other'"),
        (f"{uri} /mnt/data -o cache=/mnt/data/cache", "would hide it"),
        (f"{uri} /mnt/data -o {closed}", "add the option bg"),
    ]:
        failed = host.attempt(f"mount -t larder {arguments}")
        assert failed.returncode == MOUNT_FAILURE and reason in failed.stderr, failed
        assert host.processes() == {}
    assert "unavailable" in host.run(f"mount -t larder {uri} /mnt/data -o {closed},bg; findmnt /mnt/data")


def test_a_relative_path_is_not_taken_for_the_name_of_the_mount(host, uri, stored):
    host.run(f"larder mount {uri} /mnt/data; cd /mnt/data; mkdir data; echo 1 >data/old; larder rm -r data")
    assert "train/a.txt" in stored() and "train/data/old" not in stored()
    assert host.run("cd /mnt; larder cat data/a.txt") == "train/a.txt"


def test_pending_uploads_wait_for_their_own_store(host, uri, bucket, proxy, stored):
    host.run(f"mount -t larder -o write_back {uri} /mnt/data")
    proxy.faults({"match": {"method": "PUT", "path_contains": "result"}, "action": {"status": {"code": 403}}})
    until(lambda: host.attempt("cp /etc/machine-id /mnt/data/result").returncode == 0)
    host.run("larder stop --force /mnt/data")
    proxy.faults()
    assert host.run(f"mount -t larder s3://{bucket}/other /mnt/data; ls /mnt/data; umount /mnt/data") == "d.txt\n"
    host.run(f"mount -t larder -o write_back {uri}/ /mnt/data; umount /mnt/data")
    assert [it for it in stored() if "result" in it] == ["train/result"]


def test_a_server_that_exits_late_leaves_the_next_mount_alone(host, uri, bucket):
    """The kernel reuses device numbers, so both mounts have the same one."""
    host.run(f"mount -t larder {uri} /mnt/data")
    [previous] = host.servers()
    os.kill(previous, signal.SIGSTOP)
    host.run(f"umount -lic /mnt/data; mount -t larder s3://{bucket}/other /mnt/data")
    os.kill(previous, signal.SIGCONT)
    until(lambda: previous not in host.processes())
    assert host.run("ls /mnt/data") == "d.txt\n"


def test_the_mode_and_the_owner_of_the_mount_point_are_stored(host, uri):
    mount = f"mount -t larder -o allow_other {uri} /mnt/data"
    host.run(f"{mount}; chown 12:34 /mnt/data; chmod 750 /mnt/data; umount /mnt/data")
    assert host.run(f"{mount}; stat -c '%a %u:%g' /mnt/data") == "750 12:34\n"
