# SPDX-License-Identifier: Apache-2.0
"""Memory stays within its budget, with a thousand slow readers and with many small files."""

import os
import socket
import urllib.parse

import pytest
from support.harness import FULL, until

CONNECTIONS = 1000
BUDGET = 64 << 20
CONFIG = 'memory_budget = "64MiB"\n[[mount]]\nname = "lake"\nuri = "s3://{}"\n'


def resident_memory(pid, kind="VmRSS"):
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith(kind))


def test_a_thousand_slow_readers(origin, bucket, make_larder):
    body = os.urandom(32 << 20)
    origin.s3.put_object(Bucket=bucket, Key="big", Body=body)
    origin.s3.put_object(Bucket=bucket, Key="small", Body=b"tiny")
    larder = make_larder({}, config=CONFIG.format(bucket))
    larder.start()
    larder.cli("load", "/lake/big")
    before = resident_memory(larder.process.pid)
    url = larder.s3.generate_presigned_url(
        "get_object", Params={"Bucket": "lake", "Key": "big"}, ExpiresIn=600)
    path = urllib.parse.urlsplit(url)
    request = f"GET {path.path}?{path.query} HTTP/1.1\r\nHost: {path.netloc}\r\n\r\n".encode()
    slow = []
    try:
        for _ in range(CONNECTIONS):
            connection = socket.create_connection(("127.0.0.1", larder.s3_port))
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.sendall(request)
            slow.append(connection)
        heads = sum(connection.recv(12).startswith(b"HTTP/1.1 200") for connection in slow[:20])
        assert heads == 20
        assert larder.metric("larder_memory_used_bytes") <= BUDGET
        grown = resident_memory(larder.process.pid) - before
        # Beside the budget: stacks, connection state and the allocator's slack.
        assert grown <= BUDGET + CONNECTIONS * 96 * 1024, f"grew by {grown >> 20} MiB"
    finally:
        for connection in slow:
            connection.close()
    assert larder.s3.get_object(Bucket="lake", Key="small")["Body"].read() == b"tiny"


def test_a_load_of_many_small_files(make_larder, tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    for number in range(4000):
        (store / str(number)).write_bytes(b"x" * 300)
    larder = make_larder({"data": f"file://{store}"}, config='memory_budget = "64MiB"\n')
    larder.start()
    larder.cli("load", "/data")
    held = resident_memory(larder.process.pid, "RssAnon")
    # Each of the threads that open files leaves a little at many places.
    assert held <= BUDGET // 2, f"holds {held >> 20} MiB"


@FULL
def test_repeated_jobs_leave_no_memory_behind(larder_on, minio, tmp_path):
    # Long names make the pages of a listing large. Excluded files cost no more than their listing.
    (deep := tmp_path.joinpath("from", *["d" * 200] * 3)).mkdir(parents=True)
    for number in range(4000):
        (deep / f"{number:0200}").touch()
    (tmp_path / "to").mkdir()
    mounts = {name: f"file://{tmp_path}/{name}" for name in ["from", "to"]}
    larder = larder_on(minio, {f"dir-{name}": uri for name, uri in mounts.items()}, writable=["dir-to"])
    larder.start()
    before = resident_memory(larder.process.pid, "RssAnon")
    for _ in range(12):
        larder.cli("sync", "/dir-from", "/dir-to", "--min-size", "1")
    # The listings of all runs together have 30 MiB of names.
    until(lambda: resident_memory(larder.process.pid, "RssAnon") - before < 16 << 20)


@FULL
@pytest.mark.skipif(os.geteuid() != 0, reason="before Linux 6.18, only root can make the kernel drop inodes")
def test_an_old_kernel_forgets_inodes_beyond_the_limit(make_larder, tmp_path):
    """An inode takes its pages along, so a read shows whether the kernel has kept it."""
    (store := tmp_path / "store").mkdir()
    for number in range(20_000):
        (store / str(number)).write_bytes(bytes(300_000 if number < 2 else 0))
    larder = make_larder({"data": f"file://{store}"}, config='memory_budget = "16MiB"\n', fuse=tmp_path / "mnt",
                         prefix=["setarch", "--uname-2.6"])
    larder.start()
    data = larder.fuse / "data"

    def is_in_kernel(name):
        before = larder.metric("larder_face_requests_total", face="fuse", operation="read")
        assert (data / name).read_bytes() == bytes(300_000)
        return larder.metric("larder_face_requests_total", face="fuse", operation="read") == before

    with open(data / "0", "rb"):
        until(lambda: is_in_kernel("0") and is_in_kernel("1"))
        for number in range(2, 20_000):
            (data / str(number)).stat()
        until(lambda: not is_in_kernel("1"))
        assert is_in_kernel("0"), "an open file stays"
