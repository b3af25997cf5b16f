# SPDX-License-Identifier: Apache-2.0
"""File locks between the mounts of several nodes."""

import contextlib
import errno
import fcntl
import json
import mmap
import os
import pathlib
import random
import signal
import sqlite3
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import ROOT, WAIT_S, call, rounds, until

FLOCK = struct.Struct("hhqqi4x")


@pytest.fixture
def nodes(make_cluster):
    return make_cluster(3, mounted=True, writable=["lake"]).nodes


@pytest.fixture
def lakes(nodes):
    return [it.fuse / "lake" for it in nodes]


@pytest.fixture
def spawn(nodes):
    running = []

    def start(*command, **options):
        running.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options))
        return running[-1]

    yield start
    for process in running:
        process.kill()


def locker(spawn, kind, directory, count):
    return spawn(sys.executable, ROOT / "tests/system/programs/lockers.py", kind, directory, str(count))


def is_free(path, mode=fcntl.LOCK_EX):
    with open(path, "a") as file, contextlib.suppress(BlockingIOError):
        fcntl.flock(file, mode | fcntl.LOCK_NB)
        fcntl.flock(file, fcntl.LOCK_UN)
        return True
    return False


def hold(spawn, directory, then="", mode="--exclusive"):
    """A shell that locks `lock`, and goes on when it gets a line."""
    shell = spawn("sh", "-c", f"touch lock; exec 9<lock; flock {mode} 9; echo held; read line; {then}", cwd=directory)
    assert shell.stdout.readline() == "held\n"
    return shell


@pytest.mark.parametrize("kind", ["flock", "lockf", "mapped", "filelock", "sqlite"])
def test_a_counter_under_a_lock_loses_no_update(lakes, spawn, kind):
    programs = [locker(spawn, kind, it, 8) for it in [*lakes, lakes[0]]]
    values = [int(line) for it in programs for line in it.communicate(timeout=180)[0].split()]
    assert sorted(values) == list(range(1, 33))


@pytest.mark.starts_early
@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", rounds(["sqlite"], ["sqlite", "flock", "filelock"]))
def test_no_commit_is_lost_when_programs_servers_and_machines_are_killed(nodes, lakes, spawn, kind):
    programs, values, dice = [locker(spawn, kind, it, 10**6) for it in lakes], [], random.Random(1)
    for turn, victim in enumerate(rounds(1, 4) * ["program", "server", "program", "program", "machine"]):
        at = turn % 3
        values.append(programs[at].stdout.readline())
        time.sleep(dice.random())
        assert [it.poll() for it in programs] == [None] * 3
        if victim != "program":
            nodes[at].crash() if victim == "server" else nodes[at].kill()
            nodes[at].start()
        if victim != "server":
            programs[at].kill()
            values += programs[at].stdout
            programs[at] = locker(spawn, kind, lakes[at], 10**6)
    for program in programs:
        values.append(program.stdout.readline())
        program.kill()
        values += program.stdout
    assert len(set(map(int, values))) == len(values)
    if kind == "sqlite":
        with contextlib.closing(sqlite3.connect(lakes[0] / "db", timeout=WAIT_S)) as database:
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            assert set(map(int, values)) <= {it for it, in database.execute("select id from rows")}


def test_ranges_and_modes_conflict_as_on_a_local_disk(lakes, tmp_path):
    def trace(directories):
        dice, results = random.Random(2), []
        (directories[0] / "f").touch()
        descriptors = [os.open(it / "f", os.O_RDWR) for it in directories]
        for _ in range(300):
            descriptor, command = dice.choice(descriptors), dice.choice([fcntl.F_OFD_SETLK] * 3 + [fcntl.F_OFD_GETLK, None])
            kinds = [fcntl.F_RDLCK, fcntl.F_WRLCK] + [fcntl.F_UNLCK] * 2 * (command == fcntl.F_OFD_SETLK)
            request = FLOCK.pack(dice.choice(kinds), 0, dice.randrange(12), dice.randrange(5), 0)
            mode = dice.choice([fcntl.LOCK_SH, fcntl.LOCK_EX, fcntl.LOCK_UN, fcntl.LOCK_UN]) | fcntl.LOCK_NB
            try:
                reply = fcntl.fcntl(descriptor, command, request) if command else fcntl.flock(descriptor, mode)
                results.append(reply and FLOCK.unpack(reply)[0] == fcntl.F_UNLCK)
            except OSError as error:
                results.append(errno.errorcode[error.errno])
        list(map(os.close, descriptors))
        return results

    assert trace([*lakes, lakes[0]]) == trace([tmp_path] * 4)


def test_writes_under_locks_of_different_ranges_are_merged(lakes, stored):
    (lakes[0] / "f").write_bytes(b"......")
    descriptors = [os.open(it / "f", os.O_RDWR) for it in lakes]
    for at, descriptor in enumerate(descriptors):
        fcntl.lockf(descriptor, fcntl.LOCK_EX, 2, 3 * at)
        os.pwrite(descriptor, b"%d%d" % (at, at), 3 * at)
    with ThreadPoolExecutor() as pool:
        list(pool.map(os.close, descriptors))
    assert stored("f") == {"f": b"00.11.22"}


def test_counters_in_adjacent_locked_ranges_lose_no_update(lakes):
    def count(seed):
        with open(lakes[seed % 2] / "f", "r+b", buffering=0) as file:
            for at in random.Random(seed).sample([0, 1, 2] * 6, 18):
                fcntl.fcntl(file, fcntl.F_OFD_SETLKW, FLOCK.pack(fcntl.F_WRLCK, 0, at, 1, 0))
                os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] + 1]), at)
                fcntl.fcntl(file, fcntl.F_OFD_SETLK, FLOCK.pack(fcntl.F_UNLCK, 0, at, 1, 0))

    (lakes[0] / "f").write_bytes(bytes(3))
    with ThreadPoolExecutor() as pool:
        list(pool.map(count, range(4)))
    assert list((lakes[2] / "f").read_bytes()) == [24] * 3


def test_two_nodes_create_one_lock_file(lakes):
    with open(lakes[0] / "index.lock", "x"), pytest.raises(FileExistsError):
        os.open(lakes[1] / "index.lock", os.O_CREAT | os.O_EXCL)
    like_filelock = os.O_CREAT | os.O_EXCL | os.O_RDWR | os.O_NONBLOCK
    with open(os.open(lakes[0] / "guard", like_filelock)), pytest.raises(FileExistsError):
        os.open(lakes[1] / "guard", like_filelock)


def test_another_node_opens_and_locks_the_unsaved_file_of_an_exclusive_creator(lakes):
    two = os.open(lakes[1] / "guard", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
    one = os.open(lakes[0] / "guard", os.O_CREAT | os.O_WRONLY)
    fcntl.flock(one, fcntl.LOCK_SH), fcntl.flock(two, fcntl.LOCK_SH)
    with pytest.raises(BlockingIOError):
        fcntl.flock(one, fcntl.LOCK_EX | fcntl.LOCK_NB)
    os.close(one), os.write(two, b"owner"), os.close(two)
    assert (lakes[0] / "guard").read_bytes() == b"owner"


def test_a_resent_create_does_not_take_the_lock_file_of_another_node(nodes, lakes, proxy, spawn):
    proxy.faults({"match": {"method": "PUT", "path_contains": "x.lock", "times": 1}, "action": {"delay": {"ms": 60_000}}})
    loser = spawn("sh", "-Cc", ": > x.lock", cwd=lakes[0], stderr=subprocess.STDOUT)
    until(lambda: json.loads(call(f"{proxy.control}/faults"))[0]["fired"])
    nodes[0].crash()
    # The name is free once the lease of the crashed node has expired.
    until(lambda: subprocess.run(["sh", "-Cc", ": > x.lock"], cwd=lakes[1]).returncode == 0)
    nodes[0].start()
    assert "exist" in loser.communicate(timeout=WAIT_S)[0]


def test_a_mapped_write_outside_the_locked_ranges_is_a_conflict(lakes, stored):
    (lakes[0] / "f").write_bytes(bytes(4 << 20))
    for _ in range(3):
        (lakes[0] / "f").read_bytes(), time.sleep(0.2)
    with pytest.raises(OSError), open(lakes[0] / "f", "rb"), open(lakes[0] / "f", "r+b", buffering=0) as own:
        fcntl.lockf(own, fcntl.LOCK_EX, 1, 0), own.write(b"a")
        (memory := mmap.mmap(own.fileno(), 0))[5] = 1
        with open(lakes[1] / "f", "r+b") as other:
            fcntl.lockf(other, fcntl.LOCK_EX, 1, 9), os.pwrite(other.fileno(), b"b", 9)
        memory.close(), os.fsync(own)
    assert stored("f")["f"][9:10] == b"b"


def test_a_repeated_lock_needs_no_other_node(nodes, lakes, stored):
    assert is_free(lakes[0] / "lock") and is_free(lakes[1] / "lock")
    with open(lakes[1] / "lock") as file:
        register = stored(".snapshots-of-larder/locks/")
        nodes[0].crash()
        for mode in [fcntl.LOCK_EX, fcntl.LOCK_UN] * 50:
            fcntl.flock(file, mode)
        assert register and stored(".snapshots-of-larder/locks/") == register, "the arbiter was asked, and then suspected"


def test_locks_and_waiters_survive_restarts(nodes, lakes, spawn):
    holder = hold(spawn, lakes[0], "cp /etc/passwd result")
    waiter = spawn("flock", "lock", "cmp", "result", "/etc/passwd", cwd=lakes[1])
    for node in nodes[:2]:
        node.crash(), node.start()
        assert not is_free(lakes[2] / "lock") and waiter.poll() is None
    holder.communicate("\n")
    assert (holder.returncode, waiter.wait(WAIT_S)) == (0, 0)


def take_over(nodes, lakes):
    """Freezes the first node until the second has its lock."""
    nodes[0].process.send_signal(signal.SIGSTOP)
    try:
        subprocess.run(["flock", "lock", "-c", "echo new > result"], cwd=lakes[1], check=True, timeout=2 * WAIT_S)
    finally:
        nodes[0].process.send_signal(signal.SIGCONT)


@pytest.mark.starts_early
def test_a_program_whose_lock_has_lapsed_replaces_nothing(nodes, lakes, spawn, stored):
    holder = hold(spawn, lakes[0], "cp /etc/passwd result; echo $?; rm result; echo $?; flock -u 9; echo $?")
    take_over(nodes, lakes)
    assert [int(it) > 0 for it in holder.communicate("\n")[0].split()] == [True] * 3
    assert stored("result") == {"result": b"new\n"}
    assert is_free(lakes[0] / "lock") and (lakes[0] / "result").read_text() == "new\n"


MAPPER = """
import ctypes, fcntl, os
libc, lock = ctypes.CDLL(None), open("lock", "w")
libc.mmap.restype = ctypes.c_void_p
fcntl.flock(lock, fcntl.LOCK_EX)
file = os.open("result", os.O_RDWR | os.O_TRUNC)
os.ftruncate(file, 4)
pages = ctypes.c_void_p(libc.mmap(None, 4, 3, 1, file, 0))
os.close(file), input("held\\n")
ctypes.memmove(pages, b"late", 4), libc.munmap(pages, 4), input()
"""


def test_a_mapping_that_outlives_its_lock_replaces_nothing(nodes, lakes, spawn, stored):
    (lakes[0] / "result").write_text("old")
    holder = spawn(sys.executable, "-uc", MAPPER, cwd=lakes[0])
    assert holder.stdout.readline() == "held\n"
    take_over(nodes, lakes)
    print(file=holder.stdin, flush=True)
    until(lambda: list(nodes[0].state.glob("staging/kept/*")) or stored("result") != {"result": b"new\n"})
    assert stored("result") == {"result": b"new\n"}


def test_a_signal_ends_a_wait_and_a_kill_frees_a_lock(lakes, spawn):
    holder = hold(spawn, lakes[0])
    assert spawn("flock", "-w", "0.5", "-E", "7", lakes[1] / "lock", "true").wait(WAIT_S) == 7
    holder.kill()
    until(lambda: is_free(lakes[2] / "lock"))


def test_a_lock_follows_a_rename_and_leaves_the_name_of_a_removed_file(lakes, spawn):
    with open(lakes[0] / "old", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        waiter = spawn("sh", "-c", "exec 9<old; echo; exec flock 9", cwd=lakes[0])
        waiter.stdout.readline(), time.sleep(0.3)
        (lakes[0] / "old").rename(lakes[0] / "new")
        assert is_free(lakes[0] / "old") and not is_free(lakes[1] / "new") and waiter.poll() is None
        (lakes[0] / "new").unlink()
        assert is_free(lakes[0] / "new")


@pytest.mark.parametrize(("name", "mode"), [("d/lock", "--exclusive"), ("d/lock", "--shared"), ("d", "--exclusive")])
def test_a_file_that_is_locked_on_another_node_keeps_its_name(lakes, spawn, name, mode):
    (lakes[0] / "d").mkdir()
    holder = hold(spawn, lakes[0] / "d", "flock -u 9", mode)
    with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
        (lakes[1] / name).rename(lakes[1] / "new")
    assert os.listdir(lakes[2]) == ["d"]
    holder.communicate("\n")
    (lakes[1] / name).rename(lakes[1] / "new")


def test_a_renamed_file_stays_locked_for_a_node_that_has_it_open(lakes):
    (lakes[0] / "job").write_text("work")
    with open(lakes[0] / "job") as one, open(lakes[1] / "job") as two:
        fcntl.flock(one, fcntl.LOCK_SH)
        (lakes[0] / "job").rename(lakes[0] / "taken")
        fcntl.flock(one, fcntl.LOCK_EX)
        with pytest.raises(BlockingIOError):
            fcntl.flock(two, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(one, fcntl.LOCK_UN)
        assert is_free(lakes[2] / "job")


@pytest.mark.parametrize("content", ["", "work"])
def test_the_next_holder_finds_a_file_that_was_written_and_renamed(lakes, content):
    (lakes[0] / "job").write_text(content)
    with open(lakes[1] / "job", "r+b", 0) as late:
        with open(lakes[0] / "job", "r+b", 0) as first:
            fcntl.flock(first, fcntl.LOCK_EX), first.write(b"mine"), (lakes[0] / "job").rename(lakes[0] / "taken")
        fcntl.flock(late, fcntl.LOCK_EX)
        assert late.read() == b"mine" and not is_free(lakes[2] / "taken")
        late.write(b"!")
    assert {it.name: it.read_text() for it in lakes[2].iterdir()} == {"taken": "mine!"}


def test_a_locked_file_replaces_none_that_another_node_has_locked(lakes):
    (lakes[0] / "f").write_text("old"), (lakes[1] / "new").write_text("new")
    with open(lakes[0] / "f") as remote, open(lakes[1] / "f") as local, open(lakes[1] / "new") as new:
        fcntl.flock(remote, fcntl.LOCK_SH), fcntl.flock(local, fcntl.LOCK_SH), fcntl.flock(new, fcntl.LOCK_EX)
        with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
            (lakes[1] / "new").rename(lakes[1] / "f")
        fcntl.flock(remote, fcntl.LOCK_UN)
        (lakes[1] / "new").rename(lakes[1] / "f")
        assert not is_free(lakes[2] / "f", fcntl.LOCK_SH)
    until(lambda: is_free(lakes[2] / "f"))


def test_a_locked_file_that_is_not_saved_yet_keeps_its_directory(lakes):
    (lakes[0] / "d/e").mkdir(parents=True)
    with open(lakes[0] / "d/e/guard", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
            (lakes[1] / "d").rename(lakes[1] / "new")
        fcntl.flock(file, fcntl.LOCK_UN)
    (lakes[1] / "d").rename(lakes[1] / "new")


def test_a_rename_waits_for_a_holder_that_does_not_respond(nodes, lakes, spawn):
    (lakes[1] / "first").touch(), (lakes[1] / "first").rename(lakes[1] / "lock")
    hold(spawn, lakes[0])
    with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
        (lakes[1] / "lock").rename(lakes[1] / "new")
    nodes[0].process.send_signal(signal.SIGSTOP)
    threading.Timer(10, nodes[0].process.send_signal, [signal.SIGCONT]).start()
    with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
        (lakes[2] / "lock").rename(lakes[2] / "new")
    nodes[0].crash()
    (lakes[2] / "lock").rename(lakes[2] / "new")


def test_a_database_with_a_write_ahead_log_is_used_by_one_node_at_a_time(lakes):
    def query(lake):
        return subprocess.run(["sqlite3", lake / "db", "insert into t values (1); select count(*) from t"], capture_output=True, text=True)

    with contextlib.closing(sqlite3.connect(lakes[0] / "db")) as database:
        database.executescript("pragma journal_mode = wal; create table t(x)")
        assert query(lakes[0]).stdout == "1\n"
        assert "database is locked" in query(lakes[1]).stderr
    assert query(lakes[1]).stdout == "2\n"


def test_a_node_on_its_own_leaves_locks_to_the_kernel(lake, stored):
    with open(lake / "lock", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert f":{os.fstat(file.fileno()).st_ino} " in pathlib.Path("/proc/locks").read_text()
    assert not stored(".snapshots-of-larder/locks")
