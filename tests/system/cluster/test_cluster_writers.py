# SPDX-License-Identifier: Apache-2.0
"""Programs on two nodes have one file open for writing."""

import errno
import fcntl
import os
import subprocess
import sys
from contextlib import nullcontext
from io import FileIO
from mmap import mmap
from subprocess import PIPE

import pytest
from support.harness import contents, until


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(2, mounted=True, writable=["lake"])


@pytest.fixture
def paths(cluster):
    paths = [it.fuse / "lake/f" for it in cluster.nodes]
    paths[0].write_bytes(b"....")
    return paths


def fails(code):
    return pytest.raises(OSError, match=os.strerror(code))


def test_a_file_that_was_set_aside_cannot_be_locked_or_unlocked(paths, stored):
    loser = FileIO(paths[1], "r+")
    fcntl.lockf(loser, fcntl.LOCK_EX, 1, 3), loser.write(b"B")
    with FileIO(paths[0], "r+") as winner:
        winner.write(b"A")
    with fails(errno.ESTALE):
        os.fsync(loser)
    with fails(errno.ESTALE):
        fcntl.lockf(loser, fcntl.LOCK_UN)
    with fails(errno.ENOLCK):
        fcntl.lockf(loser, fcntl.LOCK_EX)
    with fails(errno.ESTALE):
        loser.close()
    with FileIO(paths[1], "r+") as reopened:
        fcntl.lockf(reopened, fcntl.LOCK_EX | fcntl.LOCK_NB)
        assert reopened.read() == stored("f")["f"] == b"A..."


@pytest.mark.parametrize("before", [b"", b"B"])
def test_locked_ranges_are_merged_after_a_restart(cluster, paths, stored, before):
    program = f"""if True:
        import fcntl, os, sys
        file = os.open(sys.argv[1], os.O_RDWR)
        fcntl.lockf(file, fcntl.LOCK_EX, 2, 1), os.pwrite(file, {before}, 1), input("\\n")
        os.pwrite(file, b"C", 2), input("\\n"), os.close(file)"""
    with subprocess.Popen([sys.executable, "-c", program, paths[1]], stdin=PIPE, stdout=PIPE, bufsize=0) as holder:
        holder.stdout.readline()
        cluster.nodes[1].crash(), cluster.nodes[1].start(), cluster.agree()
        holder.stdin.write(b"\n"), holder.stdout.readline()
        with FileIO(paths[0], "r+") as file:
            fcntl.lockf(file, fcntl.LOCK_EX, 1, 0), file.write(b"A")
        holder.communicate(b"\n")
    assert (holder.returncode, stored("f")) == (0, {"f": b"A%sC." % (before or b".")})


@pytest.mark.parametrize("name", ["f", "new"])
def test_the_last_overwrite_wins_although_another_local_writer_has_saved(paths, stored, name):
    one, two = (it.with_name(name) for it in paths)
    with FileIO(one, "w") as last:
        with FileIO(one, "w") as first:
            first.write(b"1"), os.fsync(first)
        last.write(b"last"), two.write_bytes(b"second")
    assert stored(name) == {name: b"last"}


def append(path, data):
    with FileIO(path, "a") as file:
        file.write(data)


def replace(path, data):
    path.with_name("next").write_bytes(data), path.with_name("next").rename(path)


def test_a_lock_file_that_was_set_aside_still_excludes(paths):
    with FileIO(paths[0]) as waiter, FileIO(paths[1]) as other:
        with fails(errno.ESTALE), FileIO(paths[0], "a") as holder:
            fcntl.flock(holder, fcntl.LOCK_EX), holder.write(b"pid"), replace(paths[1], b"")
        fcntl.flock(waiter, fcntl.LOCK_EX)
        with fails(errno.EAGAIN):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(waiter, fcntl.LOCK_UN)


@pytest.mark.parametrize("cause", ["conflict", "kill", "creation"])
def test_a_lock_shows_the_stored_file_instead_of_data_that_was_set_aside(cluster, paths, cause):
    one, two = (it.with_name("new" if cause == "creation" else "f") for it in paths)
    program = "import os, sys; f = open(os.open(sys.argv[1], int(sys.argv[2])), 'wb', 0); f.write(b'lost'); input('\\n'); f.close()"
    command = [sys.executable, "-c", program, one, str(os.O_CREAT | os.O_WRONLY | os.O_TRUNC * (cause == "kill"))]
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE) as writer:
        writer.stdout.readline()
        reader = FileIO(one)
        assert reader.read().endswith(b"lost")
        two.write_bytes(b"0")
        writer.kill() if cause == "kill" else writer.communicate(b"\n")
    assert writer.returncode != 0
    until(kept := lambda: contents(cluster.nodes[0].state, "**/kept/*/*"))
    with reader:
        for expected in b"0", b"01", b"011":
            fcntl.flock(reader, fcntl.LOCK_SH)
            assert os.pread(reader.fileno(), 99, 0) == expected
            fcntl.flock(reader, fcntl.LOCK_UN), append(two if expected == b"0" else one, b"1")
        assert os.pread(reader.fileno(), 99, 0) == b"0111"
    assert kept()[0].endswith(b"lost")


@pytest.mark.parametrize(("flags", "saver"), [(os.O_APPEND, "itself"), (os.O_APPEND, "neighbour"), (0, "followed")])
def test_a_saved_truncation_does_not_undo_a_later_append(paths, stored, flags, saver):
    with FileIO(os.open(paths[0], os.O_WRONLY | os.O_TRUNC | flags), "w") as log:
        log.write(b"0")
        if saver == "itself":
            os.fsync(log)
        else:
            with FileIO(paths[0], "a") as neighbour:
                os.fsync(neighbour)
        if saver == "followed":
            append(paths[1], b"1")
        # A later open could have the unsaved byte saved first.
        with FileIO(paths[1], "a") as other:
            log.write(b"A"), other.write(b"B")
    assert stored("f") == {"f": b"0AB" if saver == "followed" else b"0BA"}


def test_a_truncation_by_path_is_saved_although_a_writer_is_open(paths, stored):
    with FileIO(paths[0], "a") as log:
        subprocess.run([sys.executable, "-c", "import os, sys; os.truncate(sys.argv[1], 0)", paths[0]], check=True)
        append(paths[1], b"B"), log.write(b"A")
    assert stored("f") == {"f": b"BA"}


@pytest.mark.parametrize("mode", ["r", "r+"])
def test_sendfile_under_a_lock_gets_what_another_node_has_appended(paths, tmp_path, mode):
    with FileIO(paths[1], mode) as reader, FileIO(tmp_path / "copy", "w") as copy:
        reader.read(), append(paths[0], b"new"), fcntl.flock(reader, fcntl.LOCK_SH)
        os.sendfile(copy.fileno(), reader.fileno(), 0, 99)
    assert (tmp_path / "copy").read_bytes() == b"....new"


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
@pytest.mark.parametrize("between", [b"", b"B"])
def test_the_next_holder_continues_the_stored_file_after_a_killed_rewrite(cluster, paths, stored, lock, between):
    program = f"""if True:
        import fcntl, sys
        file = open(sys.argv[1], "r+b", 0)
        fcntl.{lock.__name__}(file, fcntl.LOCK_EX), input("\\n"), file.truncate(0), file.write(b"p"), input("\\n")"""
    with subprocess.Popen([sys.executable, "-c", program, paths[0]], stdin=PIPE, stdout=PIPE, bufsize=0) as holder:
        holder.stdout.readline()
        waiter = FileIO(paths[0], "r+")
        holder.stdin.write(b"\n"), holder.stdout.readline(), holder.kill()
    with FileIO(paths[1], "a") as peer:
        lock(peer, fcntl.LOCK_EX), peer.write(between)
    with waiter:
        lock(waiter, fcntl.LOCK_EX), waiter.read(), waiter.write(b"A")
    assert stored("f") == {"f": b"....%sA" % between}
    assert contents(cluster.nodes[0].state, "**/kept/*/*") == [b"p"]


@pytest.mark.parametrize("action", ["", "f.write(b'x'); os.fsync(f);", "f.truncate(0);"])
@pytest.mark.parametrize("is_locked", [False, True])
def test_a_rewrite_is_stored_or_fails_if_another_writer_is_killed(paths, stored, action, is_locked):
    program, is_shared = f"import os, sys; f = open(sys.argv[1], 'r+b', 0); {action} input('\\n')", "truncate" in action
    other = subprocess.Popen([sys.executable, "-c", program, paths[0]], stdin=PIPE, stdout=PIPE)
    other.stdout.readline()
    with fails(errno.EIO) if is_shared else nullcontext(), FileIO(paths[0], "r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX if is_locked else fcntl.LOCK_UN)
        file.truncate(0), file.write(b"new"), other.kill(), other.communicate(), fcntl.flock(file, fcntl.LOCK_UN)
    assert stored("f") == {"f": b"...." if is_shared else b"new"}


def test_the_close_of_an_idle_program_does_not_upload_a_rewrite(paths, stored):
    with FileIO(paths[0], "w") as file:
        file.write(b"part"), subprocess.run(["sh", "-c", ': <> "$0"', paths[0]], check=True)
        assert stored("f") == {"f": b"...."}
    assert stored("f") == {"f": b"part"}


def test_a_mapped_rewrite_is_stored_although_another_descriptor_was_mapped_later(paths, stored):
    with FileIO(paths[0], "w+") as parent, FileIO(paths[0], "r+") as worker:
        parent.truncate(4)
        with mmap(worker.fileno(), 4) as mapping, mmap(parent.fileno(), 4):
            mapping.write(b"mmap"), mapping.close(), worker.close()
            assert stored("f") == {"f": b"mmap"}


def test_a_writer_without_the_lock_fails_if_a_killed_holder_takes_its_data_along(paths, stored):
    program = "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); input('\\n')"
    holder = subprocess.Popen([sys.executable, "-c", program, paths[0]], stdin=PIPE, stdout=PIPE)
    holder.stdout.readline()
    with fails(errno.EIO), FileIO(paths[0], "a") as log:
        log.write(b"line"), holder.kill(), holder.communicate()
    assert stored("f") == {"f": b"...."}


def append_at_once(paths, stored, name):
    script = 'for line in $(seq 5); do echo " $$.$line" >> "$0"; done'
    running = [subprocess.Popen(["sh", "-ec", script, it.with_name(name)]) for it in paths]
    assert not any(it.wait() for it in running)
    lines = stored(name)[name].decode().lstrip(".").split()
    assert sorted(lines) == sorted(f"{it.pid}.{line}" for it in running for line in range(1, 6))


@pytest.mark.parametrize("shells", [1, 3])
def test_shells_on_two_nodes_append_to_one_file(paths, stored, shells):
    for name in "fghi":
        append_at_once(paths * shells, stored, name)


def test_no_append_is_lost_after_a_third_node_has_stopped(cluster, paths, stored):
    third = cluster.add()
    cluster.agree(), third.stop()
    for name in "abcdefgh":
        append_at_once(paths, stored, name)


def test_a_new_log_survives_its_creation_on_another_node(paths, stored):
    one, two = (it.with_name("log") for it in paths)
    with FileIO(one, "a") as log:
        log.write(b"line"), two.touch()
    assert stored("log") == {"log": b"line"}


def test_a_parent_fails_if_its_killed_child_takes_its_data_along(paths, stored):
    with fails(errno.EIO), FileIO(paths[0], "w") as log:
        log.write(b"parent")
        subprocess.run(["sh", "-c", "echo child; kill -9 $$"], stdout=log)
    assert stored("f") == {"f": b"...."}
