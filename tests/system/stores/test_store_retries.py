# SPDX-License-Identifier: Apache-2.0
"""Every request has the retry policy: an operation succeeds although the first request of each kind
fails, and sends no part twice. The kinds are whatever the operation sends."""

import collections
import os
import re
import threading
import time

import pytest
from support.harness import FULL, until
from support.relay import DROP, Relay, error
from support.trees import MIB, write_tree

SMALL, LARGE = b"small", os.urandom(MIB) * 65
FAULTS = [
    pytest.param(error(500, "InternalError"), id="500"),
    pytest.param(error(503, "SlowDown"), id="503", marks=FULL),
    pytest.param(DROP, id="drop", marks=FULL),
]


class Site:
    """A Larder whose store has `a/file`, and copies large objects only in parts."""

    def __init__(self, minio, relay, larder_on, directory, content):
        self.minio, self.relay, self.bucket, self.content = minio, relay, minio.bucket(), content
        minio.s3.put_object(Bucket=self.bucket, Key="a/file", Body=content, Tagging="team=red")
        self.local = write_tree(directory / "local", {"file": content})
        self.larder = larder_on(relay, {"lake": f"s3://{self.bucket}"}, writable=["lake"], fuse=directory / "mnt")
        self.larder.start()
        self.cli, self.mount = self.larder.cli, directory / "mnt/lake"

    def intercept(self, hook):
        def intercept(request):
            if request.is_copy and not request.query and self.content is LARGE and "probe-" not in request.key:
                return hook(request) or error(400, "InvalidRequest", "The specified copy source is larger than the maximum")
            return hook(request)

        self.relay.intercept = intercept

    def stored(self):
        keys = [it["Key"] for it in self.minio.s3.list_objects_v2(Bucket=self.bucket).get("Contents", [])]
        read = lambda key: self.minio.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
        return sorted(key for key in keys if key.endswith("/") or read(key) == self.content or pytest.fail(key))


@pytest.fixture
def make_site(minio, larder_on, tmp_path):
    made = []
    with Relay(minio) as relay:
        yield lambda content: made.append(Site(minio, relay, larder_on, tmp_path, content)) or made[-1]
        for site in made:
            site.larder.stop()
            minio.empty(site.bucket)


def write_and_sync(path, content):
    with open(path, "xb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def read_everywhere(site):
    assert "file" in site.cli("ls", "/lake/a/").stdout
    assert site.larder.s3.head_object(Bucket="lake", Key="a/file")["ContentLength"] == len(site.content)
    assert (site.mount / "a/file").read_bytes() == site.content


def diagnose(site):
    assert "could not test" not in site.cli("doctor", check=False).stdout


BOTH, MOVED = ["a/file", "b/file"], ["b/file"]
# Each operation, and the keys that it leaves.
ON_ANY_SIZE = {
    "put": (lambda it: it.cli("put", it.local / "file", "/lake/b/file"), BOTH),
    "sync": (lambda it: it.cli("sync", f"file://{it.local}", "/lake/b"), BOTH),
    "mv": (lambda it: it.cli("mv", "/lake/a/file", "/lake/b/file"), MOVED),
    "mount write": (lambda it: write_and_sync(it.mount / "a/new", it.content), ["a/file", "a/new"]),
    "mount rename": (lambda it: os.rename(it.mount / "a/file", it.mount / "a/new"), ["a/new"]),
}
ON_SMALL = {
    "read": (read_everywhere, ["a/file"]),
    "cp -r": (lambda it: it.cli("cp", "-r", "/lake/a", "/lake/b"), BOTH),
    "rm -r": (lambda it: it.cli("rm", "-r", "--yes", "/lake/a/"), []),
    "doctor": (diagnose, ["a/file"]),
    "mount mkdir": (lambda it: os.mkdir(it.mount / "b"), ["a/file", "b/"]),
    "mount rename directory": (lambda it: os.rename(it.mount / "a", it.mount / "b"), MOVED),
    "mount unlink": (lambda it: os.unlink(it.mount / "a/file"), []),
}
OPERATIONS = [pytest.param(*it, SMALL, id=name) for name, it in (ON_ANY_SIZE | ON_SMALL).items()]
OPERATIONS += [pytest.param(*it, LARGE, id=f"{name} large") for name, it in ON_ANY_SIZE.items()]


def kind_of(request):
    conditions = [it for it in ("if-match", "if-none-match") if it in request.headers]
    return request.command, re.sub("probe-.*", "", request.key), request.is_copy, *sorted(request.query), *conditions


def parts_sent_twice(relay):
    parts = [it for it in relay.answered if it.status == 200 and it.command == "PUT" and "probe-" not in it.key]
    counts = collections.Counter(it.query["partNumber"] for it in parts if "partNumber" in it.query)
    return [number for number, count in counts.items() if count > 1]


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("operation", "keys", "content"), OPERATIONS)
def test_an_operation_survives_a_fault_of_each_kind_of_request(make_site, operation, keys, content, fault):
    site, first = make_site(content), {}
    site.intercept(lambda request: fault if first.setdefault(kind_of(request), new := object()) is new else None)
    operation(site)
    assert first, "no request was sent"
    assert [it for it in site.stored() if it in keys or not it.endswith("/")] == keys
    assert parts_sent_twice(site.relay) == []


def test_a_conditional_write_whose_response_is_lost_is_not_taken_for_a_conflict(make_site):
    site, once = make_site(SMALL), threading.Lock()
    is_marker = lambda request: request.command == "PUT" and request.key == "b/"
    site.intercept(lambda request: is_marker(request) and once.acquire(False) and request.forward() and DROP)
    with pytest.raises(OSError) as caught:
        os.mkdir(site.mount / "b")
    assert not isinstance(caught.value, FileExistsError)


def test_an_upload_whose_completion_has_collided_starts_anew(make_site):
    site, spoiled = make_site(LARGE), []

    def collide(request):
        if request.command == "POST" and request.key == "b/file" and "uploadId" in request.query:
            spoiled.append(request.query["uploadId"])
            return spoiled[-1] == spoiled[0] and error(409, "ConditionalRequestConflict")

    site.intercept(collide)
    site.cli("sync", f"file://{site.local}", "/lake/b")
    assert site.stored() == BOTH and len(spoiled) == 2
    assert site.minio.s3.list_multipart_uploads(Bucket=site.bucket, Prefix="b/file").get("Uploads", []) == []


@pytest.mark.parametrize("is_replaced", [False, True])
def test_parts_are_copied_without_a_precondition_as_r2_requires(make_site, is_replaced):
    site, replacement = make_site(LARGE), bytes(len(LARGE))

    def like_r2(request):
        if "partNumber" in request.query and "x-amz-copy-source-if-match" in request.headers:
            return error(501, "NotImplemented", "Header 'x-amz-copy-source-if-match' not implemented")
        if is_replaced and request.is_copy and request.query.get("partNumber") == "2":
            until(lambda: any(it.status == 200 and it.query.get("partNumber") == "1" for it in site.relay.answered))
            site.minio.s3.put_object(Bucket=site.bucket, Key="a/file", Body=replacement)

    site.intercept(like_r2)
    os.rename(site.mount / "a/file", site.mount / "a/new")
    site.content = replacement if is_replaced else LARGE
    assert site.stored() == ["a/new"], "the copy is one whole version"


def test_the_probe_waits_for_a_store_that_takes_one_write_of_a_key_each_second(make_site):
    site, written = make_site(SMALL), {}

    def like_google(request):
        if request.command in ("PUT", "DELETE") and "uploadId" not in request.query:
            if time.monotonic() < written.get(request.key, 0) + 1:
                return error(429, "TooManyRequests", "Reduce your concurrent request rate for the same object.")
            written[request.key] = time.monotonic()

    site.intercept(like_google)
    diagnose(site)
    assert site.stored() == ["a/file"]


def test_the_loser_of_a_close_race_for_a_directory_is_told_so(make_site):
    site, races = make_site(SMALL), [error(409, "ConditionalRequestConflict")]

    def rival(request):
        if (request.command, request.key) == ("PUT", "lock/") and races:
            site.minio.s3.put_object(Bucket=site.bucket, Key="lock/")
            return races.pop()
        return None

    site.intercept(rival)
    with pytest.raises(FileExistsError):
        (site.mount / "lock").mkdir()


def test_a_job_outlasts_a_store_that_stops_reading(make_site):
    site, pauses = make_site(LARGE[:7 * MIB]), []

    def pause(request):
        if (request.command, request.key) == ("PUT", "b/file"):
            pauses.append(request.rfile.peek(1))
            time.sleep(12 if len(pauses) == 1 else 0)

    site.relay.before_body = pause
    site.cli("sync", f"file://{site.local}", "/lake/b")
    assert len(pauses) == 1


def test_a_denial_of_acls_is_remembered(make_site):
    site = make_site(SMALL)

    def without_permission(request):
        status, headers, body = error(403, "AccessDenied") if "acl" in request.query else request.forward()
        return status, headers | {"server": "other"}, body

    site.intercept(without_permission)
    site.cli("restart")
    for name in "uvwxyz":
        site.minio.s3.put_object(Bucket=site.bucket, Key=name, Body=SMALL)
        site.cli("mv", f"/lake/{name}", f"/lake/new-{name}")
    assert sum("acl" in it.query for it in site.relay.answered) == 3, "two files, and the first copy"
