# SPDX-License-Identifier: Apache-2.0
"""The fixtures that all areas use."""

import contextlib
import importlib
import itertools
import os
import pathlib
import subprocess
import sys
import tempfile

import pytest
from support.harness import (
    FULL,
    IS_WORKER,
    ROOT,
    RUN_PID,
    WORKER,
    Larder,
    Origin,
    Proxy,
    free_port,
    is_mounted,
    s3_client,
    start_testbed,
    stop_all,
)

# The hub's client reads its settings when it is imported, and tests must not see the user's.
for name in [it for it in os.environ if it.startswith("HF_")]:
    del os.environ[name]


def pytest_sessionstart():
    """Larder's limits grow from eight cores on. Each worker gets at most four, so that tests can count on them."""
    cores = sorted(os.sched_getaffinity(0))
    if IS_WORKER:
        os.sched_setaffinity(0, {cores[(4 * WORKER + number) % len(cores)] for number in range(4)})


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Moves the longest tests to the front, so that none of them runs alone at the end."""
    items.sort(key=lambda item: item.get_closest_marker("starts_early") is None)


class Gateway(Origin):
    """versitygw: objects are files, and it judges all conditions and checksums."""

    name = "versitygw"

    def __init__(self, directory):
        self.directory, self.port, self.buckets = directory, free_port(), 0
        self.url = f"http://127.0.0.1:{self.port}"
        # One node reaches both this and the origin, with the same credentials.
        self.access = f"larder-{WORKER}"
        start_testbed("versitygw.sh", directory, self.port, ORIGIN_ACCESS=self.access)
        self.s3 = s3_client(self.url, self.access, self.secret)


def server_directory(name):
    """Not below pytest's directory, which is removed before the server is stopped by its PID file."""
    return pathlib.Path(tempfile.gettempdir()) / f"larder-{name}-{RUN_PID}"


@pytest.fixture(scope="session")
def radosgw():
    return Origin(server_directory("origin"))


@pytest.fixture(scope="session")
def origin(request):
    """radosgw, but MinIO in the plain `./check`, except for the tests that are marked `ON_RADOSGW`."""
    default = "minio" if request.config.getoption("guarantees") == "only" else "radosgw"
    return request.getfixturevalue(getattr(request, "param", default))


@pytest.fixture(scope="session")
def gateway():
    """Takes minutes to build, so it is for `./check --full`."""
    return Gateway(server_directory(f"gateway-{WORKER}"))


def running_server(name, tmp_path_factory):
    from support import servers  # which needs what stands above

    server = getattr(servers, name)(tmp_path_factory.mktemp(name.lower()))
    yield server
    server.stop()


@pytest.fixture(scope="session")
def minio(tmp_path_factory):
    yield from running_server("Minio", tmp_path_factory)


@pytest.fixture(scope="session")
def seaweedfs(tmp_path_factory):
    """Only `./check --full` installs it: mark its tests `FULL`."""
    yield from running_server("SeaweedFS", tmp_path_factory)


@pytest.fixture(scope="session")
def garage(tmp_path_factory):
    """Only `./check --full` installs it: mark its tests `FULL`."""
    yield from running_server("Garage", tmp_path_factory)


@pytest.fixture(
    scope="session",
    params=["minio", *(pytest.param(it, marks=FULL) for it in ("seaweedfs", "garage", "radosgw"))],
)
def server(request):
    """Each S3 server in turn: MinIO, and with `./check --full` the other three."""
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="session")
def package_path(tmp_path_factory):
    """A directory into which pip has installed the Python package."""
    target = tmp_path_factory.mktemp("package")
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    command += ["--no-index", "--no-build-isolation", "--no-deps", "--target", target]
    subprocess.run([*command, ROOT / "python"], check=True, timeout=120)
    return target


@pytest.fixture(scope="session")
def package(package_path):
    """The installed Python package; the name `larder` belongs to the server's fixture."""
    sys.path.insert(0, str(package_path))
    return importlib.import_module("larder")


@pytest.fixture
def larder_on(tmp_path):
    """Like `make_larder`, for any server and without starting radosgw:
    `larder_on(minio, {"lake": "s3://bucket"}, writable=["lake"])`."""
    made = []

    def make(server, mounts, **options):
        directory = tmp_path / f"larder-on-{len(made)}"
        directory.mkdir()
        environment = {"AWS_ENDPOINT_URL": server.url, **server.environment()}
        environment.update(options.pop("environment", {}))
        made.append(Larder(directory, mounts, environment, **options))
        return made[-1]

    yield make
    stop_all(made)


@pytest.fixture
def bucket(origin):
    name = origin.bucket()
    yield name
    origin.empty(name)


@pytest.fixture
def proxy(origin, tmp_path):
    running = Proxy(origin.url, tmp_path / "requests.log")
    yield running
    running.stop()


@pytest.fixture
def make_larder(origin, proxy, tmp_path):
    """A factory: `make_larder({"lake": "s3://bucket"}, capacity=…, config=…, fuse=…)`."""
    made = []

    def make(mounts, **options):
        directory = tmp_path / f"larder-{len(made)}"
        directory.mkdir()
        environment = {"AWS_ENDPOINT_URL": proxy.url, **origin.environment()}
        environment.update(options.pop("environment", {}))
        larder = Larder(directory, mounts, environment, **options)
        made.append(larder)
        return larder

    yield make
    stop_all(made)


@pytest.fixture
def disk(tmp_path):
    from support.disk import Disk  # which only some tests need

    try:
        made = Disk(tmp_path)
    except (OSError, subprocess.SubprocessError) as error:
        pytest.skip(f"a loop device with ext4 can't be had here: {error}")
    yield made
    if is_mounted(made.path):
        made.unmount("--lazy")


@pytest.fixture
def make_cluster(make_larder, bucket, tmp_path):
    """A factory of clusters whose nodes know each other: `make_cluster(3, tls=…, capacity=…)`."""
    from support.nodes import Cluster  # which needs what stands above

    key = tmp_path / "cluster-key"
    key.write_text("a secret of the cluster that is long enough\n")

    def make(count, **options):
        cluster = Cluster(make_larder, key, {"lake": f"s3://{bucket}"}, **options)
        for _ in range(count):
            cluster.add()
        cluster.agree()
        return cluster

    return make


@pytest.fixture
def writable(make_larder, bucket):
    """One Larder over a fresh bucket mounted as `lake`, which may be written."""
    running = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"])
    running.start()
    return running


@pytest.fixture
def larder(make_larder, bucket):
    """One Larder over a fresh bucket mounted as `lake`."""
    running = make_larder({"lake": f"s3://{bucket}"})
    running.start()
    return running


@pytest.fixture
def mounted(make_larder, bucket, tmp_path):
    """One Larder over a fresh bucket that programs write on: its files are in `lake`."""
    running = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    running.start()
    return running


@pytest.fixture(params=["bucket", "directory"])
def either(request, make_larder, bucket, tmp_path):
    """Like `mounted`, once over a bucket and once over a directory."""
    (tmp_path / "files").mkdir()
    uri = f"s3://{bucket}" if request.param == "bucket" else f"file://{tmp_path}/files"
    larder = make_larder({"lake": uri}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    larder.is_directory = request.param == "directory"
    return larder


@pytest.fixture
def lake(mounted):
    return mounted.fuse / "lake"


@pytest.fixture
def stored(origin, bucket):
    """What the store has: bytes by key, `None` for one that goes in this moment.

    A removal on the mount gives a directory a marker without `mtime` if its other files are some
    seconds old. That depends on the machine's speed, so such a marker is left out.
    """

    def get(key):
        with contextlib.suppress(origin.s3.exceptions.NoSuchKey):
            return origin.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def only_shows_a_removal(key, next_key):
        if not (key.endswith("/") and next_key.startswith(key)):
            return False
        with contextlib.suppress(origin.s3.exceptions.NoSuchKey):
            metadata = {name.lower() for name in origin.s3.get_object(Bucket=bucket, Key=key)["Metadata"]}
            return "mode" in metadata and "mtime" not in metadata
        return False

    def look(prefix=""):
        pages = origin.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
        keys = [entry["Key"] for page in pages for entry in page.get("Contents", [])]
        return {key: get(key) for key, next_key in itertools.pairwise([*keys, ""]) if not only_shows_a_removal(key, next_key)}

    return look
