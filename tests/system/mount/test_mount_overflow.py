# SPDX-License-Identifier: Apache-2.0
"""The state disk limits what is not yet uploaded. A file that needs more fails, and replaces nothing."""

import errno
import os
import random
import shutil
import subprocess
import sys
import zlib

import pytest
from support.disk import Disk
from support.harness import FULL, WAIT_S, until
from support.servers import Lake

MIB = 1 << 20
DISK_SIZE = 72 * MIB
NO_SPACE = os.strerror(errno.ENOSPC)


@pytest.fixture(scope="module")
def data():
    return random.Random(0).randbytes(100 * MIB + 5)


@pytest.fixture
def lake(minio, larder_on, tmp_path):
    try:
        disk = Disk(tmp_path, DISK_SIZE)
    except (OSError, subprocess.SubprocessError) as error:
        pytest.skip(f"a loop device with ext4 can't be had here: {error}")
    lake = Lake(minio, larder_on)
    lake.put("file", b"old")
    lake.path = tmp_path / "mnt/lake/file"
    lake.larder = larder_on(minio, {"lake": f"s3://{lake.bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    lake.larder.state = disk.path / "state"
    lake.larder.start()
    yield lake
    lake.larder.stop(), lake.empty(), disk.unmount("--lazy")


def test_a_file_may_be_larger_than_the_state_disk(lake, data):
    with open(lake.path, "wb") as file:
        file.write(data), file.flush()
        os.fchmod(file.fileno(), 0o600), os.utime(file.fileno(), (5, 5))
        assert lake.stored() == {"file": b"old"}
    assert zlib.crc32(lake.path.read_bytes()) == zlib.crc32(lake.stored()["file"]) == zlib.crc32(data)
    assert {key.lower(): it for key, it in lake.head("file")["Metadata"].items()} == {"mode": "0100600", "mtime": "5.000000000"}


def test_it_may_be_preallocated_synced_and_patched(lake, data):
    with open(lake.path, "w+b", 0) as file:
        os.posix_fallocate(file.fileno(), 0, len(data))
        file.write(data[:50 * MIB]), os.fsync(file.fileno()), file.write(data[50 * MIB:]), os.fsync(file.fileno())
        os.pwrite(file.fileno(), b"patch", 20 * MIB)
    assert zlib.crc32(lake.stored()["file"]) == zlib.crc32(data[:20 * MIB] + b"patch" + data[20 * MIB + 5:])


@FULL
def test_what_it_has_preallocated_and_not_written_may_be_cut_off(lake, data):
    with open(lake.path, "wb", 0) as file:
        os.posix_fallocate(file.fileno(), 0, 2 * len(data))
        file.write(data), file.truncate()
    assert zlib.crc32(lake.stored()["file"]) == zlib.crc32(data)


@FULL
def test_it_may_be_appended_to_and_removed_while_it_is_open(lake, data):
    lake.put("log", data)
    with open(lake.path.with_name("log"), "ab", 0) as file:
        file.write(b"line"), os.fsync(file.fileno())
        assert zlib.crc32(lake.stored()["log"]) == zlib.crc32(data + b"line")
        os.unlink(file.name), file.write(b"more")
    assert lake.keys() == ["file"]


@FULL
def test_it_replaces_no_object_while_its_writer_may_go_on(lake, data):
    with open(lake.path.with_name("next"), "wb") as file, pytest.raises(OSError, match=NO_SPACE):
        file.write(data), file.flush(), os.rename(file.name, lake.path)
    assert {key: len(it) for key, it in lake.stored().items()} == {"file": 3, "next": len(data)}


@FULL
def test_its_writer_may_rename_it_if_it_is_temporary(lake, data):
    with open(lake.path.with_name("next"), "xb") as file:
        file.write(data), file.flush(), os.rename(file.name, lake.path)
    assert {key: zlib.crc32(it) for key, it in lake.stored().items()} == {"file": zlib.crc32(data)}


@FULL
def test_its_dropped_bytes_are_neither_read_nor_changed(lake, data):
    with open(lake.path, "w+b") as file:
        file.write(data), file.flush()
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        for call in [lambda: os.pread(file.fileno(), 1, 20 * MIB), lambda: os.pwrite(file.fileno(), b"x", 20 * MIB), file.close]:
            with pytest.raises(OSError, match=NO_SPACE):
                call()
    assert lake.stored() == {"file": b"old"} and lake.path.read_bytes() == b"old"


@FULL
def test_its_failure_frees_the_disk(lake, data):
    with open(lake.path.with_name("next"), "wb", 0) as file:
        file.write(data)
        for call in [lambda: os.pwrite(file.fileno(), b"x", 20 * MIB), file.close]:
            with pytest.raises(OSError, match=NO_SPACE):
                call()
    until(lambda: shutil.disk_usage(lake.larder.state).free > DISK_SIZE / 2)


@FULL
@pytest.mark.parametrize("fault", ["crash", "abort"])
def test_the_loss_of_its_upload_fails_the_close(lake, fault):
    script = f"import sys; f = open(sys.argv[1], 'wb'); f.write(b'x' * {100 * MIB}); f.flush(); print(flush=True); input(); f.close()"
    with subprocess.Popen([sys.executable, "-c", script, lake.path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout.readline() == b"\n"
        if fault == "crash":
            lake.larder.crash(), lake.larder.start()
        else:
            s3 = lake.server.s3
            for upload in s3.list_multipart_uploads(Bucket=lake.bucket, Prefix="file")["Uploads"]:
                s3.abort_multipart_upload(Bucket=lake.bucket, Key="file", UploadId=upload["UploadId"])
        writer.communicate(b"\n", WAIT_S)
    assert writer.returncode == 1 and lake.stored() == {"file": b"old"} and lake.path.read_bytes() == b"old"
    until(lambda: not lake.server.uploads(lake.bucket))
