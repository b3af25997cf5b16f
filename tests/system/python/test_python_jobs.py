# SPDX-License-Identifier: Apache-2.0
"""Jobs and snapshots from Python, on the control socket and over the HTTP API."""

import json
from datetime import timedelta

import pytest
from support.named_keys import allow, give
from support.python_nodes import keys_of, node_over_directory, samples, write_files


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with node_over_directory(tmp_path_factory.mktemp("node")) as node:
        node.start()
        yield node


@pytest.fixture(params=["socket", "api"])
def lake(request, package, node):
    if request.param == "socket":
        return package.Client(state=node.state)
    return package.Client(node.url, **keys_of(node))


def cache_outcome(node, path):
    reply = node.s3.get_object(Bucket="lake", Key=path.removeprefix("/lake/"))
    reply["Body"].read()
    return reply["ResponseMetadata"]["HTTPHeaders"]["x-larder-cache"]


def test_a_directory_is_loaded_and_freed(lake, node, tmp_path):
    files = write_files(node.store, samples(tmp_path.name, 20, 1000))
    (sibling,) = write_files(node.store, {f"{tmp_path.name}-sibling": b"stays"})
    directory, size = f"/lake/{tmp_path.name}", sum(map(len, files.values()))
    job = lake.load(directory, wait=True)
    assert (job.state, job.files, job.bytes, job.failed_files) == ("done", 20, size, 0)
    assert job.id in node.cli("jobs").stdout and lake.job(job.id).files_found == 20
    assert {cache_outcome(node, path) for path in files} <= {"hit", "revalidated"}
    assert cache_outcome(node, sibling) == "miss"
    assert lake.free(directory, recursive=True) >= size
    assert cache_outcome(node, min(files)) == "miss" != cache_outcome(node, sibling)


def test_a_load_pins(lake, node, tmp_path):
    write_files(node.store, samples(tmp_path.name, 2, 1000))
    directory = f"/lake/{tmp_path.name}"
    with pytest.raises(ValueError, match="positive timedelta"):
        lake.load(directory, pin=timedelta())
    for pin, has_end in [(timedelta(hours=1), True), (True, False)]:
        lake.load(directory, wait=True, pin=pin)
        found = json.loads(node.cli("--json", "pins").stdout)
        assert (found["path"], bool(found["until"])) == (directory, has_end)
    node.cli("pins", "--release", directory)


def test_what_does_not_exist_is_not_found(lake):
    for path in ["/lake/nothing", "/pond/a"]:
        with pytest.raises(FileNotFoundError, match=path):
            lake.load(path, wait=True)
    with pytest.raises(FileNotFoundError):
        lake.job("zzzzzz")


def test_a_job_is_paused_resumed_and_stopped(lake, node, tmp_path):
    write_files(node.store, samples(tmp_path.name, 50, 100_000))
    started = node.cli("--json", "load", f"/lake/{tmp_path.name}", "--detach", "--bwlimit", "10KiB")
    job = lake.job(json.loads(started.stdout)["id"])
    job.pause()
    with pytest.raises(TimeoutError, match="still paused"):
        job.wait(0.05)
    job.resume()
    assert job.state == "running"
    job.stop()
    with pytest.raises(OSError, match="was stopped"):
        job.wait()


def test_more_jobs_than_an_overview_shows_can_be_awaited(lake, node, tmp_path):
    jobs = [lake.load(path) for path in write_files(node.store, samples(tmp_path.name, 8, 10))]
    assert {job.wait().state for job in reversed(jobs)} <= {"done", "ended"}


def test_a_snapshot_is_created_read_and_removed(package, node):
    local, remote = package.Client(state=node.state), package.Client(node.url, **keys_of(node))
    write_files(node.store, {"train/a": b"old"})
    snapshot = local.create_snapshot("/lake/train", "v1", keep=True)
    assert (snapshot.path, snapshot.files, snapshot.bytes) == ("/lake@v1/train", 1, 3)
    node.s3.put_object(Bucket="lake", Key="train/a", Body=b"newer")
    assert [bytes(local.read(it.path)) for it in local.list(snapshot.path)] == [b"old"]
    assert "/lake@v1/" in [it.path for it in local.list("/", recursive=False)]
    assert local.snapshots("/lake") == remote.snapshots("lake") == [snapshot]
    with pytest.raises(FileExistsError):
        local.create_snapshot("/lake/train", "v1")
    with pytest.raises(ValueError, match="part of a snapshot"):
        local.remove_snapshot("/lake@v1/train/a")
    with pytest.raises(PermissionError, match="control socket"):
        remote.remove_snapshot(snapshot.path)
    local.remove_snapshot(snapshot.path)
    assert local.snapshots("/lake") == []


def test_a_named_key_does_not_get_the_rights_of_the_control_socket(package, node):
    def client(name, action):
        access_key, secret_key = give(node, name, [allow(action)]).values()
        return package.Client(state=node.state, access_key=access_key, secret_key=secret_key)

    lake, lister = client("ana", "s3:*"), client("bob", "s3:ListBucket")
    for call in [lambda: lister.load("/lake"), lambda: lake.create_snapshot("/lake", "v2")]:
        with pytest.raises(PermissionError):
            call()
    node.s3.put_object(Bucket="lake", Key="team/file", Body=b"x")
    lake.load("/lake/team").wait()
    node.cli("explain", "/lake/team", "--warm")
