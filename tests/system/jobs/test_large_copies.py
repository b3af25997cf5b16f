# SPDX-License-Identifier: Apache-2.0
"""Large files that are copied in parts, and go on with what is missing."""

import json
import os
import re
import signal
import time

import pytest
from support.harness import until

LENGTH = (128 << 20) + 5


@pytest.fixture
def apart(origin, bucket, proxy, make_cluster):
    """Nodes with mounts of two stores, of which only the second is behind the proxy: its requests
    count."""
    other = origin.bucket()
    at = lambda place, url: f's3://{place}"\nendpoint = "{url}'
    cluster = make_cluster(0, writable=["pond"])
    cluster.mounts = {"lake": at(bucket, origin.url), "pond": at(other, proxy.url)}
    cluster.other = other
    yield cluster
    for left in origin.uploads(other):
        origin.s3.abort_multipart_upload(Bucket=other, Key=left["Key"], UploadId=left["UploadId"])
    origin.empty(other)


def parts(origin, bucket):
    """The parts that the store has of the one upload that is under way."""
    return {
        part["PartNumber"]
        for upload in origin.uploads(bucket)
        for part in origin.s3.list_parts(
            Bucket=bucket, Key=upload["Key"], UploadId=upload["UploadId"]
        ).get("Parts", [])
    }


def sent(proxy):
    """The number of each part that was sent, as often as it was."""
    lines = map(json.loads, proxy.log.read_text().splitlines())
    found = [re.search(r"partNumber=(\d+)", line["path"]) for line in lines if line["method"] == "PUT"]
    return sorted(int(number[1]) for number in found if number)


def body_of(origin, bucket, key):
    return origin.s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def begin(origin, bucket, cluster, node):
    """A copy of a large file, of which the store has some parts; answers the job and the file."""
    body = os.urandom(LENGTH)
    origin.s3.put_object(Bucket=bucket, Key="d/large", Body=body)
    command = ["cp", "-r", "--detach", "--bwlimit", "32M", "/lake/d", "/pond/d"]
    job = node.cli(*command).stdout.strip()
    until(lambda: len(parts(origin, cluster.other)) >= 3)
    return job, body


def test_after_a_crash_only_missing_parts_are_sent(origin, bucket, proxy, apart):
    node = apart.add()
    job, body = begin(origin, bucket, apart, node)
    node.kill()
    there = parts(origin, apart.other)
    node.start()
    node.cli("jobs", job, "--follow")
    assert body_of(origin, apart.other, "d/large") == body
    assert all(sent(proxy).count(number) == 1 for number in there), (there, sent(proxy))
    assert not origin.uploads(apart.other)


def test_a_node_whose_lease_has_expired_goes_on_with_its_upload(origin, bucket, proxy, apart):
    nodes = [apart.add() for _ in range(2)]
    apart.agree()
    job, body = begin(origin, bucket, apart, nodes[0])
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    time.sleep(6)
    for node in nodes:
        node.process.send_signal(signal.SIGCONT)
    nodes[0].cli("jobs", job, "--follow")
    assert body_of(origin, apart.other, "d/large") == body
    assert proxy.log.read_text().count("?uploads") == 1, sent(proxy)


def test_another_node_goes_on_with_the_same_upload(origin, bucket, proxy, apart):
    nodes = [apart.add() for _ in range(3)]
    apart.agree()
    job, body = begin(origin, bucket, apart, nodes[0])
    worker = next(node for node in nodes if node.metric("larder_store_requests_total", mount="pond", operation="write"))
    rest = next(node for node in nodes if node is not worker)
    worker.kill()
    there = parts(origin, apart.other)
    rest.cli("jobs", job, "--follow")
    assert body_of(origin, apart.other, "d/large") == body
    assert all(sent(proxy).count(number) == 1 for number in there), (there, sent(proxy))
    assert not origin.uploads(apart.other)


def test_what_nobody_completes_is_given_back(origin, bucket, apart):
    node = apart.add()
    job, _ = begin(origin, bucket, apart, node)
    node.kill()
    # Another version, of which no part was sent.
    origin.s3.put_object(Bucket=bucket, Key="d/large", Body=b"short")
    node.start()
    node.cli("jobs", job, "--follow")
    assert body_of(origin, apart.other, "d/large") == b"short"
    until(lambda: not origin.uploads(apart.other))
    origin.s3.delete_object(Bucket=apart.other, Key="d/large")
    job, _ = begin(origin, bucket, apart, node)
    node.cli("jobs", "stop", job)
    until(lambda: not origin.uploads(apart.other))
