# SPDX-License-Identifier: Apache-2.0
"""Moves and appends that meet changes through another node, or through another name for one bucket."""

import errno
import fcntl
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from io import FileIO

import pytest
from support.harness import WAIT_S, until
from support.idle import until_idle
from support.nodes import Cluster
from support.relay import Relay
from support.servers import Lake


class Gate:
    """Holds back the first request that `matches` until it is opened."""

    def __init__(self, relay, matches):
        self.is_reached, self.is_open = threading.Event(), threading.Event()
        self.matches, relay.intercept = matches, self.intercept

    def intercept(self, request):
        if self.matches(request) and not self.is_reached.is_set():
            self.is_reached.set()
            self.is_open.wait(WAIT_S)

    def let_pass(self, pool, first, *others):
        """Runs `first` up to the gate, gives `others` a second to overtake it, and returns all outcomes."""
        calls = [pool.submit(first)]
        assert self.is_reached.wait(WAIT_S)
        calls += [pool.submit(it) for it in others]
        overtaken = wait(calls[1:], timeout=1).done
        self.is_open.set()
        return [it.exception(WAIT_S) for it in calls], len(overtaken)


@pytest.fixture
def lake(minio, larder_on):
    return Lake(minio, larder_on)


@pytest.fixture
def relay(minio):
    with Relay(minio) as running:
        yield running


@pytest.fixture
def cluster(lake, relay, larder_on, tmp_path):
    """Two nodes that mount one bucket as `lake` and as `twin`."""
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    mounts = dict.fromkeys(["lake", "twin"], f"s3://{lake.bucket}")
    cluster = Cluster(lambda *it, **options: larder_on(relay, *it, **options), key, mounts, mounted=True,
                      writable=list(mounts))
    cluster.add(), cluster.add(), cluster.agree()
    yield cluster
    for node in cluster.nodes:
        node.stop()


@pytest.fixture
def nodes(cluster):
    return cluster.nodes


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as running:
        yield running


def removal_of(key):
    return lambda request: (request.command, request.key) == ("DELETE", key)


def test_changes_below_a_directory_wait_for_its_rename_on_every_node(lake, relay, nodes, pool):
    (one, two), names = nodes, ["mount", "other name", "s3", "own s3"]
    for at in range(4):
        for name in names:
            lake.put(f"run-{at}/{name}", b"first")
    saves = {
        "mount": lambda top: (two.fuse / "lake" / top / "mount").write_bytes(b"saved"),
        "other name": lambda top: (two.fuse / "twin" / top / "other name").write_bytes(b"saved"),
        "s3": lambda top: two.s3.put_object(Bucket="lake", Key=f"{top}/s3", Body=b"saved"),
        "own s3": lambda top: one.s3.put_object(Bucket="twin", Key=f"{top}/own s3", Body=b"saved"),
    }
    for at, name in enumerate(names):
        # MinIO ignores the removal's precondition, so only the wait can protect a save at this moment.
        old, new = f"run-{at}", f"done-{at}"
        gate = Gate(relay, removal_of(f"{old}/{name}"))
        rename = lambda old=old, new=new: os.rename(one.fuse / "lake" / old, one.fuse / "lake" / new)
        assert gate.let_pass(pool, rename, lambda old=old, name=name: saves[name](old)) == ([None, None], 0)
        saved, moved = {name: b"saved"}, dict.fromkeys(names, b"first")
        assert (lake.stored(f"{old}/"), lake.stored(f"{new}/")) == ((saved, moved) if "s3" in name else ({}, moved | saved))


def test_a_node_that_restarts_during_a_rename_lets_no_write_pass_it(lake, relay, nodes, pool):
    one, two = nodes
    lake.put("run/f", b"first")
    gate = Gate(relay, removal_of("run/f"))
    rename = pool.submit(os.rename, one.fuse / "lake/run", one.fuse / "lake/done")
    assert gate.is_reached.wait(WAIT_S)
    two.crash()
    # The request waits in the keeper's socket, so it is the first that the next process gets.
    save = pool.submit(two.s3.put_object, Bucket="lake", Key="run/f", Body=b"saved")
    two.start()
    wait([save], timeout=1)
    gate.is_open.set()
    rename.result(WAIT_S), save.result(WAIT_S)
    assert lake.stored() == {"run/f": b"saved", "done/f": b"first"}


@pytest.mark.parametrize("route", ["mount", "job"])
@pytest.mark.parametrize("writer", [0, 1])
def test_a_write_does_not_come_between_the_check_and_the_removal_of_a_move(lake, relay, nodes, pool, route, writer):
    lake.put("old/f", b"first"), lake.put("new/", b"")
    move = {
        "mount": lambda: os.rename(nodes[0].fuse / "lake/old/f", nodes[0].fuse / "lake/new/f"),
        "job": lambda: nodes[0].cli("mv", "-r", "/lake/old", "/lake/new", check=False),
    }[route]
    save = lambda: nodes[writer].s3.put_object(Bucket="lake", Key="old/f", Body=b"saved")
    assert Gate(relay, removal_of("old/f")).let_pass(pool, move, save)[0] == [None, None]
    assert b"saved" in lake.stored().values()


@pytest.mark.parametrize("route", ["s3", "mount", "store"])
def test_while_a_member_is_away_only_an_unexplained_removal_fails_a_write(lake, relay, cluster, pool, route):
    one, two = cluster.nodes
    three = cluster.add()
    cluster.agree()
    three.stop()
    until(lambda: "away" in one.cli("status", check=False).stdout)
    remove = {
        "s3": lambda: two.s3.delete_object(Bucket="twin", Key="f"),
        "mount": lambda: os.unlink(two.fuse / "lake/f"),
        "store": lambda: lake.server.s3.delete_object(Bucket=lake.bucket, Key="f"),
    }[route]
    # The writer looks for the flag of a move once the store has its file.
    gate = Gate(relay, lambda it: it.command == "HEAD" and "/moves/" in it.key)
    write = pool.submit(one.s3.put_object, Bucket="lake", Key="f", Body=b"saved")
    assert gate.is_reached.wait(WAIT_S)
    remove()
    gate.is_open.set()
    failure = write.exception(WAIT_S)
    assert ("removed during the write" in str(failure) if route == "store" else failure is None), failure
    assert "f" not in lake.stored()


def test_a_rename_waits_for_an_upload_in_progress_on_another_node(lake, relay, nodes, pool):
    one, two = nodes
    lake.put("run/f", b"first")
    gate = Gate(relay, lambda request: (request.command, request.key) == ("PUT", "run/f"))
    save = lambda: two.s3.put_object(Bucket="lake", Key="run/f", Body=b"saved")
    rename = lambda: os.rename(one.fuse / "lake/run", one.fuse / "lake/done")
    assert gate.let_pass(pool, save, rename) == ([None, None], 0)
    assert lake.stored() == {"done/f": b"saved"}


@pytest.mark.parametrize("first, second, stored", [
    (("run", "x"), ("run", "y"), "x/f"),
    (("run", "x"), ("run/f", "out"), "x/f"),
    (("run/f", "out"), ("run", "x"), "out"),
    (("run/f", "mine"), ("run/f", "theirs"), "mine"),
])
def test_a_file_that_two_nodes_move_at_once_has_one_name(lake, relay, nodes, pool, first, second, stored):
    def rename(node, names):
        return lambda: os.rename(*(node.fuse / "lake" / it for it in names))

    lake.put("run/f", b"claimed")
    gate = Gate(relay, removal_of("run/f"))
    (won, lost), _ = gate.let_pass(pool, rename(nodes[0], first), rename(nodes[1], second))
    assert (won, [key for key in lake.keys("") if not key.endswith("/")]) == (None, [stored])
    assert isinstance(lost, FileNotFoundError) or stored == "out"


@pytest.mark.parametrize("is_removal", [True, False])
def test_a_call_that_has_waited_for_a_rename_finds_the_directory_gone(lake, relay, nodes, pool, is_removal):
    one, two = (it.fuse / "lake" for it in nodes)
    lake.put("d/f", b"d"), lake.put("e/f", b"e")
    late = (two / "d/f").unlink if is_removal else lambda: os.rename(two / "e", two / "d/e")
    (won, lost), _ = Gate(relay, removal_of("d/f")).let_pass(pool, lambda: os.rename(one / "d", one / "e/d"), late)
    assert (won, type(lost), lake.stored()) == (None, FileNotFoundError, {"e/d/f": b"d", "e/f": b"e"})


@pytest.mark.parametrize("is_moved", [False, True])
def test_only_one_node_removes_a_file(lake, relay, nodes, pool, is_moved):
    one, two = (it.fuse / "lake" for it in nodes)
    lake.put("job", b"work")
    claim = (lambda: os.rename(one / "job", one / "mine")) if is_moved else (one / "job").unlink
    (won, lost), _ = Gate(relay, removal_of("job")).let_pass(pool, claim, (two / "job").unlink)
    assert (won, type(lost)) == (None, FileNotFoundError)


@pytest.mark.parametrize("name", ["name", "name.lock"])
def test_a_slow_mkdir_keeps_out_an_exclusive_file_but_not_another_mkdir(lake, relay, nodes, pool, name):
    one, two = (it.fuse / "lake" for it in nodes)
    gate = Gate(relay, lambda request: (request.command, request.key) == ("PUT", f"{name}/"))
    # The open is still waiting when the directory appears.
    create = lambda: (time.sleep(0.5), (two / name).touch(exist_ok=False))
    (won, lost), _ = gate.let_pass(pool, (one / name).mkdir, create)
    assert (won, type(lost)) == (None, FileExistsError)
    gate = Gate(relay, lambda request: (request.command, request.key) == ("PUT", "both/"))
    slow = pool.submit((one / "both").mkdir, exist_ok=True)
    assert gate.is_reached.wait(WAIT_S)
    (two / "both").mkdir(exist_ok=True)
    gate.is_open.set(), slow.result(WAIT_S)


def test_the_lock_of_a_node_that_has_died_expires(lake, relay, nodes, pool):
    one, two = nodes
    lake.put("run/f", b"first")
    gate = Gate(relay, lambda request: (request.command, request.key) == ("PUT", "done/f"))
    pool.submit(os.rename, one.fuse / "lake/run", one.fuse / "lake/done")
    assert gate.is_reached.wait(WAIT_S)
    one.kill()
    two.s3.put_object(Bucket="lake", Key="run/f", Body=b"saved")
    gate.is_open.set()
    assert lake.stored("run/") == {"f": b"saved"}


@pytest.mark.parametrize("route", ["mount", "command"])
def test_opposite_moves_of_one_file_leave_it_under_one_name(lake, relay, nodes, pool, route):
    def move(node, mount, source, target):
        if route == "command":
            return lambda: node.cli("mv", f"/{mount}/{source}", f"/{mount}/{target}")
        return lambda: os.rename(node.fuse / mount / source, node.fuse / mount / target)

    lake.put("a", b"precious")
    gate = Gate(relay, removal_of("a"))
    outcomes, _ = gate.let_pass(pool, move(nodes[0], "lake", "a", "b"), move(nodes[1], "twin", "b", "a"))
    assert (outcomes, lake.stored()) == ([None, None], {"a": b"precious"})


def test_mv_onto_another_name_of_its_source_removes_nothing(lake, nodes):
    lake.put("d/f", b"precious")
    for source, target in ("lake/d/f", "twin/d/f"), ("lake/d", "twin/d/inner"):
        assert subprocess.run(["mv", source, target], cwd=nodes[0].fuse, timeout=WAIT_S).returncode == 1
        assert lake.stored() == {"d/f": b"precious"}
    subprocess.run(["mv", "lake/d/f", "twin/d/f2"], cwd=nodes[0].fuse, timeout=WAIT_S, check=True)
    assert lake.stored() == {"d/f2": b"precious"}


def test_opposite_jobs_are_refused_under_two_names(lake, relay, nodes, pool):
    for key in "a/f", "b/f":
        lake.put(key, b"precious")
    gate = Gate(relay, removal_of("a/f"))
    moving = pool.submit(nodes[0].cli, "mv", "-r", "/lake/a", "/lake/b")
    assert gate.is_reached.wait(WAIT_S)
    back = nodes[0].cli("mv", "-r", "/twin/b", "/twin/a", check=False)
    gate.is_open.set()
    moving.result(WAIT_S)
    assert (back.returncode, lake.stored()) == (2, {"b/f": b"precious"})
    assert "moves files back" in back.stderr


def test_racing_appends_both_reach_the_file(lake, nodes):
    def race(first, second):
        first.write(b"1"), second.write(b"2")
        first.close(), second.close()

    one, two = (node.fuse / "lake" for node in nodes)
    race(FileIO(one / "new", "a"), FileIO(two / "new", "a"))
    lake.put("stored", b"0")
    race(FileIO(one / "stored", "a"), FileIO(two / "stored", "a"))
    lake.put("edited", b"0")
    race(FileIO(one / "edited", "a"), FileIO(two / "edited", "r+"))
    # The second has written the file itself just before, or still has it open since it created it.
    (two / "own").write_bytes(b"0")
    race(FileIO(one / "own", "a"), FileIO(two / "own", "a"))
    log = FileIO(two / "log", "a")
    log.write(b"0"), os.fsync(log.fileno())
    race(FileIO(one / "log", "a"), log)
    assert lake.stored() == {"new": b"12", "edited": b"21"} | dict.fromkeys(["stored", "own", "log"], b"012")


@pytest.mark.parametrize("length", [1, 33 << 20])
def test_equal_changes_on_two_nodes_count_twice_only_if_they_append(lake, nodes, length):
    one, two = (node.fuse / "lake/f" for node in nodes)
    lake.put("f", bytes(length))
    with FileIO(two, "r+") as second, FileIO(one, "r+") as first:
        os.pwrite(first.fileno(), b"\0", length), time.sleep(0.01), os.pwrite(second.fileno(), b"\0", length)
    with FileIO(two, "a") as second, FileIO(one, "a") as first:
        first.write(b"done"), time.sleep(0.01), second.write(b"done")
    assert lake.stored()["f"][length:] == b"\0donedone"


def test_a_lock_follows_an_edit_that_is_replaced_while_it_is_fetched(lake, relay, nodes, pool):
    def write_locked(file, at, unlock=False):
        fcntl.lockf(file, fcntl.LOCK_EX, 1, at), os.pwrite(file.fileno(), b"%d" % at, at)
        if unlock:
            fcntl.lockf(file, fcntl.LOCK_UN, 1, at)

    lake.put("f", b"....")
    with FileIO(nodes[0].fuse / "lake/f", "r+") as one, FileIO(nodes[1].fuse / "lake/f", "r+") as two:
        write_locked(one, 0), write_locked(two, 1, unlock=True)
        nodes[1].cli("free", "/lake/f")
        gate = Gate(relay, lambda request: (request.command, request.key) == ("GET", "f"))
        slow = pool.submit(write_locked, one, 2)
        assert gate.is_reached.wait(WAIT_S)
        write_locked(two, 3, unlock=True)
        gate.is_open.set(), slow.result(WAIT_S)
    assert lake.stored()["f"] == b"0123"


@pytest.mark.parametrize("length", [0, (1 << 20) - 10])
def test_a_read_during_a_truncation_gets_no_zeros(lake, relay, nodes, pool, length):
    lake.put("f", b"x" * (last := (1 << 20) - 1) + b"x")
    gate, read = Gate(relay, lambda request: (request.command, request.key) == ("PUT", "f")), []
    with FileIO(path := nodes[0].fuse / "lake/f") as file:
        gate.let_pass(pool, lambda: os.truncate(path, length), lambda: read.append(os.pread(file.fileno(), 1, last)))
    assert read in ([b""], [b"x"])


@pytest.mark.parametrize("is_directory_first", [False, True])
def test_a_name_goes_to_a_file_or_to_a_directory(lake, relay, nodes, pool, is_directory_first):
    lake.put("source", b"x")
    one, two = (node.fuse / "lake" for node in nodes)
    creators = {"file": lambda it: it.write_bytes(b"x"), "pipe": os.mkfifo, "symlink": partial(os.symlink, "x"),
                "link": partial(os.link, one / "source"), "rename": partial(os.rename, one / "source")}
    outcomes, expected = {}, {}
    for name, create in creators.items():
        calls, key = [partial(create, one / name), (two / name).mkdir], name + "/" * is_directory_first
        gate = Gate(relay, lambda request, key=key: (request.command, request.key) == ("PUT", key))
        errors, _ = gate.let_pass(pool, *(calls[::-1] if is_directory_first else calls))
        outcomes[name] = [it and it.errno for it in errors]
        expected[name] = [None, errno.EISDIR if is_directory_first and name in ("file", "rename") else errno.EEXIST]
    assert outcomes == expected


def test_the_late_unlock_of_a_killed_holder_leaves_the_next_lock_alone(lake, relay, nodes):
    # On one CPU, the kernel gives one of the next open files the killed one's address as its id.
    program = """if True:
        import fcntl, os, sys
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        if not (child := os.fork()):
            file = os.open(sys.argv[1], os.O_RDWR)
            fcntl.flock(file, fcntl.LOCK_EX), os.write(file, b"1"), fcntl.flock(file, fcntl.LOCK_UN), os._exit(0)
        input(), os.kill(child, 9), os.wait(), print(flush=True)
        files = [os.open(sys.argv[1], os.O_RDONLY) for _ in range(64)]
        for file in files * 100:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB), input("\\n"), sys.exit()
            except BlockingIOError:
                pass"""
    lake.put("f", b"0")
    gate = Gate(relay, lambda request: (request.command, request.key) == ("PUT", "f"))
    command = [sys.executable, "-c", program, nodes[0].fuse / "lake/f"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as holder:
        assert gate.is_reached.wait(WAIT_S)
        holder.stdin.write(b"\n"), holder.stdout.readline(), time.sleep(2), gate.is_open.set()
        assert holder.stdout.readline()
        until(lambda: lake.stored()["f"] == b"1")
        until_idle(*nodes)
        with FileIO(nodes[1].fuse / "lake/f") as other, pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        holder.communicate(b"\n")


def test_an_append_follows_a_directory_without_a_marker(lake, nodes):
    one, two = (node.fuse / "lake" for node in nodes)
    lake.put("run/log", b"0")
    with open(two / "run/log", "ab", buffering=0) as log:
        log.write(b"1")
        os.rename(one / "run", one / "done")
    assert lake.stored() == {"done/log": b"01"}
