# SPDX-License-Identifier: Apache-2.0
"""`larder load --files-from` follows the order of its list, with one request for each file."""

import json
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import FULL, ROOT, Proxy, until
from support.servers import Lake

# More than one range of a job.
COUNT = 1_300


@pytest.fixture(scope="module")
def samples(minio):
    lake, names = Lake(minio, None), [f"{number:04}.jpg" for number in range(COUNT)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda name: lake.put(name, name.encode()), names))
    random.Random(1).shuffle(names)
    yield lake, names
    lake.empty()


@pytest.fixture
def counted(minio, tmp_path):
    running = Proxy(minio.url, tmp_path / "counted.log")
    yield running
    running.stop()


@pytest.fixture
def loader(minio, samples, counted, larder_on):
    made = larder_on(minio, {"lake": f"s3://{samples[0].bucket}"}, environment={"AWS_ENDPOINT_URL": counted.url})
    made.start()
    return made


def asked(proxy):
    lines = map(json.loads, proxy.log.read_text().splitlines())
    return [(it["method"], it["path"].rpartition("/")[2]) for it in lines if it["path"].endswith(".jpg")]


def load(larder, tmp_path, names, *options):
    (tmp_path / "list").write_text("\n".join(names))
    return larder.cli("--json", "load", "/lake", "--files-from", tmp_path / "list", *options, check=False)


def test_files_are_fetched_in_order_and_missing_ones_reported(loader, samples, counted, tmp_path):
    names = samples[1]
    done = load(loader, tmp_path, [*names[:500], "none.jpg", names[3], *names[500:]])
    assert done.returncode == 1 and "/lake/none.jpg" in done.stdout + done.stderr
    until(lambda: len(asked(counted)) > COUNT)
    assert sorted(asked(counted)) == sorted(("GET", name) for name in [*names, "none.jpg"])
    # A job has 128 files in flight, so no file is asked for earlier than that.
    order = [name for _, name in asked(counted)]
    assert max(position - order.index(name) for position, name in enumerate(names)) <= 256
    assert loader.metric("larder_store_read_bytes_total") == 8 * COUNT


def test_few_files_start_until_they_are_known_to_be_small(loader, samples, counted, tmp_path):
    names = samples[1][:200]
    slow = [*names[:8], *names[100:150]]
    counted.faults(*({"match": {"path_contains": it}, "action": {"delay": {"ms": 1_000}}} for it in slow))
    assert load(loader, tmp_path, names).returncode == 0
    until(lambda: len(asked(counted)) == len(names))
    answered = [name for _, name in asked(counted)]
    assert answered[0] in names[:8]
    # With eight files in flight, nearly all the slow ones would be answered first.
    assert min(map(answered.index, names[150:])) < sorted(map(answered.index, names[100:150]))[40]


def test_a_load_takes_the_version_that_the_store_has_now(loader, samples, counted, tmp_path):
    lake, _ = samples
    for body in (b"first", b"second"):
        lake.put("changing.jpg", body)
        assert load(loader, tmp_path, ["changing.jpg"]).returncode == 0
        assert loader.s3.get_object(Bucket="lake", Key="changing.jpg")["Body"].read() == body
    assert asked(counted) == [("GET", "changing.jpg")] * 2


def stall_and_kill(larder, proxy, names, tmp_path):
    """Kills a load that has finished its first range and waits for the store in its second."""
    proxy.faults({"match": {"path_contains": names[-1]}, "action": {"delay": {"ms": 60_000}}})
    load(larder, tmp_path, names, "--detach")
    record = next(larder.state.glob("jobs/*.json"))
    until(lambda: any(it["is_done"] for it in json.loads(record.read_text())["ranges"]))
    larder.kill()
    proxy.faults()
    return record.stem


def assert_resumed_with(rest, proxy, before):
    """After the rest, a second round revalidates all files, because a crash may lose cached ones."""
    until(lambda: {name for _, name in asked(proxy)[before:]} >= set(rest))
    assert {name for _, name in asked(proxy)[before:][:len(rest)]} <= set(rest)


@FULL
def test_a_load_resumes_where_it_was(loader, samples, counted, tmp_path):
    names = samples[1]
    job = stall_and_kill(loader, counted, names, tmp_path)
    before = len(asked(counted))
    loader.start()
    loader.cli("jobs", job, "--follow")
    assert_resumed_with(names[1_000:], counted, before)


@FULL
def test_a_load_of_the_previous_release_resumes(loader, samples, counted, tmp_path):
    today, loader.binary = loader.binary, ROOT / ".tools" / "larder-93d1f48"
    if not loader.binary.exists():
        pytest.skip("the previous release is built from the history, which this checkout lacks")
    loader.stop()
    shutil.rmtree(loader.cache)
    loader.start()
    names = sorted(samples[1])
    job = stall_and_kill(loader, counted, [*samples[1], names[-1]], tmp_path)
    before, loader.binary = len(asked(counted)), today
    loader.start()
    loader.cli("jobs", job, "--follow")
    assert_resumed_with(names[1_000:], counted, before)


@FULL
def test_a_resumed_load_fetches_its_straggler(loader, samples, counted, tmp_path):
    names = samples[1]
    counted.faults({"match": {"path_contains": names[0]}, "action": {"delay": {"ms": 600_000}}})
    load(loader, tmp_path, names, "--detach")
    record = next(loader.state.glob("jobs/*.json"))
    until(lambda: sum(it["tally"]["files"] for it in json.loads(record.read_text())["ranges"]) == COUNT - 1)
    loader.kill()
    counted.faults()
    shutil.rmtree(loader.cache)
    loader.start()
    loader.cli("jobs", record.stem, "--follow")
    assert json.loads(loader.cli("--json", "explain", f"/lake/{names[0]}").stdout)["resident_bytes"] == 8


@FULL
def test_a_cluster_asks_once_for_each_file(make_cluster, origin, bucket, proxy, tmp_path):
    names = [f"{number}.jpg" for number in range(20, 0, -1)]
    for name in names:
        origin.s3.put_object(Bucket=bucket, Key=name, Body=bytes(100_000))
    cluster = make_cluster(2)
    assert load(cluster.nodes[0], tmp_path, [*names, "none.jpg"]).returncode == 1
    assert all(cluster.read(cluster.nodes[0], name) == bytes(100_000) for name in names)
    assert sorted(asked(proxy)) == sorted(("GET", name) for name in [*names, "none.jpg"])


def test_a_load_of_metadata_spares_the_mount_its_listings(minio, samples, counted, larder_on, tmp_path):
    mounts, environment = {"lake": f"s3://{samples[0].bucket}"}, {"AWS_ENDPOINT_URL": counted.url}
    larder = larder_on(minio, mounts, environment=environment, fuse=tmp_path / "mnt")
    larder.start()
    larder.cli("load", "--metadata", "/lake")
    seen = counted.log.read_text().count("\n")
    assert [(larder.fuse / "lake" / name).stat().st_size for name in ["1200.jpg", "0007.jpg"]] == [8, 8]
    # A listing has no modes, so each file costs one request.
    assert [name for _, name in asked(counted)] == ["1200.jpg", "0007.jpg"] and "list-type" not in counted.log.read_text().split("\n", seen)[-1]
