# SPDX-License-Identifier: Apache-2.0
"""The open of a small file puts its data into the kernel's page cache."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

COUNT = 200


@pytest.fixture
def mounted(make_larder, origin, bucket, tmp_path):
    def start(size, count=COUNT):
        bodies = [os.urandom(size) for _ in range(count)]
        for at, body in enumerate(bodies):
            origin.s3.put_object(Bucket=bucket, Key=f"set/{at}", Body=body)
        larder = make_larder({"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", writable=["lake"])
        larder.start()
        larder.cli("load", "/lake/set")
        return larder, {larder.fuse / f"lake/set/{at}": body for at, body in enumerate(bodies)}

    return start


def reads_of_a_pass(larder, files):
    before = larder.metric("larder_face_requests_total", face="fuse", operation="read")
    for path, body in files.items():
        assert path.read_bytes() == body
    return larder.metric("larder_face_requests_total", face="fuse", operation="read") - before


@pytest.mark.parametrize("size", [4097, 100 << 10])
def test_a_cached_file_needs_no_read_request(mounted, size):
    larder, files = mounted(size)
    assert reads_of_a_pass(larder, files) == reads_of_a_pass(larder, files) == 0
    stats = larder.metric("larder_face_requests_total", face="fuse", operation="getattr")
    assert stats < COUNT / 4, "no read has expired the attributes"
    for path in files:
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    assert 0 < reads_of_a_pass(larder, files) < COUNT / 4, "Larder notices that the pages are gone"


def test_rot_is_not_pushed(mounted):
    larder, files = mounted(100 << 10, count=1)
    [cached], [body] = (larder.cache / "pages").glob("*/*"), files.values()
    with open(cached, "r+b") as file:
        os.pwrite(file.fileno(), bytes([body[50_000] ^ 1]), 50_000)
    reads_of_a_pass(larder, files)
    assert larder.metric("larder_pages_corrupt_total") == 1


@pytest.mark.parametrize("size", [30_000, 100 << 10])
def test_a_push_undoes_no_concurrent_write(mounted, size):
    _, files = mounted(size)
    with ThreadPoolExecutor(2) as pool:
        for path, body in files.items():
            reader = pool.submit(os.open, path, os.O_RDONLY)
            writer = pool.submit(os.truncate, path, 100)
            writer.result()
            with open(reader.result(), "rb") as file:
                assert (os.fstat(file.fileno()).st_size, file.read()) == (100, body[:100])
