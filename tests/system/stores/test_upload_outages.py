# SPDX-License-Identifier: Apache-2.0
"""An upload in parts outlasts a short outage of its store."""

import contextlib
import subprocess
import zlib

import pytest
from support.clouds import Azure, Google, daemon
from support.disk import Disk
from support.harness import FULL
from support.relay import DROP, Relay, error
from support.servers import Lake
from support.stores import mount, serving
from support.trees import MIB

# Other requests get five attempts. A part gets at most 25 in its first ten seconds.
SHORT, LONG = 6, 26
REQUESTS = {
    "start": lambda it: "uploads" in it.query,
    "part": lambda it: it.query.get("partNumber") == "6",
    "check": lambda it: it.command == "HEAD",
    "completion": lambda it: it.command == "POST" and "uploadId" in it.query,
}


@pytest.fixture(scope="module")
def data():
    return b"".join(bytes([number]) * MIB for number in range(100))


@pytest.fixture
def lake(minio, larder_on, tmp_path):
    """A mount whose state disk is smaller than `data`."""
    try:
        disk = Disk(tmp_path, 72 * MIB)
    except (OSError, subprocess.SubprocessError) as cause:
        pytest.skip(f"a loop device with ext4 can't be had here: {cause}")
    lake = Lake(minio, larder_on)
    with Relay(minio) as lake.relay:
        larder = larder_on(lake.relay, {"lake": f"s3://{lake.bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
        larder.state, lake.path = disk.path / "state", tmp_path / "mnt/lake/file"
        larder.start()
        yield lake
        larder.stop(), lake.empty(), disk.unmount("--lazy")


@pytest.mark.parametrize(("failing", "count"), [
    ("part", SHORT), ("completion", SHORT),
    *(pytest.param(it, LONG, marks=FULL) for it in REQUESTS),
])
def test_a_file_that_is_larger_than_the_disk_outlasts_an_outage(lake, data, failing, count):
    failures = [error(500, "InternalError")] * count
    with open(lake.path, "xb") as file:
        lake.relay.intercept = lambda it: it.key == "file" and REQUESTS[failing](it) and failures and failures.pop()
        file.write(data)
    assert not failures and zlib.crc32(lake.stored()["file"]) == zlib.crc32(data)


def test_a_completion_whose_response_is_lost_counts(lake, data):
    losses = [DROP]
    is_completion = REQUESTS["completion"]
    lake.relay.intercept = lambda it: it.key == "file" and is_completion(it) and losses and it.forward() and losses.pop()
    with open(lake.path, "xb") as file:
        file.write(data)
    assert not losses and lake.head("file")["ContentLength"] == len(data)


@pytest.mark.parametrize("kind", [Azure, Google])
def test_parts_and_commits_in_other_clouds_outlast_an_outage(tmp_path, data, kind):
    cloud, failures = kind(), {step: [(500, {}, b"")] * SHORT for step in ("part", "commit")}

    def answer(request):
        is_commit = "/file/compose" in request.path or "comp=blocklist" in request.path
        is_last_part = 2 * MIB <= len(request.body) < 3 * MIB
        with contextlib.suppress(KeyError, IndexError):
            return failures["commit" if is_commit else is_last_part and "part"].pop()
        return cloud(request)

    (tmp_path / "file").write_bytes(data[:66 * MIB])
    with serving(answer) as url:
        config = mount("gs://bucket" if kind is Google else "az://box", endpoint=url, writable=True, anonymous=True)
        with daemon(tmp_path, "memory_budget = '2GiB'\n" + config, {}) as larder:
            larder.start()
            larder.cli("put", tmp_path / "file", "/lake/file")
    assert failures == {"part": [], "commit": []}
