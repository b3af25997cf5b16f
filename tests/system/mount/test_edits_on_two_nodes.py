# SPDX-License-Identifier: Apache-2.0
"""A file that another node changes in place stays the same file. One that it replaces does not."""

import errno
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import contents, rounds, until


@pytest.fixture
def nodes(make_cluster):
    return make_cluster(2, mounted=True, writable=["lake"]).nodes


@pytest.fixture
def paths(nodes):
    return [it.fuse / "lake/f" for it in nodes]


def write(path, mode, data, at=0):
    with open(path, mode) as file:
        file.seek(at)
        file.write(data)


def read(file):
    return os.pread(file.fileno(), 1 << 24, 0)


@pytest.mark.parametrize("mode", ["rb", "r+b"])
def test_an_open_file_sees_appends_and_edits_but_no_replacement(nodes, paths, mode):
    theirs, own = paths
    replacements = [
        lambda: theirs.write_bytes(b"other"),
        lambda: nodes[0].s3.put_object(Bucket="lake", Key="f", Body=b"other"),
        lambda: subprocess.run("cp -p f g; printf other >> g; mv g f", shell=True, cwd=theirs.parent, check=True),
    ]
    for replace in replacements:
        theirs.write_bytes(b"one")
        with open(own, mode) as file:
            inode = own.stat().st_ino
            assert read(file) == b"one"
            write(theirs, "ab", b" two")
            assert read(file) == b"one two"
            write(theirs, "r+b", b"ONE")
            assert (own.stat().st_ino, read(file)) == (inode, b"ONE two")
            os.truncate(theirs, 5)
            assert read(file) == own.read_bytes() == b"ONE t"
            replace()
            write(theirs, "ab", b"!")
            assert own.read_bytes().endswith(b"other!") and own.stat().st_ino != inode
            assert read(file) == b"ONE t"


@pytest.mark.parametrize("size", [3, 1 << 20], ids=["small", "passthrough"])
def test_an_open_file_on_a_read_only_mount_sees_appends(make_cluster, size):
    cluster = make_cluster(0, mounted=True)
    cluster.more = "writable = true"
    writer = cluster.add()
    cluster.more = ""
    reader = cluster.add()
    cluster.agree()
    theirs, own, content = writer.fuse / "lake/f", reader.fuse / "lake/f", os.urandom(size)
    theirs.write_bytes(content)
    reader.cli("load", "/lake/f", "--everywhere")
    assert own.read_bytes() == content
    with open(own, "rb") as file:
        for line in b"one", b"two":
            write(theirs, "ab", line)
            content += line
            assert read(file) == own.read_bytes() == content
            assert os.fstat(file.fileno()).st_ino == own.stat().st_ino
        for change in lambda: own.chmod(0o600), lambda: write(own, "ab", b"x"):
            with pytest.raises(OSError, match="Read-only"):
                change()
    theirs.write_bytes(b"other")
    until(lambda: own.read_bytes() == b"other")


def test_a_closed_file_keeps_its_inode_number(paths):
    paths[0].write_bytes(b"0")
    inodes = set()
    for _ in range(3):
        time.sleep(1.1)  # after which the kernel caches the name, and evicts it at the change
        inodes.add(paths[1].stat().st_ino)
        write(paths[0], "ab", b"x")
    assert len(inodes) == 1


def test_tail_prints_each_line_once_also_across_a_restart(nodes, paths, tmp_path):
    with open(paths[0], "w", buffering=1) as log, open(tmp_path / "-f", "w") as one, open(tmp_path / "-F", "w") as two:
        os.fsync(log)
        tails = [subprocess.Popen(["tail", "-n+1", "-s0.02", it.name[-2:], paths[1]], stdout=it, stderr=it) for it in (one, two)]
        try:
            for line in range(30):
                print(line, file=log), os.fsync(log)
                if line == 15:
                    nodes[1].crash(), nodes[1].start()
            until(lambda: all(b"29" in it for it in contents(tmp_path, "-?")))
        finally:
            [it.kill() for it in tails]
    assert list(contents(tmp_path, "-?")) == [paths[0].read_bytes()] * 2


@pytest.mark.parametrize(("mode", "takes_lock", "change", "expected"), [
    ("rb", True, "ab", b"one two"),
    ("r+b", True, "ab", b"one two"),
    ("rb", False, "ab", b"one two"),
    ("rb", False, "r+b", b" two"),
])
def test_a_read_that_waits_for_a_restart_sees_an_earlier_change(nodes, paths, mode, takes_lock, change, expected):
    program = f"""if True:
        import fcntl, os, sys
        file = open(sys.argv[1], "{mode}", 0)
        file.read(), input("\\n")
        if {takes_lock}:
            fcntl.lockf(file, fcntl.LOCK_SH, 100)
        input("\\n"), os.write(1, os.pread(file.fileno(), 100, 0))"""
    paths[0].write_bytes(b"one")
    command = [sys.executable, "-c", program, paths[1]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as reader:
        reader.stdout.readline()
        write(paths[0], change, b" two")
        reader.stdin.write(b"\n"), reader.stdout.readline()
        nodes[1].crash()
        reader.stdin.write(b"\n")
        time.sleep(0.2)  # in which the read reaches the kernel
        nodes[1].start()
        assert reader.stdout.read() == expected


@pytest.mark.parametrize("restarts", [False, True])
def test_a_read_waits_for_a_slow_store_if_the_file_may_have_changed(nodes, paths, proxy, restarts):
    paths[0].write_bytes(b"one")
    program = 'import os; os.pread(3, 9, 0), input("\\n"), os.write(1, os.pread(3, 9, 0))'
    command = ["sh", "-c", 'exec "$0" -c "$1" 3<"$2"', sys.executable, program, paths[1]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as reader:
        reader.stdout.readline()
        if restarts:
            nodes[1].crash()
        write(paths[0], "ab", b" two")
        # Neither node may answer from the metadata that the upload has left.
        nodes[0].stop()
        proxy.faults({"match": {"method": "HEAD"}, "action": {"delay": {"ms": 3000}}})
        if restarts:
            nodes[1].start()
        assert reader.communicate(b"\n")[0] == b"one two"


def test_following_a_log_fetches_only_its_end(nodes, paths):
    paths[0].write_bytes(os.urandom(6 << 20))
    with open(paths[1], "rb", buffering=0) as file:
        file.seek(0, os.SEEK_END)
        for _ in range(3):
            write(paths[0], "ab", b"line")
            assert file.read(100) == b"line"
            assert int(os.getxattr(paths[1], "user.larder.resident_pages")) <= 4, "of 193"


def test_a_file_that_the_kernel_reads_directly_follows_too(nodes, paths):
    data = os.urandom(1 << 20)
    nodes[1].s3.put_object(Bucket="lake", Key="f", Body=data)
    until(lambda: paths[1].read_bytes() and nodes[1].metric("larder_face_requests_total", operation="passthrough"))
    with open(paths[1], "rb") as file:
        write(paths[0], "ab", b"end")
        until(lambda: read(file) == data + b"end")
        write(paths[0], "r+b", b"start")
        until(lambda: read(file) == b"start" + data[5:] + b"end")


def test_a_direct_reader_that_cannot_follow_gets_an_error(nodes, paths):
    data = os.urandom(1 << 20)
    nodes[1].s3.put_object(Bucket="lake", Key="f", Body=data)
    until(lambda: paths[1].read_bytes() and nodes[1].metric("larder_face_requests_total", operation="passthrough"))

    def error_of_fstat():
        try:
            os.fstat(file.fileno())
        except OSError as error:
            return error.errno

    with open(paths[1], "rb") as file:
        nodes[1].cli("free", "/lake/f")
        write(paths[0], "ab", b"end")
        until(lambda: error_of_fstat() == errno.ESTALE)
        assert paths[1].read_bytes() == data + b"end"


def test_open_files_append_in_turn(paths):
    paths[0].touch()
    with open(paths[0], "ab", buffering=0) as one, open(paths[1], "ab", buffering=0) as two:
        for at, file in enumerate([one, two] * 3):
            file.write(b"%d" % at), file.write(b","), os.fsync(file)
    assert [it.read_bytes() for it in paths] == [b"0,1,2,3,4,5,"] * 2


def test_a_reader_sees_every_acknowledged_append_and_never_goes_back(paths):
    count, acknowledged = rounds(60, 600), [b""]
    paths[0].touch()

    def append():
        for line in range(count):
            write(paths[0], "ab", b"%d\n" % line)
            acknowledged.append(acknowledged[-1] + b"%d\n" % line)

    with ThreadPoolExecutor() as pool, open(paths[1], "rb") as file:
        writer, seen = pool.submit(append), [b""]
        while not writer.done():
            for look in lambda: read(file), paths[1].read_bytes:
                least = max(acknowledged[-1], seen[-1])
                seen.append(look())
                assert seen[-1].startswith(least)
            assert paths[1].stat().st_ino == os.fstat(file.fileno()).st_ino
    writer.result()
    assert set(seen) <= set(acknowledged)


def test_an_open_log_goes_on_after_a_truncation_and_shows_its_removal(paths):
    paths[0].write_bytes(b"old")
    with open(paths[0], "ab", buffering=0) as log:
        os.truncate(paths[1], 0)
        log.write(b"new"), os.fsync(log)
        assert paths[1].read_bytes() == b"new"
        paths[1].unlink()
        assert os.fstat(log.fileno()).st_nlink == 0


def test_a_chmod_just_after_a_close_shows_on_the_other_node(paths):
    for mode in [0o700, 0o600] * 5:
        paths[0].write_text(str(mode)), paths[0].chmod(mode)
        assert paths[1].stat().st_mode & 0o777 == mode


def test_the_close_of_an_edit_keeps_a_chmod_on_another_node(paths):
    paths[0].write_bytes(b"a")
    with open(paths[0], "ab", buffering=0) as file:
        file.write(b"b")
        paths[1].chmod(0o600)
    assert [it.stat().st_mode for it in paths] == [0o100600] * 2


@pytest.mark.skipif(os.geteuid() != 0, reason="bind mounts need root")
def test_a_bind_mounted_file_opens_the_current_version(paths, tmp_path):
    paths[0].write_text("one\n"), (tmp_path / "bound").touch()
    script = 'mount --bind "$1" bound; cat bound; echo two >> "$0"; cat bound; echo three > "$0"; cat bound; echo 4 >> bound'
    assert subprocess.check_output(["unshare", "-m", "sh", "-ec", script, *paths], cwd=tmp_path) == b"one\none\ntwo\nthree\n"
    assert paths[0].read_text() == "three\n4\n"


def test_two_names_of_one_location_see_each_other_at_once(make_cluster, bucket):
    cluster = make_cluster(0, mounted=True, writable=["lake", "inner"])
    cluster.mounts |= {"view": f"s3://{bucket}", "inner": f"s3://{bucket}/d"}
    roots = [cluster.add().fuse for _ in range(2)]
    cluster.agree()
    (source := roots[0] / "lake/d").mkdir()
    for script in "echo a > a; echo b > b", "echo longer > a; rm b; echo c > c":
        subprocess.run(script, shell=True, cwd=source, check=True)
        views = [{it.name: it.read_text() for it in (root / name).iterdir()} for root in roots for name in ("lake/d", "view/d", "inner")]
        assert views == views[:1] * 6


def test_the_time_of_a_directory_never_goes_back(nodes):
    for name in "old", "new":
        time.sleep(1.1)
        nodes[0].s3.put_object(Bucket="lake", Key=f"d/{name}", Body=b"x")
    before = (nodes[1].fuse / "lake/d").stat().st_mtime
    (nodes[0].fuse / "lake/d/new").unlink()
    time.sleep(2.5)
    assert all((it.fuse / "lake/d").stat().st_mtime >= before for it in nodes)
