# SPDX-License-Identifier: Apache-2.0
"""The consistency rules of docs/concepts.md, where the simulation does not reach: real
signals, the kernel's caches, and `larder explain`."""

import contextlib
import errno
import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.stores import mount

LOG_ENTRY = "t/_delta_log/00000000000000000000.json"


def test_a_node_that_was_frozen_has_seen_the_changes_of_its_peers(make_cluster):
    writer, reader = make_cluster(2, writable=["lake"]).nodes
    for length in range(1, 6):
        for key in "ab":
            writer.s3.put_object(Bucket="lake", Key=key, Body=b"x" * length)
            reader.s3.head_object(Bucket="lake", Key=key)
        url = reader.s3.generate_presigned_url("head_object", {"Bucket": "lake", "Key": "b"})
        with socket.create_connection((reader.host, reader.s3_port), timeout=30) as client:
            reader.process.send_signal(signal.SIGSTOP)
            try:
                for key in "ab":
                    writer.s3.put_object(Bucket="lake", Key=key, Body=b"x" * 100)
                # The request begins after the acknowledgement, and waits in the node's socket.
                host = f"{reader.host}:{reader.s3_port}"
                client.sendall(f"HEAD {url.removeprefix(reader.url)} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            finally:
                reader.process.send_signal(signal.SIGCONT)
            assert b"content-length: 100\r\n" in client.recv(4096).lower()


def test_a_file_that_another_writer_has_removed_can_be_created(mounted, origin, bucket, lake):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=b"old")
    assert os.stat(lake / "file").st_size == 3
    origin.s3.delete_object(Bucket=bucket, Key="file")
    (lake / "file").write_bytes(b"mine")
    assert origin.s3.get_object(Bucket=bucket, Key="file")["Body"].read() == b"mine"


def test_a_small_open_file_outlives_its_version_and_the_pages_of_the_kernel(mounted, origin, bucket, lake):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=b"old")
    assert (lake / "file").read_bytes() == b"old"
    with (lake / "file").open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        mounted.cli("free", "/lake/file")
        origin.s3.put_object(Bucket=bucket, Key="file", Body=b"newer")
        assert file.read() == b"old"


def test_an_open_that_finds_its_file_removed_leaves_nothing_behind(mounted, origin, bucket, lake):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=b"old")
    assert os.listdir(lake) == ["file"]
    mounted.s3.head_object(Bucket="lake", Key="file")
    origin.s3.delete_object(Bucket=bucket, Key="file")
    with pytest.raises(FileNotFoundError):
        (lake / "file").read_bytes()
    assert mounted.metric("larder_face_requests_total", code="ESTALE") == 1
    time.sleep(1)
    mounted.s3.put_object(Bucket="lake", Key="file", Body=b"newer")
    os.truncate(lake / "file", 3)
    assert (lake / "file").read_bytes() == b"new"


def test_an_open_outlasts_changes_to_its_file_while_its_directory_is_busy(mounted, origin, bucket, lake, proxy):
    for key in "busy/file", "file":
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"old")
    assert os.listdir(lake) == ["busy", "file"]
    mounted.s3.head_object(Bucket="lake", Key="file")
    # The descriptor keeps the name in the kernel, so that only the open's last lookup has to wait.
    name = os.open(lake / "file", os.O_PATH)
    origin.s3.delete_object(Bucket=bucket, Key="file")
    proxy.faults({"match": {"path_contains": "max-keys=2&"}, "action": {"delay": {"ms": 4_000}}})
    with ThreadPoolExecutor() as pool:
        busy = pool.submit(os.rmdir, lake / "busy")
        time.sleep(1)
        read = pool.submit((lake / "file").read_bytes)
        time.sleep(1)
        mounted.s3.put_object(Bucket="lake", Key="file", Body=b"known")
        mounted.cli("free", "/lake/file")
        mounted.s3.list_objects_v2(Bucket="lake", Delimiter="/")
        mounted.s3.head_object(Bucket="lake", Key="file")
        origin.s3.put_object(Bucket=bucket, Key="file", Body=b"latest")
        assert busy.exception().errno == errno.ENOTEMPTY
        os.close(name)
        # On a slow machine the open may end before the last change.
        with contextlib.suppress(FileNotFoundError):
            assert read.result() in (b"known", b"latest")


def test_the_kernel_caches_a_log_entry_if_a_rule_says_that_it_is_none(make_larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key=LOG_ENTRY, Body=b"{}")
    config = mount(f"s3://{bucket}") + '[[rules]]\npath = "/lake"\ntable = "none"\n'
    larder = make_larder({}, config=config, fuse=tmp_path / "mnt")
    larder.start()
    for _ in range(50):
        os.stat(larder.fuse / "lake" / LOG_ENTRY)
    assert 0 < larder.metric("larder_face_requests_total", operation="lookup") < 25


def test_explain_knows_that_an_absence_of_an_earlier_process_is_checked_again(larder):
    with contextlib.suppress(larder.s3.exceptions.ClientError):
        larder.s3.head_object(Bucket="lake", Key="missing")
    assert "needs no store request" in larder.cli("explain", "/lake/missing").stdout
    larder.stop()
    larder.start()
    assert "queries the store" in larder.cli("explain", "/lake/missing").stdout


def test_a_change_of_mode_does_not_replace_the_attributes_of_a_newer_version(origin, bucket, lake):
    """Ceph ignores the condition on the source of a copy."""
    origin.s3.put_object(Bucket=bucket, Key="file", Body=b"old", Metadata={"of": "old"})
    with (lake / "file").open("r+b") as file:
        time.sleep(1.1)
        origin.s3.put_object(Bucket=bucket, Key="file", Body=b"new", Metadata={"of": "new"})
        os.fchmod(file.fileno(), 0o600)
        os.fsync(file.fileno())
    reply = origin.s3.get_object(Bucket=bucket, Key="file")
    assert reply["Body"].read() == b"new" and reply["Metadata"] == {"of": "new"}


@pytest.fixture
def two_mounts(make_cluster):
    return [node.fuse / "lake" for node in make_cluster(2, writable=["lake"], mounted=True).nodes]


def append(path, line):
    with path.open("a") as file:
        file.write(line)


def test_a_file_that_is_open_for_writing_and_saved_hides_no_change(two_mounts):
    here, there = two_mounts
    for name, change in [("appended", lambda it: append(it, "there\n")), ("removed", os.unlink)]:
        with (here / name).open("wb", buffering=0) as holder:
            holder.write(b"first\n")
            os.fsync(holder.fileno())
            change(there / name)
            assert (name in os.listdir(here)) == (name == "appended")
            append(here / name, "here\n")
            assert os.fstat(holder.fileno()).st_size == (17 if name == "appended" else 6)
    assert (there / "appended").read_text() == "first\nthere\nhere\n"
    assert (there / "removed").read_text() == "here\n"


def test_the_last_close_wins_after_another_node_has_replaced_an_open_file(two_mounts):
    here, there = two_mounts
    with (here / "file").open("wb", buffering=0) as holder:
        holder.write(b"first\n")
        os.fsync(holder.fileno())
        (there / "file").write_text("there\n")
        assert (here / "file").read_text() == "there\n"
        holder.write(b"last\n")
    assert [(it / "file").read_text() for it in two_mounts] == ["first\nlast\n"] * 2


def test_a_mode_that_is_not_saved_yet_hides_no_change(two_mounts):
    here, there = two_mounts
    (here / "file").write_text("first")
    (here / "file").chmod(0o600)
    (there / "file").write_text("second")
    assert (here / "file").read_text() == "second"


def test_a_directory_that_is_in_use_gives_way_to_a_file_within_a_second(two_mounts):
    here, there = two_mounts
    (there / "name").mkdir()
    descriptor = os.open(here / "name", os.O_DIRECTORY)
    try:
        (there / "name").rmdir()
        (there / "name").write_text("file")
        time.sleep(1.1)
        assert (here / "name").read_text() == "file"
    finally:
        os.close(descriptor)


def test_a_close_uploads_while_the_file_is_open_on_another_mount(two_mounts, origin, bucket, proxy, stored):
    here, there = two_mounts
    origin.s3.put_object(Bucket=bucket, Key="file", Body=b"first")
    proxy.delay(delay_ms=300)
    with (there / "file").open("r+"):
        (here / "file").write_text("second")
        assert stored() == {"file": b"second"}


def test_closing_a_duplicate_of_a_replaced_file_uploads_nothing(two_mounts, stored):
    here, there = two_mounts
    (here / "file").write_text("first")
    with (here / "file").open("r+b", buffering=0) as holder:
        (there / "file").write_text("second")
        assert (here / "file").read_text() == "second"
        holder.truncate(0)
        os.close(os.dup(holder.fileno()))
        assert stored() == {"file": b"second"}
        holder.write(b"third")
    assert stored() == {"file": b"third"}
