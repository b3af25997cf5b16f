# SPDX-License-Identifier: Apache-2.0
"""What one node has queued, as the others see it. The store refuses an upload for as long as a test needs it queued."""

import fcntl
import itertools
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from support.harness import FULL, WAIT_S, until
from support.nodes import report
from support.proxied_lake import error_of, settled
from support.queuing_lake import pretend_reboot, sync


class Pair:
    """Two nodes with write-back. Each new directory is used by the first alone, until a test reads it."""

    def __init__(self, cluster, proxy):
        self.cluster = cluster
        self.writer, self.reader = cluster.nodes
        self.here, self.there = (it.fuse / "lake" for it in cluster.nodes)
        self.proxy = proxy
        self.numbers = itertools.count()
        self.reader.cli("rules", "set", "/lake", "--write-back")
        # The store is probed in the background, and closes wait until it has passed.
        until(self.has_write_back)

    def has_write_back(self):
        path = self.here / self.new_directory() / "probe"
        self.refuse("probe")
        error = error_of(path.write_text, "probe")
        self.proxy.faults()
        error_of(sync, path)
        path.unlink(missing_ok=True)
        sync(self.here)
        return error is None

    def new_directory(self):
        name = f"d{next(self.numbers)}"
        (self.here / name).mkdir()
        return name

    def refuse(self, containing):
        self.proxy.faults({"match": {"method": "PUT", "path_contains": containing}, "action": {"status": {"code": 400}}})

    def queue(self, name, text):
        """Writes a file whose upload has failed once, and is repeated only on demand."""
        self.refuse(name)
        (self.here / name).write_text(text)
        assert error_of(sync, self.here / name) == "EIO"
        self.proxy.faults()


@pytest.fixture
def pair(make_cluster, proxy):
    yield Pair(make_cluster(2, mounted=True, writable=["lake"]), proxy)
    proxy.faults()


def is_announced(pair, name):
    """Whether the reader's barriers over the directory `name` ask the writer."""
    try:
        return f"/{name}/" in (pair.reader.state / "peer-queues.json").read_text()
    except FileNotFoundError:
        return False


def test_every_front_end_of_another_node_sees_a_queued_file(pair, tmp_path):
    s3, cli = pair.reader.s3, pair.reader.cli

    def synced(key):
        cli("sync", f"/lake/{os.path.dirname(key)}", f"file://{tmp_path}/out")
        return (tmp_path / "out/f").read_text()

    def flushed(key):
        sync(pair.there / os.path.dirname(key))
        return settled(pair.writer) == {} and key

    def renamed(key):
        (pair.there / key).parent.rename(pair.there / "renamed")
        return (pair.here / "renamed/f").read_text()

    views = [
        lambda key: (pair.there / key).read_text(),
        lambda key: os.listdir((pair.there / key).parent) == ["f"] and key,
        lambda key: s3.get_object(Bucket="lake", Key=key)["Body"].read().decode(),
        lambda key: s3.list_objects_v2(Bucket="lake", Prefix=key[:-2])["Contents"][-1]["Key"],
        lambda key: cli("cat", f"/lake/{key}").stdout,
        synced,
        flushed,
        renamed,
    ]
    for key, view in [(f"{pair.new_directory()}/f", it) for it in views]:
        pair.queue(key, key)
        assert view(key) == key


def test_a_barrier_fails_for_an_upload_of_another_node_that_is_slow_to_fail(pair):
    name = pair.new_directory()
    pair.queue(f"{name}/f", "text")
    pair.refuse(f"{name}/f")
    # Longer than the writer may take to answer one message.
    pair.proxy.delay(delay_ms=1500)
    assert pair.reader.cli("flush", f"/lake/{name}", check=False).returncode == 6
    pair.proxy.delay(delay_ms=0)


def test_a_queued_overwrite_replaces_what_another_kernel_has_cached(pair, stored):
    name = pair.new_directory()
    (pair.here / name / "f").write_text("old")
    sync(pair.here)
    # The first node has closed the directory once the second no longer hears of it.
    until(lambda: "write-back" not in pair.writer.cli("locks").stdout)
    assert (pair.there / name / "f").read_text() == "old"

    def is_queued():
        pair.refuse(f"{name}/f")
        error = error_of((pair.here / name / "f").write_text, "newer")
        pair.proxy.faults()
        if error:
            (pair.here / name / "f").write_text("old")
        return error is None

    until(is_queued)
    assert (pair.there / name / "f").stat().st_size == len("newer")
    assert stored(f"{name}/f") == {f"{name}/f": b"newer"}


def test_a_marker_follows_what_another_node_has_queued_below_it(pair, stored):
    name = pair.new_directory()
    for marker, write in [("_SUCCESS", lambda key: (pair.there / key).touch()),
                          ("done", lambda key: pair.reader.s3.put_object(Bucket="lake", Key=key))]:
        (pair.here / name / f"part={marker[-1]}").mkdir()
        part = f"{name}/part={marker[-1]}/rows"
        pair.refuse("rows")
        error_of((pair.here / part).write_text, "rows")
        with pytest.raises((OSError, ClientError)):
            write(f"{name}/{marker}")
        assert stored(f"{name}/{marker}") == {}
        pair.proxy.faults()
        write(f"{name}/{marker}")
        assert stored(part) == {part: b"rows"}
        name = pair.new_directory()


def test_a_failed_upload_fails_only_the_readers_of_its_file(pair):
    name = pair.new_directory()
    pair.refuse("refused")
    (pair.here / name / "refused").write_text("late")
    (pair.here / name / "other").write_text("other")
    assert error_of((pair.there / name / "refused").read_text) == "EIO"
    assert (pair.there / name / "other").read_text() == "other"
    (pair.there / name / "theirs").write_text("theirs")
    pair.proxy.faults()
    assert (pair.there / name / "refused").read_text() == "late"


def test_a_queued_file_is_seen_after_a_crash_of_its_node(pair):
    key = f"{pair.new_directory()}/f"
    pair.queue(key, "queued")
    pair.writer.kill()
    pair.writer.start()
    assert (pair.there / key).read_text() == "queued"


def test_the_queue_of_a_lost_node_blocks_nobody_and_replaces_nothing(pair, stored):
    key = f"{pair.new_directory()}/f"
    pair.queue(key, "queued")
    pair.writer.process.send_signal(signal.SIGSTOP)
    try:
        assert not (pair.there / key).exists()
        (pair.there / key).write_text("newer")
        sync(pair.there / key)
    finally:
        pair.writer.process.send_signal(signal.SIGCONT)
    assert error_of(sync, pair.here) == "EIO"
    assert (stored(key), settled(pair.writer)) == ({key: b"newer"}, {key: b"queued"})


def test_a_silent_node_fails_the_barriers_over_its_queue_until_it_returns(pair, stored):
    name, other = pair.new_directory(), pair.new_directory()
    sync(pair.here)
    pair.queue(f"{name}/part", "queued")
    node = report(pair.writer)[0]["id"]
    pair.writer.process.send_signal(signal.SIGSTOP)
    try:
        flushed = pair.reader.cli("flush", f"/lake/{name}", check=False)
        assert flushed.returncode == 6 and node in flushed.stderr and f"/{name}/" in flushed.stderr
        assert [error_of(sync, it) for it in [pair.there / name, pair.there / other]] == ["EIO", None]
        pair.reader.cli("flush", f"/lake/{other}")
        assert error_of((pair.there / name / "_SUCCESS").touch) == "EIO"
        assert stored(f"{name}/") == {f"{name}/": b""}
    finally:
        pair.writer.process.send_signal(signal.SIGCONT)
    until(lambda: error_of(sync, pair.there / name) is None)
    assert stored(f"{name}/part") == {f"{name}/part": b"queued"}


def test_a_directory_is_not_removed_beside_the_queue_of_a_silent_node(pair, stored):
    name, other = pair.new_directory(), pair.new_directory()
    sync(pair.here)
    pair.queue(f"{name}/part", "queued")
    pair.writer.process.send_signal(signal.SIGSTOP)
    try:
        assert error_of((pair.there / name).rmdir) == "EIO"
        (pair.there / other).rmdir()
    finally:
        pair.writer.process.send_signal(signal.SIGCONT)
    until(lambda: error_of(sync, pair.there / name) is None)
    assert stored(f"{name}/part") == {f"{name}/part": b"queued"}


@FULL
def test_a_lost_queue_counts_after_a_restart_and_on_a_new_node_until_it_is_forgotten(pair):
    name = pair.new_directory()
    pair.queue(f"{name}/part", "queued")
    node = report(pair.writer)[0]["id"]
    until((pair.reader.state / "peer-queues.json").exists)
    pair.writer.kill()
    pair.reader.cli("restart")
    pair.cluster.first = int(report(pair.reader)[0]["address"].rpartition(":")[2])
    nodes = [pair.reader, pair.cluster.add()]
    assert [it.cli("flush", f"/lake/{name}", check=False).returncode for it in nodes] == [6, 6]
    pair.reader.cli("forget", node)
    for it in nodes:
        until(lambda it=it: it.cli("flush", f"/lake/{name}", check=False).returncode == 0)


@FULL
def test_after_an_unreadable_record_barriers_fail_for_a_silent_node_until_it_is_forgotten(pair):
    name = pair.new_directory()
    record = pair.reader.state / "peer-queues.json"
    node = report(pair.writer)[0]["id"]

    def flush_after_restart(content=None):
        pair.reader.kill()
        if content is not None:
            record.write_text(content)
        pair.reader.start()
        return pair.reader.cli("flush", f"/lake/{name}", check=False)

    assert flush_after_restart("").returncode == 0
    # A node writes through for a few seconds after a member has stopped responding.
    until(pair.has_write_back)
    name = pair.new_directory()
    pair.queue(f"{name}/part", "queued")
    pair.writer.kill()
    for content in ['[{"node":', None]:
        flushed = flush_after_restart(content)
        assert flushed.returncode == 6 and f"larder forget {node}" in flushed.stderr
    pair.reader.cli("forget", node)
    until(lambda: pair.reader.cli("flush", f"/lake/{name}", check=False).returncode == 0)
    until(lambda: not record.exists())


def test_a_loss_fails_one_barrier_of_each_node_and_a_stopped_node_fails_none(pair, origin, bucket):
    name = pair.new_directory()
    pair.queue(f"{name}/part", "queued")
    origin.s3.put_object(Bucket=bucket, Key=f"{name}/part", Body=b"theirs")
    (pair.there / name / "part").stat()
    assert settled(pair.writer) == {f"{name}/part": b"queued"}
    assert [error_of(sync, it / name) for it in [pair.there, pair.there, pair.here, pair.here]] == ["EIO", None] * 2
    sync(pair.there)
    (pair.here / pair.new_directory() / "last").write_text("last")
    pair.writer.stop()
    sync(pair.there)


def test_a_lost_queue_fails_one_marker_of_another_node(pair, stored):
    name = pair.new_directory()
    sync(pair.here)
    pair.queue(f"{name}/part", "queued")
    pair.writer.kill()
    pretend_reboot(pair.writer)
    pair.writer.start()
    marker = pair.there / name / "_SUCCESS"
    assert error_of(marker.write_text, "first") == "EIO"
    assert (settled(pair.reader), stored(f"{name}/")) == ({f"{name}/_SUCCESS": b"first"}, {f"{name}/": b""})
    marker.write_text("second")
    assert [error_of(sync, pair.there / name) for _ in range(3)] == ["EIO", "EIO", None]


@pytest.mark.parametrize("restart", [False, True])
def test_a_failed_write_through_fails_the_barriers_of_another_node(pair, stored, restart):
    name, other = pair.new_directory(), pair.new_directory()
    pair.writer.cli("rules", "set", "/lake", "--no-write-back")
    sync(pair.here)
    until(lambda: not is_announced(pair, name))
    pair.refuse("part")
    assert error_of((pair.here / name / "part").write_text, "pending") is not None
    if restart:
        pair.writer.kill()
        pair.writer.start()
    until(lambda: is_announced(pair, name))
    flushed = pair.reader.cli("flush", f"/lake/{name}", check=False)
    assert flushed.returncode == 6 and f"/lake/{name}/part" in flushed.stderr
    assert [error_of(sync, pair.there / it) for it in [name, other]] == ["EIO", None]
    assert error_of((pair.there / name / "_SUCCESS").touch) == "EIO"
    assert stored(f"{name}/") == {f"{name}/": b""}
    pair.proxy.faults()
    until(lambda: error_of(sync, pair.there / name) is None)
    assert stored(f"{name}/part") == {f"{name}/part": b"pending"}


def test_a_file_that_is_set_aside_outside_a_queue_fails_a_barrier_of_another_node(pair, origin, bucket):
    pair.writer.s3.put_object(Bucket="lake", Key="aside/results", Body=b"head\n")
    pair.writer.cli("rules", "set", "/lake", "--no-write-back")
    results = open(pair.here / "aside/results", "ab", buffering=0)  # noqa: SIM115
    results.write(b"mine\n")
    origin.s3.put_object(Bucket=bucket, Key="aside/results", Body=b"theirs\n")
    assert error_of(results.close) == "ESTALE"
    until(lambda: settled(pair.writer) and is_announced(pair, "aside"))
    assert [error_of(sync, it / "aside") for it in [pair.there, pair.there, pair.here, pair.here]] == ["EIO", None] * 2
    until(lambda: not is_announced(pair, "aside"))


def test_a_returning_node_spares_what_a_rerun_has_written_even_with_equal_content(pair, stored):
    name = pair.new_directory()
    here, there = pair.here / name, pair.there / name
    (here / "emptied").mkdir()
    for file in ["removed", "overwritten"]:
        (here / file).write_text("same")
    sync(here)
    pair.proxy.faults(*[{"match": {"method": "PUT", "path_contains": it}, "action": {"status": {"code": 403}}} for it in ["held", "was-"]])
    (here / "held").write_text("holds the ordered changes back")
    (here / "removed").unlink()
    (here / "overwritten").write_text("older")
    (here / "emptied").rmdir()
    (here / "was-directory").mkdir()
    (here / "was-directory/f").write_text("older")
    pair.writer.kill()
    pair.proxy.faults()
    (there / "emptied").rmdir()
    (there / "emptied").mkdir()
    (there / "held").mkdir()
    newer = {"removed": b"same", "overwritten": b"same", "was-directory": b"file", "held/f": b"inside"}
    for file, data in newer.items():
        (there / file).write_bytes(data)
    assert settled(pair.reader) == {}
    pair.writer.start()
    assert error_of(sync, here) == "EIO"
    assert settled(pair.writer).keys() == {f"{name}/{it}" for it in ["held", "overwritten", "was-directory/f"]}
    assert {key.removeprefix(f"{name}/"): it for key, it in stored(name).items() if not key.endswith("/")} == newer
    assert (here / "emptied").is_dir()


def test_what_is_written_under_a_lock_is_stored_at_its_close(pair, stored):
    name = pair.new_directory()
    with open(pair.here / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        (pair.here / name / "f").write_text("guarded")
        assert stored(f"{name}/f") == {f"{name}/f": b"guarded"}


def test_two_nodes_that_write_in_one_directory_lose_nothing(pair, stored):
    name = pair.new_directory()
    script = 'for it in $(seq 15); do echo $0 $it >>log; mkdir lock-$it 2>/dev/null && echo $it; echo $it >$0.tmp; mv $0.tmp $0; done'

    def run(root):
        command = ["sh", "-ec", script + "; :", root.parent.parent.name]
        return subprocess.run(command, cwd=root / name, check=True, capture_output=True, text=True, timeout=3 * WAIT_S).stdout.split()

    with ThreadPoolExecutor() as pool:
        winners = [it for output in pool.map(run, [pair.here, pair.there]) for it in output]
    assert sorted(map(int, winners)) == list(range(1, 16))
    pair.reader.cli("flush", "/lake")
    files = {key: data for key, data in stored(f"{name}/").items() if not key.endswith("/")}
    assert len(set(files.pop(f"{name}/log").splitlines())) == 30
    assert list(files.values()) == [b"15\n"] * 2
    assert [settled(it) for it in pair.cluster.nodes] == [{}, {}]


def test_another_node_sees_a_queued_mode(pair):
    name = f"{pair.new_directory()}/file"
    (pair.here / name).write_text("text")
    sync(pair.here)
    pair.proxy.faults({"match": {"method": "PUT", "path_contains": name}, "action": {"status": {"code": 503}}})
    (pair.here / name).chmod(0o600)
    pair.proxy.faults()
    assert ((pair.there / name).stat().st_mode, (pair.there / name).read_text()) == (0o100600, "text")
