# SPDX-License-Identifier: Apache-2.0
"""Requests that a purge overtakes are answered, and leave nothing on the disks."""

import concurrent.futures
import json
import threading
import types

import pytest
from support.forwarding import running, send
from support.harness import WAIT_S, until
from support.stores import serving

NAME, BODY = "forgotten-name", b"forgotten bytes " * 9_999
HEADERS = {"etag": '"1"', "last-modified": "Wed, 01 Jan 2020 00:00:00 GMT"}


@pytest.fixture
def larder(tmp_path):
    """Its store holds back the response to each transfer until `store.resume` is set."""
    store = types.SimpleNamespace(paths=[], held=threading.Event(), resume=threading.Event(), has_files=True)

    def answer(request):
        store.paths.append(request.path)
        if "list-type" in request.path:
            return 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        if request.command == "HEAD":  # before and after an upload
            return (200, HEADERS, BODY) if store.held.is_set() else (404, {}, b"")
        if not store.has_files:
            return 404, {}, b"<Error><Code>NoSuchKey</Code></Error>"
        store.held.set()
        store.resume.wait(WAIT_S)
        return 200, HEADERS, b"" if request.command == "PUT" else BODY

    keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "us-east-1"}
    with serving(answer) as url, running(tmp_path, {"lake": "s3://bucket"}, {"AWS_ENDPOINT_URL": url, **keys}) as larder:
        larder.store = store
        yield larder
        store.resume.set()


def remove_and_purge(larder):
    assert larder.store.held.wait(WAIT_S)
    larder.store.has_files = False
    larder.cli("purge", "/lake/gone")


def traces(larder):
    """Stops the node, which writes what it has queued, and returns the files with a name or data."""
    larder.stop()
    files = [it for top in (larder.cache, larder.state) for it in top.rglob("*") if it.is_file()]
    return [it for it in files if b"forgotten" in it.read_bytes()]


@pytest.mark.parametrize("way", ["read", "put", "command"])
def test_a_late_response_is_not_cached(larder, way):
    (source := larder.directory / "source").write_bytes(BODY)
    start = {
        "read": lambda: send(larder, "GET", f"/lake/gone/{NAME}").text == BODY.decode(),
        "put": lambda: send(larder, "PUT", f"/lake/gone/{NAME}", body=BODY).status == 200,
        "command": lambda: larder.cli("put", source, f"/lake/gone/{NAME}"),
    }
    with concurrent.futures.ThreadPoolExecutor() as pool:
        request = pool.submit(start[way])
        remove_and_purge(larder)
        larder.store.resume.set()
        assert request.result()
    assert traces(larder) == []


def test_a_later_reader_does_not_join_an_earlier_request(larder):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(send, larder, "GET", f"/lake/gone/{NAME}")
        remove_and_purge(larder)
        assert send(larder, "GET", f"/lake/gone/{NAME}").status == 404
        larder.store.resume.set()


def test_prefetches_in_flight_and_in_the_queue_leave_nothing(larder):
    entries = [f"/lake/gone/{NAME}-{at}" for at in range(150)] + ["/lake/last"]
    assert send(larder, "POST", "/_larder/v1/prefetch", body=json.dumps({"entries": entries}).encode()).status == 200
    remove_and_purge(larder)
    larder.store.resume.set()
    until(lambda: "/bucket/last" in larder.store.paths)
    assert traces(larder) == []
