# SPDX-License-Identifier: Apache-2.0
"""An upload keeps its `If-Match` unless a probe has shown that the store lacks it."""

import contextlib

import pytest
from support.relay import Relay, error
from support.servers import Lake
from support.trees import MIB

# With this budget, no upload of this length fits into memory.
SMALL_BUDGET, UNBUFFERED = "memory_budget = '64MiB'\n", 17 * MIB


def append(larder, name):
    with open(larder.fuse / "lake" / name, "ab") as file:
        file.write(b"mine")


def is_upload(request, key):
    return (request.command, request.key) == ("PUT", key)


@pytest.mark.parametrize("can_probe", [True, False], ids=["probed", "not probed"])
@pytest.mark.parametrize("length", [3, UNBUFFERED])
def test_an_upload_keeps_its_precondition_after_a_412(minio, larder_on, tmp_path, length, can_probe):
    lake, refusals, rivals = Lake(minio, larder_on), [error(412, "PreconditionFailed")], [b"theirs"]
    lake.put("status", b"idle"), lake.put("log", bytes(length))

    def intercept(request):
        # Another client has changed `status`, and restores it at once, along with its ETag.
        if is_upload(request, "status") and refusals:
            return refusals.pop()
        if is_upload(request, "log") and rivals:
            lake.put("log", rivals.pop())
        return not can_probe and "probe-" in request.key and error(403, "AccessDenied")

    with Relay(minio) as relay:
        relay.intercept = intercept
        larder = lake.start(SMALL_BUDGET, fuse=tmp_path / "mnt", endpoint=relay.url)
        append(larder, "status")
        with contextlib.suppress(OSError):
            append(larder, "log")
        larder.stop()
    assert not rivals and lake.stored()["log"][:6] == b"theirs"
    assert all(it.headers["If-Match"] for it in relay.answered if is_upload(it, "status"))


@pytest.mark.parametrize("name", ["minio", "radosgw"])
def test_a_file_that_does_not_fit_into_memory_is_appended_to(request, larder_on, tmp_path, name):
    """MinIO locks the object during such an upload, and Ceph 16 refuses its precondition."""
    lake = Lake(request.getfixturevalue(name), larder_on)
    lake.put("log", bytes(UNBUFFERED))
    append(lake.start(SMALL_BUDGET, fuse=tmp_path / "mnt"), "log")
    assert lake.head("log")["ContentLength"] == UNBUFFERED + 4


@pytest.mark.parametrize("can_probe", [True, False], ids=["probed", "not probed"])
def test_ceph_16_takes_appends(radosgw, larder_on, tmp_path, can_probe):
    lake = Lake(radosgw, larder_on)
    lake.put("log", b"old")
    with Relay(radosgw) as relay:
        relay.intercept = lambda it: not can_probe and "probe-" in it.key and error(403, "AccessDenied")
        larder = lake.start(fuse=tmp_path / "mnt", endpoint=relay.url, max_concurrent_requests=1)
        append(larder, "log"), append(larder, "log")
        larder.stop()
    assert lake.stored() == {"log": b"oldminemine"}
    uploads = [(it.status, "If-Match" in it.headers) for it in relay.answered if is_upload(it, "log")]
    assert uploads == [(412, True), (200, not can_probe), (200, not can_probe)]
