# SPDX-License-Identifier: Apache-2.0
"""Where Google Cloud Storage differs from its emulator."""

import pytest
from support.clouds import MUTATIONS, Google, daemon, mounted
from support.harness import until
from support.named_keys import code, get
from support.stores import mount, serving


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with mounted(tmp_path_factory.mktemp("google"), google := Google(), "gs://bucket", {}, fuse=True, anonymous=True) as larder:
        yield google, larder


def put(larder, key):
    return code(larder.s3.put_object, Bucket="lake", Key=key, Body=b"x")


def is_slowed_by(larder, key):
    """Whether the store gets a rate limit from as many refusals of `key` as should cause one."""
    assert [put(larder, key) for _ in range(20)] == ["SlowDown"] * 20
    return larder.metric("larder_store_request_limit_per_second") > 0


def test_the_rate_limit_of_one_object_does_not_slow_the_store(tmp_path):
    with mounted(tmp_path, google := Google(), "gs://bucket", {}, anonymous=True) as larder:
        for name in ["status", "long/" * 100 + "name"]:
            google.refusals[name] = 429, "rateLimitExceeded", MUTATIONS.format(name)
            assert not is_slowed_by(larder, name)
        assert larder.metric("larder_store_throttled_total") == 40
        google.refusals["other"] = 429, "rateLimitExceeded", "The project exceeded the rate limit."
        assert is_slowed_by(larder, "other")


def test_nor_does_it_through_the_s3_interface(tmp_path):
    messages = {
        "google": MUTATIONS.format("google"),
        "r2": "Reduce your concurrent request rate for the same object.",
        "store": "Please reduce your request rate.",
    }

    def answer(request):
        if request.command != "PUT":
            return 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        message = messages[request.path.rpartition("/")[2]]
        return 429, {}, f"<Error><Code>SlowDown</Code><Message>{message}</Message></Error>".encode()

    keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "auto"}
    with mounted(tmp_path, answer, "s3://bucket", keys) as larder:
        (tmp_path / "file").write_text("x")
        assert "same object" in larder.cli("put", tmp_path / "file", "/lake/google", check=False).stderr
        assert not is_slowed_by(larder, "google") and not is_slowed_by(larder, "r2")
        assert is_slowed_by(larder, "store")


def test_mkdir_symlink_and_put_outlast_the_rate_limit_of_one_object(shared, tmp_path):
    google, larder = shared
    google.throttled = {"made/": 1, "link": 1, "put": 2}
    (larder.fuse / "lake/made").mkdir()
    (larder.fuse / "lake/link").symlink_to("target")
    (tmp_path / "file").write_bytes(body := b"x" * 300_000)
    larder.cli("put", tmp_path / "file", "/lake/put")
    assert [google.objects[it][0] for it in google.throttled] == [b"", b"target", body]
    assert [google.writes.count(it) for it in google.throttled] == [2, 2, 3]


def test_a_copy_between_mounts_outlasts_it_too(tmp_path):
    with serving(google := Google()) as url:
        config = "".join(mount(f"gs://bucket/{it}", it, endpoint=url, writable=True, anonymous=True) for it in ["one", "two"])
        with daemon(tmp_path, config, {}) as larder:
            google.store("one/a", b"x")
            google.throttled["two/a"] = 1
            larder.start()
            larder.cli("cp", "/one/a", "/two/a")
    assert (google.objects["two/a"][0], google.writes) == (b"x", ["two/a"] * 2)


def test_the_mount_does_not_retry_an_object_under_a_hold(shared):
    google, larder = shared
    google.store("held", b"old")
    google.refusals["held"] = 403, "objectUnderActiveHold", "Object is under active Temporary hold."
    with pytest.raises(PermissionError):
        (file := larder.fuse / "lake/held").write_text("new")
    until(lambda: "not retried" in larder.cli("status", "--verbose").stdout)
    del google.refusals["held"]
    file.touch()
    until(lambda: google.objects["held"][0] == b"new")


def test_a_listing_shows_storage_classes(shared):
    google, larder = shared
    classes = ["ARCHIVE", "NEARLINE", "STANDARD"]
    for name in classes:
        google.store(f"class/{name}", b"x", storageClass=name)
    listed = larder.s3.list_objects_v2(Bucket="lake", Prefix="class/")["Contents"]
    assert [it["StorageClass"] for it in listed] == classes


def test_a_public_object_is_not_read_from_the_cache_of_google(shared):
    google, larder = shared
    for body in [b"old", b"newer"]:
        google.store("public", body)
        assert get(larder.s3, "public") == body
        assert larder.s3.head_object(Bucket="lake", Key="public")["ContentLength"] == len(body)
    del google.objects["public"]
    assert get(larder.s3, "public") == "NoSuchKey"


@pytest.mark.parametrize(("status", "reason", "text", "remedy"), [
    (409, "conflict", "A folder of this name exists.", "resolve the conflict"),
    (400, "required", "Bucket is a requester pays bucket but no user project provided.", "requester_pays = true"),
    (403, "retentionPolicyNotMet", "Object is subject to bucket's retention policy.", "release the hold"),
    (403, "vpcServiceControls", "Request is prohibited by organization's policy.", "perimeter"),
    (412, "orgPolicyConstraintFailed", "Request violates constraint.", "organization policy"),
])
def test_a_job_does_not_repeat_what_google_refuses_for_good(shared, tmp_path, status, reason, text, remedy):
    google, larder = shared
    google.refusals[reason] = status, reason, text
    (tmp_path / "a").write_text("x")
    done = larder.cli("cp", f"file://{tmp_path}/a", f"/lake/{reason}", check=False)
    assert done.returncode != 0 and google.writes.count(reason) == 1
    assert all(it in done.stdout + done.stderr for it in [f"gs://bucket/{reason}", text, remedy]), done


@pytest.mark.parametrize(("status", "reason", "text"), [
    (409, "conflict", "The metadata for object a was edited during the operation. Please try again."),
    (410, "backendError", "Backend Error"),
])
def test_a_transient_client_error_may_be_retried(shared, status, reason, text):
    google, larder = shared
    google.refusals["busy"] = status, reason, text
    assert put(larder, "busy") == "ServiceUnavailable"


def test_a_copy_keeps_the_storage_class(shared):
    google, larder = shared
    google.store("cold", b"x", storageClass="COLDLINE", metadata={"a": "b"}, contentType="text/csv")
    larder.cli("mv", "/lake/cold", "/lake/moved")
    moved = google.objects["moved"][1]
    assert (moved["storageClass"], moved["metadata"], moved["contentType"]) == ("COLDLINE", {"a": "b"}, "text/csv")
    larder.s3.copy_object(Bucket="lake", Key="copy", CopySource="lake/moved", MetadataDirective="REPLACE", Metadata={"c": "d"})
    copy = google.objects["copy"][1]
    assert (copy["storageClass"], copy["metadata"]) == ("COLDLINE", {"c": "d"})
