# SPDX-License-Identifier: Apache-2.0
"""Snapshots of a past time, where the bucket's versions may not tell the whole story."""

import datetime
import re
import tarfile
import time

import pytest
from support.harness import ROOT
from support.relay import Relay, error
from support.servers import Lake
from support.snapshots import lines, refusal, upload_in_one_part

GAP = "may lack files"
EXPIRY = {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}}


@pytest.fixture
def store(minio, larder_on):
    store = Lake(minio, larder_on)
    store.keep_versions()
    store.put("set/images", b"old")
    return store


def now():
    """A time between the last write and the next, which the store dates to the millisecond."""
    moment = datetime.datetime.now(datetime.UTC) + datetime.timedelta(milliseconds=5)
    time.sleep(0.01)
    return moment.isoformat()


def set_rule(store, prefix, rule):
    rules = [{"ID": "rule", "Status": "Enabled", "Filter": {"Prefix": prefix}, **rule}]
    store.server.s3.put_bucket_lifecycle_configuration(Bucket=store.bucket, LifecycleConfiguration={"Rules": rules})


def test_only_a_rule_that_can_erase_its_versions_puts_a_snapshot_in_doubt(store):
    node = store.start(prefix="set")
    for number, (prefix, rule, warns) in enumerate([
        ("", EXPIRY, True), ("set/deep/", EXPIRY, True), ("se", EXPIRY | {"Status": "Disabled"}, True),
        ("logs/", EXPIRY, False), ("", {"Expiration": {"Days": 9}}, False),
    ]):
        set_rule(store, prefix, rule)
        create = ["snapshot", "create", f"lake@v{number}", "--at", now()]
        done = node.cli(*create, check=False)
        assert (done.returncode, GAP in done.stderr) == (2 * warns, warns), (prefix, rule)
        assert not warns or GAP in node.cli(*create, "--trust-history").stderr
    for words in ["show", "lake@v0"], ["restore", "lake@v0"], ["diff", "lake@v0", "lake"], ["diff", "lake@v3", "lake@v0"]:
        assert GAP in node.cli("snapshot", *words).stderr, words
    verified = node.cli("snapshot", "verify", "lake@v0")
    assert GAP in verified.stderr and not verified.stdout


def test_a_multipart_upload_that_may_have_ended_later_is_a_finding(store):
    def as_amazon(request):
        status, headers, body = request.forward()
        if "versions" in request.query:
            body = re.sub(rb"(<Key>set(?:/|%2F)ancient</Key>.*?<LastModified>)\d{4}", rb"\g<1>2020", body)
        elif request.key.endswith("set/ancient"):
            headers["last-modified"] = "Wed, 01 Jan 2020 00:00:00 GMT"
        return status, headers | {"server": "AmazonS3"}, body

    for key in "set/ancient", "set/checkpoint":
        upload_in_one_part(store.server.s3, store.bucket, key, b"x")
    with Relay(store.server) as relay:
        relay.intercept = as_amazon
        node = store.start(endpoint=relay.url)
        said = lines(node, "snapshot", "create", "lake@all", "--at", now(), exit_code=1)
        assert [it["path"] for it in said if "what" in it] == ["set/ancient", "set/checkpoint"]
        said = lines(node, "snapshot", "create", "lake@v", "--at", now(), "--trust-history", exit_code=1)
        assert [(it["what"], it["path"]) for it in said if "what" in it] == [("came", "set/checkpoint")]
        assert lines(node, "snapshot", "show", "lake@v")[0]["history"]["recent_uploads"] == ["set/checkpoint"]


def test_minio_tells_when_a_multipart_upload_ended(store):
    s3, upload = store.server.s3, {"Bucket": store.bucket, "Key": "set/late"}
    upload_in_one_part(s3, store.bucket, "set/early", b"x")
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]
    then = now()
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    node = store.start()
    assert "multipart upload" not in node.cli("snapshot", "create", "lake@v", "--at", then).stderr
    assert [node.cli("stat", f"/lake@v/set/{it}", check=False).returncode == 0 for it in ("early", "late")] == [True, False]


@pytest.mark.parametrize("command", ["snapshot restore lake@v --yes", "sync /lake@v/set /lake/set"])
def test_a_file_whose_history_has_expired_is_removed_only_on_request(store, command):
    node = store.start()
    set_rule(store, "", EXPIRY)
    expired = store.put("set/labels", b"old")["VersionId"]
    then = now()
    store.put("set/labels", b"new")
    store.server.s3.delete_object(Bucket=store.bucket, Key="set/labels", VersionId=expired)
    node.cli("snapshot", "create", "lake@v", "--at", then, "--trust-history")
    store.server.s3.delete_bucket_lifecycle(Bucket=store.bucket)
    assert "--trust-history" in refusal(node, *command.split(), "--delete")
    assert "- /lake/set/labels" in node.cli("snapshot", "restore", "lake@v", "--delete").stdout
    node.cli(*command.split())
    assert store.keys("set/") == ["images", "labels"]
    node.cli(*command.split(), "--delete", "--trust-history")
    assert store.keys("set/") == ["images"]


def test_removals_need_the_bucket_to_say_that_it_has_no_rules(store):
    then = now()
    store.put("set/later", b"new")
    with Relay(store.server) as relay:
        node = store.start(endpoint=relay.url)
        node.cli("snapshot", "create", "lake@known", "--at", then)
        relay.intercept = lambda request: "lifecycle" in request.query and error(403, "AccessDenied")
        node.cli("snapshot", "create", "lake@unknown", "--at", then, "--trust-history")
        assert "s3:GetLifecycleConfiguration" in refusal(node, "snapshot", "restore", "lake@unknown", "--delete", "--yes")
        assert GAP not in node.cli("snapshot", "restore", "lake@known", "--delete", "--yes").stderr
    assert store.keys("set/") == ["images"]


def test_stored_manifests_keep_their_doubts(store):
    """Release 0.4.0 created `unchecked`."""
    with tarfile.open(ROOT / "tests/system/formats/snapshot-history-1.tar.gz") as archive:
        for member in archive:
            store.put(member.name, archive.extractfile(member).read())
    node = store.start()
    for name, cause in ("unchecked", "without checking"), ("expiring", "expires old versions"):
        refused = refusal(node, "snapshot", "restore", f"lake@{name}", "--delete", "--yes")
        assert cause in refused and "--trust-history" in refused
    warnings = node.cli("snapshot", "show", "lake@kept").stderr
    assert "set/checkpoint" in warnings and GAP not in warnings
