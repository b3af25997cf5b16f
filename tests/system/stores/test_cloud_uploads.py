# SPDX-License-Identifier: Apache-2.0
"""Large files go to Google and Azure in parallel parts, and from the mount while they are written."""

import contextlib
import hashlib
import json
import os
import tarfile
import threading
import time

import pytest
from support import backends
from support.backends import azurite, fake_gcs  # noqa: F401
from support.clouds import Azure, Blob, DataLake, Google, daemon
from support.harness import FULL, ROOT, WAIT_S, until
from support.idle import until_idle
from support.named_keys import code
from support.stores import mount, serving

PART = 16 << 20
FOLDER = ".snapshots-of-larder/parts/"
NAME = "large"


class Cloud:
    """A mock whose requests a test can observe, and answer itself through `intercept`."""

    def __init__(self, store):
        self.store = store
        self.is_google = isinstance(store, Google)
        self.lock = threading.Lock()
        self.parts = 0
        self.intercept = lambda request: None

    def __call__(self, request):
        return self.intercept(request) or self.serve(request)

    def serve(self, request):
        with self.lock:
            reply = self.store(request)
            self.parts += is_part(request)
            return reply

    def put(self, body):
        if self.is_google:
            self.store.store(NAME, body)
        else:
            self.store.blobs[NAME] = Blob(body)
            self.store.blocks.pop(NAME, None)

    def digests(self):
        with self.lock:
            if self.is_google:
                return {name: digest(it[0]) for name, it in self.store.objects.items()}
            return {name: digest(it.body) for name, it in self.store.blobs.items()}


def is_part(request):
    return PART <= len(request.body) < 2 * PART


def is_commit(request):
    return f"/{NAME}/compose" in request.path or "comp=blocklist" in request.path


def digest(body):
    return hashlib.md5(body).digest()


def content(parts=4):
    return b"".join(bytes([number]) * PART for number in range(parts)) + b"end"


def put(larder, body, **options):
    return code(larder.s3.put_object, Bucket="lake", Key=NAME, Body=body, **options)


def create(larder, mode="wb"):
    return open(larder.fuse / "lake" / NAME, mode, buffering=0)


def assert_only(cloud, larder, body):
    """The store ends up with this file or none, and nothing remains of any upload."""
    until(lambda: not list(larder.state.glob("uploads-begun/*")))
    assert cloud.digests() == ({} if body is None else {NAME: digest(body)})


@pytest.fixture(params=[Google, Azure])
def cloud(request):
    return Cloud(request.param())


@pytest.fixture
def google():
    return Cloud(Google())


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:
        def start(cloud, memory="2GiB", **settings):
            cloud.url = stack.enter_context(serving(cloud))
            uri = "gs://bucket" if cloud.is_google else "az://box"
            config = f"memory_budget = '{memory}'\n" + mount(uri, endpoint=cloud.url, writable=True, anonymous=True, **settings)
            larder = stack.enter_context(daemon(tmp_path, config, {}, fuse=True))
            larder.start()
            return larder

        yield start


def test_parts_are_sent_while_a_file_is_written(cloud, start):
    larder = start(cloud)
    body = bytearray(content())
    with create(larder) as file:
        file.write(body)
        until(lambda: cloud.parts == 3)
        assert NAME not in cloud.digests()
        assert larder.s3.list_objects_v2(Bucket="lake")["KeyCount"] == 0
        body[PART] = 9
        os.pwrite(file.fileno(), b"\x09", PART)
    assert cloud.parts == 5
    assert_only(cloud, larder, body)


@pytest.mark.parametrize("route", ["put", "cp"])
def test_other_routes_send_parts_in_parallel(cloud, start, tmp_path, route):
    together = threading.Barrier(4, timeout=WAIT_S)

    def meet(request):
        if is_part(request):
            together.wait()

    cloud.intercept = meet
    larder = start(cloud)
    if route == "put":
        put(larder, content())
    else:
        (tmp_path / NAME).write_bytes(content())
        larder.cli("cp", f"file://{tmp_path}/{NAME}", f"/lake/{NAME}")
    assert cloud.parts == 4
    assert_only(cloud, larder, content())


@pytest.mark.parametrize("memory", ["64MiB", "2GiB"])
def test_parts_obey_a_limit_of_one_request(cloud, start, memory):
    active = []
    counts = []

    def count(request):
        if is_part(request):
            active.append(request)
            time.sleep(0.1)
            counts.append(len(active))
            active.remove(request)

    cloud.intercept = count
    larder = start(cloud, memory, max_concurrent_requests=1)
    put(larder, content(), IfNoneMatch="*")
    with create(larder) as file:
        file.write(content(3))
    assert counts == [1] * 7
    assert_only(cloud, larder, content(3))


@pytest.mark.parametrize("is_failing", [is_part, is_commit])
def test_a_failed_request_is_repeated_alone(cloud, start, is_failing):
    failures = iter([(500, {}, b"")])
    cloud.intercept = lambda request: is_failing(request) and next(failures, None)
    put(larder := start(cloud), content())
    assert cloud.parts == 4
    assert_only(cloud, larder, content())


def test_the_commit_carries_the_precondition(cloud, start):
    cloud.intercept = lambda request: is_commit(request) and cloud.put(b"first")
    larder = start(cloud)
    assert put(larder, content(), IfNoneMatch="*") == "PreconditionFailed"
    assert_only(cloud, larder, b"first")


def test_an_exclusive_writer_loses_to_a_write_just_before_its_commit(cloud, start):
    cloud.intercept = lambda request: is_commit(request) and cloud.put(b"first")
    with pytest.raises(FileExistsError), create(larder := start(cloud), "xb") as file:
        file.write(content(2))
    assert_only(cloud, larder, b"first")


def test_a_lost_response_to_the_commit_is_no_conflict(cloud, start):
    failures = [(500, {}, b"")]
    cloud.intercept = lambda request: is_commit(request) and failures and cloud.serve(request) and failures.pop()
    with create(larder := start(cloud), "xb") as file:
        file.write(content(2))
    assert not failures
    assert_only(cloud, larder, content(2))


@FULL
def test_an_append_streams_the_stored_bytes_through(cloud, start):
    cloud.put(content(3))
    with create(larder := start(cloud), "ab") as file:
        file.write(b"line")
        assert sum(it.stat().st_blocks for it in larder.state.glob("staging/*")) < 1000
    assert_only(cloud, larder, content(3) + b"line")


def test_the_writer_that_closes_last_wins(cloud, start):
    cloud.put(b"old")
    with create(larder := start(cloud)) as file:
        file.write(content())
        until(lambda: cloud.parts == 3)
        cloud.put(b"other")
    assert_only(cloud, larder, content())


@pytest.mark.parametrize("end", ["unlink", "crash"])
def test_an_unfinished_upload_leaves_no_objects(google, start, end):
    file = create(larder := start(google))
    file.write(content(3))
    until(lambda: google.parts == 2)
    if end == "unlink":
        os.unlink(file.name)
        file.close()
    else:
        larder.kill()
        with contextlib.suppress(OSError):
            file.close()
        larder.start()
    assert_only(google, larder, None)


def test_a_journal_entry_of_the_first_format_removes_only_its_parts(google, start):
    (larder := start(google)).stop()
    with tarfile.open(ROOT / "tests/system/formats/google-upload-1.tar.gz") as packed:
        entry = packed.extractfile("entry").read().decode().replace("https://storage.googleapis.com", google.url)
    (journal := larder.state / "uploads-begun").mkdir(exist_ok=True)
    (journal / "1-1").write_text(entry)
    (journal / "1-damaged").write_text(f"{google.url}/bucket\n\n{NAME}")
    kept = {NAME, f"{FOLDER}00000000000000ac-0"}
    for name in [*kept, f"{FOLDER}00000000000000ab-0"]:
        google.store.store(name, b"x")
    larder.start()
    until(lambda: not (journal / "1-1").exists())
    until_idle(larder)
    assert set(google.digests()) == kept


@pytest.mark.parametrize("obstacle", ["no delete", "no compose", "other prefix", "cold bucket"])
def test_google_gets_one_request_where_parts_do_not_suit(google, start, obstacle):
    def deny(request):
        is_denied = {
            "no delete": request.command == "DELETE",
            "no compose": "/compose" in request.path,
            "other prefix": FOLDER.encode() in request.body[:1000],
        }
        return is_denied.get(obstacle) and (403, {}, {})

    google.intercept = deny
    if obstacle == "cold bucket":
        google.store.default_class = "COLDLINE"
    with create(larder := start(google)) as file:
        file.write(content())
    assert google.parts == 0
    assert_only(google, larder, content())


def test_a_retention_policy_keeps_only_one_empty_object(google, start):
    store = google.store.store
    google.store.store = lambda *given, **more: store(*given, **more, retentionExpirationTime="2100-01-01T00:00:00Z")
    google.intercept = lambda request: request.command == "DELETE" and "generation=" in request.path and (403, {}, {})
    for _ in range(2):
        put(start(google), content())
    assert sorted(google.digests().values()) == sorted([digest(b""), digest(content())])


def test_an_edit_keeps_the_key_and_encrypts_its_parts_with_it(google, start):
    google.store.store(NAME, b"old", kmsKeyName="key", metadata={"a": "b"})
    paths = []
    google.intercept = lambda request: is_part(request) and paths.append(request.path)
    with create(start(google), "r+b") as file:
        file.write(content(2))
    resource = google.store.objects[NAME][1]
    assert resource["kmsKeyName"] == "key" and resource["metadata"]["a"] == "b"
    assert ["kmsKeyName=key" in it for it in paths] == [True, True]


def test_an_edit_keeps_the_acl_the_tier_and_the_scope(start):
    lake = DataLake()
    lake.blobs[NAME] = Blob(b"old", tier="Cool", scope="scope")
    lake.acls[NAME] = acl = "user::rw-,group::---,other::---"
    with create(start(cloud := Cloud(lake)), "r+b") as file:
        file.write(content(2))
    assert cloud.parts == 2
    assert (lake.acls[NAME], lake.blobs[NAME].tier, lake.blobs[NAME].scope) == (acl, "Cool", "scope")


@FULL
def test_more_than_32_parts_are_composed_in_stages_despite_a_lost_response(google, start):
    failures = [(500, {}, b"")]

    def lose_response(request):
        return "/compose" in request.path and google.parts and failures and google.serve(request) and failures.pop()

    google.intercept = lose_response
    with create(larder := start(google)) as file:
        file.write(body := content(33))
    assert google.parts == 33
    assert_only(google, larder, body)


@FULL
@pytest.mark.timeout(900)
@pytest.mark.parametrize("emulator", ["fake_gcs", "azurite"])
def test_an_emulator_has_the_attributes_and_checksums(request, tmp_path, emulator):
    kind = backends.Azure if emulator == "azurite" else backends.Google
    store = kind(request.getfixturevalue(emulator))
    body = content()
    with daemon(tmp_path, mount(store.uri, writable=True, **store.settings), store.environment, fuse=True) as larder:
        larder.start()
        with create(larder) as file:
            file.write(body)
        larder.s3.put_object(Bucket="lake", Key="put", Body=body, ContentType="text/csv", Metadata={"a": "b"})
        until_idle(larder)
        assert larder.metric("larder_store_requests_total", operation="write") >= 10
        head = larder.s3.head_object(Bucket="lake", Key="put")
        assert (head["ContentType"], head["Metadata"]) == ("text/csv", {"a": "b"})
    assert {name: digest(it) for name, it in store.stored().items()} == dict.fromkeys([NAME, "put"], digest(body))
    if emulator == "azurite":
        assert [it.content_settings.content_md5 for it in store.container.list_blobs()] == [digest(body)] * 2
    else:
        store.put("direct", body)
        assert len({json.loads(backends.request(it))["crc32c"] for it in store.urls("").values()}) == 1
