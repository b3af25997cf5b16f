# SPDX-License-Identifier: Apache-2.0
"""The rules at the top of docs/guarantees.md, where the simulation does not reach: real
signals, the kernel's caches, and `larder explain`."""

import contextlib
import os
import signal
import socket
import time

from stores import mount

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
        with contextlib.suppress(OSError):
            os.fsync(file.fileno())
    reply = origin.s3.get_object(Bucket=bucket, Key="file")
    assert reply["Body"].read().decode() == reply["Metadata"]["of"]
