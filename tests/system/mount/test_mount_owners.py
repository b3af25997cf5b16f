# SPDX-License-Identifier: Apache-2.0
"""Owners, modes and special files, compared with a local disk."""

import json
import os
import pathlib
import re
import socket
import struct
import subprocess
import tempfile
import time

import pytest
from support.harness import call, until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
SCRIPT = [
    (0, "chown 1000:7 ."), (1001, "touch denied"), (1000, "mkdir -m 1777 tmp; mkdir -m 700 own; echo x > own/f"),
    (1001, "cat own/f"), (1001, "echo x > tmp/f; ln -s f tmp/link; mkfifo tmp/pipe"), (1002, "rm -f tmp/f"),
    (1000, "chown 1001 own"), (0, "mkdir team; chgrp 9 team; chmod 2777 team"), (1001, "mkdir team/d; touch team/d/f"),
    (0, "for f in kept given written cut grown; do echo x > $f; chmod 6777 $f; done; mv kept team"), (0, "chown 5 given"),
    (1001, "echo y >> written; truncate -s 1 cut; fallocate -l 99 grown"),
    (0, "mknod tmp/null c 1 3; chown -h 3:4 tmp/link tmp/pipe"),
    (0, "mkdir copy; tar c own team tmp | tar x -C copy; mv copy moved"),
    (0, "touch -a -d @1000.5 given moved; cp -p given tmp/copy"), (0, "stat -c %x tmp/copy moved"),
    (0, "echo x > note; chmod 640 note; chown 1000:1001 note"), (1000, "setfattr -n user.a -v 1 note; setfattr -n user.a -v 2 own"),
    (1001, "setfattr -x user.a note"), (1001, "getfattr -d note"), (1002, "getfattr -n user.a note"), (1002, "getfattr note own"),
    (1001, "setfattr -n user.a tmp"), (0, "setfattr -h -n user.a tmp/link"),
    (0, "find . -printf '%p %y %m %U:%G\\n' | sort; find . -type p | sort; stat -c %t,%T moved/tmp/null"),
]


@pytest.fixture
def top():
    """A directory that other users can reach."""
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        yield pathlib.Path(name)


def trace(steps, *directories):
    """Runs the steps in the directories by turns, and returns their results."""
    def run(at, user, script):
        done = subprocess.run(["sh", "-ec", script], cwd=directories[at % len(directories)], user=user, group=user,
                              extra_groups=[], capture_output=True, text=True)
        return script, done.returncode, done.stdout.splitlines()

    return [run(at, *step) for at, step in enumerate(steps)]


def mount_directory(larder_on, minio, top, store, settings):
    node = larder_on(minio, {"lake": f"file://{store}"}, writable=["lake"], fuse=top / "mnt", config=settings)
    node.start()
    return node


def test_users_on_two_nodes_get_what_a_local_disk_gives(top, make_cluster):
    cluster = make_cluster(0, writable=["lake"])
    cluster.more = "[fuse]\nallow_other = true"
    for name in "ab":
        cluster.options["fuse"] = top / name
        cluster.add()
    cluster.agree(), (top / "local").mkdir()
    assert trace(SCRIPT, top / "a/lake", top / "b/lake") == trace(SCRIPT, top / "local")


def test_a_mounted_directory_keeps_owners_and_modes(top, larder_on, minio):
    # It holds no special files and no access times.
    steps = [(user, re.sub(r"mkfifo|mknod|stat -c", "true", script).replace("link tmp/pipe", "link")) for user, script in SCRIPT]
    (top / "store").mkdir(), (top / "local").mkdir()
    node = mount_directory(larder_on, minio, top, top / "store", "fuse.allow_other = true")
    assert trace(steps, node.fuse / "lake") == trace(steps, top / "local")
    assert (top / "store/tmp").stat().st_mode == (top / "store").stat().st_mode, "the real directories are as before"
    node.cli("cp", "-r", "/lake/own", "/lake/again"), trace([(0, "cp -a own again")], top / "local")
    node.stop(), (top / "store/own/f").write_text("by another program"), node.start()
    assert trace(steps[-1:], node.fuse / "lake") == trace(steps[-1:], top / "local")


PRIVATE = [
    (0, "mkdir ana; chown 1001:7 ana"),
    (1001, "cd ana; (umask 077; echo secret > key; mkdir diary); echo secret > diary/page; echo open > notes"),
    (1001, "cd ana; printf '#!/bin/sh\\necho ran\\n' > run; chmod 755 run; ln -s run link; ln -s diary door"),
]
READS = [(user, f"cd ana; {script}") for user in (1002, 1001) for script in [
    "cat key", "cat diary/page", "ls diary", "cat door/page", "cat notes", "./link",
    "find . ! -name notes -printf '%p %y %m %U:%G\\n' | sort",
]]


@pytest.mark.parametrize("store", ["bucket", "directory"])
def test_a_read_only_mount_shows_and_enforces_what_a_local_disk_does(top, larder_on, minio, store):
    (top / "local").mkdir(), trace(PRIVATE, top / "local")
    mounts = {"lake": f"s3://{minio.bucket()}" if store == "bucket" else f"file://{top}/local"}
    if store == "bucket":
        (writer := larder_on(minio, mounts, writable=["lake"], fuse=top / "writer", config="fuse.allow_other = true")).start()
        trace(PRIVATE, writer.fuse / "lake"), writer.stop()
    (reader := larder_on(minio, mounts, fuse=top / "reader", config="fuse.allow_other = true")).start()
    expected = trace(READS, top / "local")
    assert trace(READS, reader.fuse / "lake") == expected
    reader.stop(), reader.start()
    assert trace(READS, reader.fuse / "lake") == expected, "from the cache too"


def test_a_mounted_directory_has_its_real_owners_and_modes(top, larder_on, minio):
    for it in "store", "local":
        (top / it).mkdir(), trace(PRIVATE, top / it)
    node = mount_directory(larder_on, minio, top, top / "store", "fuse.allow_other = true")
    edits = [(1001, "cd ana; exec 3>>key; echo more >&3; chmod 640 key; cat key; touch diary/new; mkdir -m 775 shared"), (1002, "echo >> ana/notes")]
    assert trace(edits + READS, node.fuse / "lake") == trace(edits + READS, top / "local")
    node.stop(), (top / "store/ana/shared").chmod(0o700), node.start()
    assert trace([(1002, "ls ana/shared")], node.fuse / "lake")[0][1] != 0, "a recorded mode does not outlast the real one"


def test_a_mounted_directory_admits_nobody_whom_an_acl_keeps_out(top, larder_on, minio):
    user, named_user, group, named_group, mask, other = 1, 2, 4, 8, 16, 32
    acls = {
        "shared": [(user, 6, -1), (named_user, 6, 1003), (group, 0, -1), (mask, 6, -1), (other, 0, -1)],
        "barred-user": [(user, 6, -1), (named_user, 0, 1002), (group, 4, -1), (mask, 4, -1), (other, 4, -1)],
        "barred-group": [(user, 6, -1), (group, 4, -1), (named_group, 0, 1004), (mask, 4, -1), (other, 4, -1)],
        "directory": [(user, 7, -1), (named_user, 7, 1003), (group, 0, -1), (mask, 7, -1), (other, 0, -1)],
    }
    packed = {name: struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *it) for it in acl) for name, acl in acls.items()}
    for place in top / "store", top / "local":
        place.mkdir()
        trace([(0, "mkdir directory; echo secret | tee shared barred-user barred-group directory/f; chown 1001:1002 *")], place)
        for name, acl in packed.items():
            os.setxattr(place / name, "system.posix_acl_access", acl)
    node = mount_directory(larder_on, minio, top, top / "store", "fuse.allow_other = true")
    steps = [(1001, "echo more >> shared; touch barred-user"), (1001, "cat shared"), (1002, "echo >> shared"), (1004, "cat barred-group")]
    steps += [(1002, f"cat {it}") for it in ["shared", "barred-user", "barred-group", "directory/f"]]
    assert trace(steps, node.fuse / "lake") == trace(steps, top / "local")
    assert {name: os.getxattr(top / "store" / name, "system.posix_acl_access") for name in acls} == packed
    (node.fuse / "lake/barred-user").chmod(0o700)
    assert (top / "store/barred-user").stat().st_mode == 0o100700, "what the mount hid does not stay open"


@pytest.mark.parametrize("writable", [[], ["lake"]])
def test_the_owners_of_other_tools_keep_other_users_out(top, larder_on, minio, writable):
    bucket = minio.bucket()
    for key, mode in [("d/", 0o40700), ("d/f", 0o100644), ("f", 0o100600)]:
        minio.s3.put_object(Bucket=bucket, Key=key, Metadata={"uid": "501", "gid": "20", "mode": str(mode)})
    (node := larder_on(minio, {"lake": f"s3://{bucket}"}, writable=writable, fuse=top / "mnt", config="fuse.allow_other = true")).start()
    steps = [(user, f"cat {name}") for user in (502, 501) for name in ("d/f", "f")]
    assert [code for _, code, _ in trace(steps, node.fuse / "lake")] == [1, 1, 0, 0]


@pytest.mark.parametrize(("setting", "code", "mode"), [("larder", 1, "750"), ("off", 0, "755")])
def test_an_owner_that_cannot_be_recorded_is_an_error(top, larder_on, minio, setting, code, mode):
    (store := top / "store").mkdir()
    subprocess.run(["mount", "-t", "ramfs", "none", store], check=True)
    try:
        node = mount_directory(larder_on, minio, top, store, f'fuse.owners = "{setting}"')
        steps = ["mkdir d; touch f; chmod 750 d; chown 0 f; stat -c %a d", "chown 5 d", "chown 5 f", "exec 3>g; echo >&3; chown 5 g"]
        assert [it[1:] for it in trace([(0, it) for it in steps], node.fuse / "lake")] == [(0, [mode])] + [(code, [])] * 3
    finally:
        subprocess.run(["umount", "--lazy", store], check=True)


def test_the_top_directory_keeps_its_owner_and_mode(either):
    os.chown(either.fuse / "lake", 5, 6), (either.fuse / "lake").chmod(0o750)
    either.stop(), either.start()
    found = (either.fuse / "lake").stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777, os.listdir(either.fuse / "lake")) == (5, 6, 0o750, [])


@pytest.mark.parametrize("command", ["touch f", "touch -c f", "echo y >> f", "echo y > f"])
def test_an_upload_in_flight_does_not_undo_a_chmod_on_another_node(make_cluster, proxy, command):
    one, other = (it.fuse / "lake/f" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.write_text("x"), os.utime(one, (0, 1000))
    proxy.faults({"match": {"method": "PUT", "path_contains": "/f", "times": 1}, "action": {"delay": {"ms": 1_000}}})
    with subprocess.Popen(command, shell=True, cwd=one.parent):
        until(lambda: json.loads(call(f"{proxy.control}/faults"))[0]["fired"])
        other.chmod(0o600)
    assert [(it.stat().st_mode & 0o777, it.stat().st_mtime > 1000) for it in (one, other)] == [(0o600, True)] * 2


def test_a_file_that_is_being_overwritten_takes_the_owner_from_another_node(make_cluster):
    one, other = (it.fuse / "lake/f" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.write_text("x")
    with open(one, "wb", 0) as file:
        os.fchown(file.fileno(), -1, 9), os.chown(other, 7, -1), other.chmod(0o600), file.write(b"y")
    found = other.stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777, other.read_text()) == (7, 9, 0o600, "y")


def test_an_overwrite_takes_the_last_mode_of_later_versions(make_cluster):
    one, other = (it.fuse / "lake/f" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.write_text("x")
    # The append precedes the truncation, and is saved after it.
    with open(other, "ab", 0) as appended:
        appended.write(b"z")
        with open(one, "wb", 0) as file:
            appended.close()
            other.chmod(0o666), file.write(b"y"), os.fstat(file.fileno()), other.chmod(0o600)
    assert (other.stat().st_mode & 0o777, other.read_text()) == (0o600, "y")


def test_a_chown_does_not_bring_back_a_directory_that_has_moved(make_cluster, proxy, stored):
    one, other = (it.fuse / "lake/d" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.mkdir(), (one / "f").touch()
    held = os.open(other, os.O_RDONLY)
    proxy.faults({"match": {"method": "PUT", "path_contains": "/e/f"}, "action": {"delay": {"ms": 1_000}}})
    with subprocess.Popen(["mv", "d", "e"], cwd=one.parent):
        until(lambda: json.loads(call(f"{proxy.control}/faults"))[0]["fired"])
        os.fchown(held, 7, -1), os.close(held)
    assert (stored("d"), one.with_name("e").stat().st_uid) == ({}, 7)


def test_the_time_of_a_directory_does_not_undo_a_chmod_on_another_node(make_cluster, proxy):
    def copies():
        return [it for it in map(json.loads, proxy.log.read_text().splitlines()) if it["method"] == "PUT" and it["path"].endswith("/d/")]

    one, other = (it.fuse / "lake/d" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.mkdir(), (one / "f").touch()
    proxy.faults({"match": {"method": "PUT", "path_contains": "/d/", "times": 1}, "action": {"delay": {"ms": 3_000}}})
    time.sleep(2)  # The time is saved a second after the change.
    other.chmod(0o700)
    until(lambda: len(copies()) >= 3)
    assert [it.stat().st_mode & 0o777 for it in (one, other)] == [0o700] * 2


def test_a_renamed_directory_shows_a_chmod_on_another_node(make_cluster):
    one, other = (it.fuse / "lake" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    steps = ["mkdir d; ls -ld d; mv d e", "chmod 700 e", "stat -c %a e"]
    assert trace([(0, it) for it in steps], one, other)[-1][2] == ["700"]


def test_a_slow_lookup_does_not_hide_a_new_mode(mounted, lake, origin, bucket, proxy):
    origin.s3.put_object(Bucket=bucket, Key="d/f")
    proxy.faults({"match": {"method": "GET", "path_contains": "prefix=d%2F", "times": 1}, "action": {"delay": {"ms": 1_500}}})
    with subprocess.Popen(["stat", lake / "d"]):
        until(lambda: json.loads(call(f"{proxy.control}/faults"))[0]["fired"])
        mounted.s3.put_object(Bucket="lake", Key="d/", Metadata={"mode": "040700", "larderposix": "mode"})
    assert (lake / "d").stat().st_mode & 0o777 == 0o700


def test_pipes_and_sockets_connect_programs(lake, monkeypatch):
    monkeypatch.chdir(lake)
    assert subprocess.check_output("mkfifo p; echo x > p & ls > /dev/null; cat p", shell=True, timeout=30) == b"x\n"
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind("s"), server.listen(), os.listdir(), os.chmod("s", 0o600), client.connect("s")


@pytest.mark.parametrize(("setting", "expected"), [("larder", (0, 7, 0o755)), ("all", (501, 7, 0o700)), ("off", (0, 0, 0o755))])
def test_a_setting_selects_whose_owners_apply(make_larder, origin, bucket, tmp_path, setting, expected):
    origin.s3.put_object(Bucket=bucket, Key="d/", Metadata={"uid": "501", "gid": "20", "mode": str(0o40700)})
    node = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt", config=f'fuse.owners = "{setting}"')
    node.start()
    os.chown(node.fuse / "lake/d", -1, 7)
    found = (node.fuse / "lake/d").stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o7777) == expected
    assert origin.s3.head_object(Bucket=bucket, Key="d/")["Metadata"]["uid"] == "501"


def test_a_file_that_replaces_another_has_its_own_mode(either, tmp_path):
    ways = ["mv new f", "exec 3>>new; echo y >&3; mv new f", "exec 3>>new; mv new f", "cp -p new f", "rsync -aI new f",
            "rm new; umask 022; exec 3>new; mv new f; echo y >&3", "cat new > f"]
    steps = [(0, f"rm -f f new; echo old > f; chmod {old} f; echo x > new; chmod {new} new; ({way}); stat -c %a f")
             for way in ways for old, new in [(600, 644), (666, 644), (444, 644), (600, 755)]]
    (tmp_path / "local").mkdir()
    for step in steps:
        assert trace([step], either.fuse / "lake") == trace([step], tmp_path / "local")
        assert not either.is_directory or (tmp_path / "files/f").stat().st_mode == (tmp_path / "local/f").stat().st_mode, step


@pytest.mark.parametrize("begin", ["exec 3>f", "exec 3>>f", "cp -p f new; exec 3>>new; echo >&3; mv new f"])
def test_a_writer_in_a_shared_directory_does_not_undo_a_chmod_on_another_node(make_cluster, tmp_path, begin):
    (tmp_path / "store").mkdir()
    cluster = make_cluster(0, mounted=True, writable=["lake"])
    one, other = (cluster.add({"lake": f"file://{tmp_path}/store"}).fuse / "lake" for _ in "ab")
    cluster.agree()
    for old, new in [(755, 600), (4755, 400), (600, 644)]:
        script = f"rm -f f; echo > f; chmod {old} f; ({begin}; echo >&3; echo; read -r _; echo >&3); stat -c %a f"
        with subprocess.Popen(["bash", "-ec", script], cwd=one, text=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            writer.stdout.readline(), (other / "f").chmod(int(str(new), 8))
            assert writer.communicate("\n")[0].split() == [str(new)], old


def test_a_replacement_in_a_directory_neither_admits_nor_locks_out(top, larder_on, minio):
    (store := top / "store").mkdir()
    trace([(0, "touch private team edited; chown 5:7 *; chmod 600 private edited; chmod 640 team")], store)
    node = mount_directory(larder_on, minio, top, store, "")
    script = "for f in private team; do echo > n; chmod 640 n; touch -d @-1000 n; mv n $f; done; echo > put; chown 8:9 put"
    trace([(0, script), (0, "exec 3>edited; echo >&3; chmod 640 edited; touch -d @7 edited")], node.fuse / "lake")
    node.s3.put_object(Bucket="lake", Key="put", Body=b"new")
    assert trace([(0, "stat -c '%a %u:%g %Y' private team edited")], store)[0][2] == ["640 5:0 -1000", "640 5:7 -1000", "640 5:7 7"]
    assert trace([(0, "stat -c '%s %u:%g' put")], node.fuse / "lake")[0][2] == ["3 8:9"]
