# SPDX-License-Identifier: Apache-2.0
"""A job changes a store only under a lease: once it is stopped or has ended, nothing follows."""

import json
import os
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import FULL, ROOT, Proxy
from support.machines import Machines
from support.nodes import Cluster, until
from support.nodes import report as members
from support.stores import mount
from support.two_stores import jobs

FILES = 300
# Removing the files takes a minute or more.
SLOW = "max_requests_per_second = 5"


@pytest.fixture
def store(tmp_path):
    directory = tmp_path / "store" / "d"
    directory.mkdir(parents=True)
    for at in range(FILES):
        (directory / f"{at:03}").write_text("old")
    (tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    return directory


@pytest.fixture
def remote(minio, tmp_path):
    """A proxy in front of MinIO, with a bucket."""
    proxy = Proxy(minio.url, tmp_path / "requests.log")
    proxy.bucket = minio.bucket()
    proxy.stored = lambda: [it["Key"] for it in minio.s3.list_objects_v2(Bucket=proxy.bucket).get("Contents", [])]
    yield proxy
    proxy.stop()


@pytest.fixture
def make_nodes(larder_on, minio, store, remote, tmp_path):
    """Nodes with the mounts `disk`, `slow` (the same directory) and `remote`."""

    def make(count):
        mounts = {"disk": f"file://{store.parent}", "remote": f"s3://{remote.bucket}"}
        options = {"writable": ["slow", "remote"], "environment": {"AWS_ENDPOINT_URL": remote.url}}
        cluster = Cluster(lambda *it, **more: larder_on(minio, *it, **more), tmp_path / "key", mounts, **options)
        cluster.more = f'[[mount]]\nname = "slow"\nuri = "file://{store}"\nshared = true\n{SLOW}'
        nodes = [cluster.add() for _ in range(count)]
        cluster.agree()
        return nodes

    return make


def left(store):
    return len(list(store.iterdir()))


def report(node, job):
    return next((it for it in jobs(node) if it["id"] == job), {})


def begin_removal(nodes, store):
    """Returns the job's id once it is at work, and on the disk of every node."""
    job = nodes[0].cli("rm", "-r", "--yes", "--detach", "/slow").stdout.strip()
    until(lambda: left(store) < FILES and all((it.state / "jobs" / f"{job}.json").exists() for it in nodes))
    return job


def test_a_stop_waits_for_the_requests_in_flight(make_nodes, remote):
    first, second = make_nodes(2)
    remote.faults({"match": {"method": "PUT", "path_contains": "/copy/"}, "action": {"delay": {"ms": 2_000}}})
    job = first.cli("sync", "--detach", "/disk/d", "/remote/copy").stdout.strip()
    until(lambda: remote.stored() and remote.stats()["in_flight"] and report(second, job))
    assert "stopped" in second.cli("jobs", "stop", job).stdout
    assert remote.stats()["in_flight"] == 0
    assert report(second, job)["tally"]["files"] == len(remote.stored()) < FILES
    assert "stopped" in first.cli("jobs", "stop", job).stdout, "a stop can be repeated"


@pytest.mark.parametrize("moment", ["any", pytest.param("before a write", marks=FULL)])
def test_a_frozen_node_sends_nothing_after_the_end(make_nodes, remote, minio, tmp_path, moment):
    frozen, other, _ = make_nodes(3)
    if moment != "any":
        source, library = ROOT / "tests/system/programs/freeze_before_a_write.c", tmp_path / "freeze.so"
        subprocess.run(["gcc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, source], check=True)
        frozen.stop()
        frozen.environment["LD_PRELOAD"] = str(library)
        frozen.start()
    remote.delay(delay_ms=300)
    job = frozen.cli("sync", "--detach", "/disk/d", "/remote/copy").stdout.strip()
    if moment == "any":
        until(lambda: report(other, job) and any(key.startswith("copy/") for key in remote.stored()))
        frozen.process.send_signal(signal.SIGSTOP)
    until(lambda: report(other, job) and os.waitid(os.P_PID, frozen.process.pid, os.WSTOPPED | os.WNOHANG))
    try:
        assert len(remote.stored()) < FILES
        remote.delay(delay_ms=0)
        other.cli("jobs", job, "--follow")
        assert sum(key.startswith("copy/") for key in remote.stored()) == FILES
        minio.empty(remote.bucket)
        before = len(remote.log.read_text().splitlines())
    finally:
        frozen.process.send_signal(signal.SIGCONT)
    until(lambda: report(frozen, job)["state"] == "done" and not remote.stats()["in_flight"])
    frozen.stop()
    late = map(json.loads, remote.log.read_text().splitlines()[before:])
    assert [it["path"] for it in late if it["method"] == "PUT" and "/copy/" in it["path"]] == []


def test_a_job_fails_when_its_only_node_is_forgotten(make_nodes, store):
    lost, other = make_nodes(2)
    node = members(lost)[0]["id"]
    job = lost.cli("cp", "-r", "--detach", "--bwlimit", "1", f"file://{store}", "/remote/copy").stdout.strip()
    until(lambda: report(other, job))
    lost.crash()
    other.cli("forget", node)
    followed = other.cli("jobs", job, "--follow", check=False)
    assert followed.returncode != 0 and "has left the cluster" in followed.stdout + followed.stderr


def test_moves_in_opposite_directions_lose_no_file(make_nodes, store):
    nodes = make_nodes(2)
    for side in "ab":
        (store / side).mkdir()
        for at in range(3):
            (store / side / f"{side}{at}").write_text(side)
    moves = zip(nodes, ["ab", "ba"], strict=True)
    with ThreadPoolExecutor() as pool:
        done = [pool.submit(node.cli, "mv", "-r", f"/slow/{one}", f"/slow/{other}", check=False) for node, (one, other) in moves]
    assert any("would remove both copies" in it.result().stdout + it.result().stderr for it in done)
    assert {it.name for it in store.glob("[ab]/[ab]*")} == {f"{side}{at}" for side in "ab" for at in range(3)}


@FULL
def test_a_job_of_a_large_cluster_has_nine_voters_and_outlives_its_first_node(make_nodes, remote):
    first, other, *_ = make_nodes(12)
    remote.delay(delay_ms=300)
    job = first.cli("sync", "--detach", "/disk/d", "/remote/copy").stdout.strip()
    until(lambda: report(other, job) and any(key.startswith("copy/") for key in remote.stored()))
    first.crash()
    assert len(remote.stored()) < FILES
    remote.delay(delay_ms=0)
    other.cli("jobs", job, "--follow")
    assert len(remote.stored()) == FILES
    assert (other.state / "jobs" / f"{job}.json").read_text().count('"instance"') == 9


def test_a_restored_node_does_not_revive_a_job_that_the_others_have_dropped(make_nodes, store):
    *rest, restored = nodes = make_nodes(3)
    job = begin_removal(nodes, store)
    backup = (restored.state / "jobs" / f"{job}.json").read_bytes()
    rest[0].cli("jobs", "stop", job)
    count = left(store)
    until(lambda: all(report(it, job)["state"] == "stopped" for it in nodes))
    for node in nodes:
        node.stop()
        shutil.rmtree(node.state / "jobs")
    (restored.state / "job-tombstones").unlink(missing_ok=True)
    (restored.state / "jobs").mkdir()
    (restored.state / "jobs" / f"{job}.json").write_bytes(backup)
    restored.start()
    until(lambda: "majority" in report(restored, job).get("waiting", "") or left(store) < count)
    for node in rest:
        node.start()
    until(lambda: report(restored, job)["state"] == "stopped" or left(store) < count)
    assert left(store) == count


def test_one_node_of_two_goes_on_once_the_other_is_forgotten(make_nodes, store):
    survivor, lost = nodes = make_nodes(2)
    job = begin_removal(nodes, store)
    address = lost.config.split('"')[1]
    lost.kill()
    until(lambda: "waiting" in report(survivor, job))
    count, said = left(store), survivor.cli("jobs", job).stdout
    assert address in said and "larder forget" in said
    survivor.cli("load", "/disk/d")
    survivor.cli("cp", "-r", "/disk/d", "/remote/new")
    assert left(store) == count, "the old job waits, while a load and a new job run"
    survivor.cli("forget", address)
    until(lambda: left(store) < count)


def test_a_stop_that_lacks_a_majority_shows_in_the_job_and_completes_later(make_nodes, store):
    survivor, lost = nodes = make_nodes(2)
    job = begin_removal(nodes, store)
    lost.kill()
    assert survivor.cli("jobs", "stop", job, check=False).returncode == 1
    until(lambda: "is being stopped" in report(survivor, job).get("waiting", ""))
    lost.start()
    until(lambda: report(survivor, job)["state"] == "stopped")


@pytest.fixture
def far_nodes(store, tmp_path):
    """Three nodes in network namespaces of their own, and those namespaces."""
    mounts = mount(f"file://{store}", "slow", shared=True, writable=True) + SLOW
    with Machines(3) as machines, machines.cluster(tmp_path, mounts) as nodes:
        yield nodes, machines


def test_a_node_that_is_cut_off_is_named_and_stops_by_itself(far_nodes, store):
    nodes, machines = far_nodes
    job = begin_removal(nodes, store)
    for link in [(0, 1), (0, 2), (1, 0), (2, 0)]:
        machines.cut(*link)
    for order in ("pause", "stop"):
        said = nodes[1].cli("jobs", order, job, check=False)
        assert said.returncode == 1 and machines.address(0) in said.stderr, said.stderr
    until(lambda: report(nodes[1], job)["state"] == "stopped")
    count = left(store)
    assert "stopped" in nodes[1].cli("jobs", "stop", job).stdout, "the lease of the node that is cut off has expired"
    until(lambda: "majority" in report(nodes[0], job).get("waiting", ""))
    machines.heal()
    until(lambda: nodes[1].cli("jobs", "stop", job, check=False).returncode == 0)
    assert left(store) == count > 0 and report(nodes[0], job)["state"] == "stopped"
