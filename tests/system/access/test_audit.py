# SPDX-License-Identifier: Apache-2.0
"""Every change has one line in the access log, with its real names and its final outcome."""

import contextlib
import json
import os
import signal
import socket
import urllib.parse

import pytest
import urllib3
from support.harness import Larder, Proxy, stop_all, until
from support.named_keys import allow, client, code, give
from support.overviews import api, own

ME = f"uid:{os.getuid()}"
ERROR = "<Error><Code>InternalError</Code><Message>it broke</Message></Error>"


@pytest.fixture(scope="module")
def node(minio, tmp_path_factory):
    """One daemon for all tests: `lake` at MinIO behind the proxy, and the directory `disk`."""
    directory = tmp_path_factory.mktemp("audit")
    (directory / "disk").mkdir()
    proxy = Proxy(minio.url, directory / "requests.log")
    larder = Larder(
        directory, {"lake": f"s3://{minio.bucket()}/root", "disk": f"file://{directory}/disk"},
        {"AWS_ENDPOINT_URL": proxy.url, **minio.environment()}, writable=["lake", "disk"],
        fuse=directory / "mnt", config=f'access_log.file = "{directory}/access.log"\n',
    )
    larder.proxy = proxy
    try:
        larder.start()
        yield larder
    finally:
        stop_all([larder])
        proxy.stop()


def text(node):
    return (node.directory / "access.log").read_text()


def found(node, **fields):
    # Python also splits at Unicode's line separators.
    lines = map(json.loads, text(node).rpartition("\n")[0].splitlines())
    return [line for line in lines if fields.items() <= line.items()]


def one(node, **fields):
    """The only line with these fields."""
    until(lambda: found(node, **fields))
    (line,) = found(node, **fields)
    return line


@contextlib.contextmanager
def store_fault(node, method, part, action):
    node.proxy.faults({"match": {"method": method, "path_contains": part}, "action": action})
    try:
        yield
    finally:
        node.proxy.faults()


def test_a_file_that_was_listed_and_then_fetched_is_no_hit(node):
    node.s3.put_object(Bucket="lake", Key="listed/file", Body=bytes(3 << 20))
    node.cli("free", "/lake/listed/file")
    [file] = (node.fuse / "lake/listed").iterdir()
    assert file.stat().st_size == len(file.read_bytes())
    assert one(node, operation="MOUNT.GET.OBJECT", key="listed/file")["cache"] in ("part", "miss")


@pytest.mark.parametrize("mount", ["lake", "disk"])
def test_copies_forms_and_batches_name_their_objects(node, mount):
    forged = 'a","outcome":"x\u2028{}'
    node.s3.put_object(Bucket="lake", Key=f"from {mount}", Body=b"1")
    node.s3.copy_object(Bucket=mount, Key=forged, CopySource=f"lake/from {mount}")
    line = one(node, bucket=mount, key=forged)
    assert (line["source"], line["outcome"]) == (f"/lake/from {mount}", "ok")
    assert list(line)[:6] == ["time", "requester", "remote_ip", "operation", "bucket", "key"]

    form = node.s3.generate_presigned_post(mount, "forms/${filename}")
    assert urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("x.txt", b"1")}).status == 204
    assert one(node, operation="REST.POST.OBJECT", bucket=mount)["key"] == "forms/x.txt"
    assert form["fields"]["x-amz-signature"] not in text(node)

    limited = client(node, give(node, f"cleaner-{mount}", [allow("s3:DeleteObject", f"{mount}/forms/*")]))
    limited.delete_objects(Bucket=mount, Delete={"Objects": [{"Key": "forms/x.txt"}, {"Key": "other"}], "Quiet": True})
    batch = {"operation": "BATCH.DELETE.OBJECT", "bucket": mount}
    whole = one(node, operation="REST.POST.MULTI_OBJECT_DELETE", bucket=mount, failed_keys=1, outcome="failed")
    lines = found(node, **batch, request_id=whole["request_id"])
    assert [(it["key"], it["outcome"], it["decision"]) for it in lines] == [
        ("forms/x.txt", "ok", "allow"), ("other", "denied", "deny")]


def test_an_error_behind_a_200_is_the_outcome(node):
    node.s3.put_object(Bucket="lake", Key="source", Body=b"1")
    with store_fault(node, "PUT", "broken-copy", {"status": {"code": 200, "body": ERROR}}):
        assert code(node.s3.copy_object, Bucket="lake", Key="broken-copy", CopySource="lake/source") != "ok"
    line = one(node, key="broken-copy")
    assert [line[it] for it in ("http_status", "outcome", "error_code", "error")] == [
        200, "failed", "InternalError", "it broke"]

    result = "<DeleteResult><Error><Key>root/locked</Key><Code>ObjectLocked</Code></Error></DeleteResult>"
    objects = [{"Key": "locked"}, {"Key": "old", "VersionId": "7"}]
    with store_fault(node, "POST", "delete", {"status": {"code": 200, "body": result}}):
        node.s3.delete_objects(Bucket="lake", Delete={"Objects": objects})
    assert one(node, key="locked")["error_code"] == "ObjectLocked"
    assert one(node, key="old", outcome="ok")["version_id"] == "7"


def test_a_change_whose_client_has_left_has_its_line(node):
    url = urllib.parse.urlsplit(node.s3.generate_presigned_url("delete_object", {"Bucket": "lake", "Key": "left"}))
    with store_fault(node, "DELETE", "left", {"delay": {"ms": 500}}):
        with socket.create_connection((url.hostname, url.port)) as connection:
            connection.sendall(f"DELETE {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\n\r\n".encode())
            until(lambda: json.loads(urllib3.request("GET", f"{node.proxy.control}/faults").data)[0]["fired"])
        assert one(node, key="left")["outcome"] == "ok"


def test_the_mount_logs_renames_and_each_try_of_an_upload(node):
    for mount in ("lake", "disk"):
        (node.fuse / mount / "before").write_bytes(b"1")
        (node.fuse / mount / "before").rename(node.fuse / mount / "after")
        line = one(node, bucket=mount, key="after", operation="MOUNT.COPY.OBJECT")
        assert (line["source"], line["requester"], line["outcome"]) == (f"/{mount}/before", ME, "ok")
        one(node, bucket=mount, key="before", operation="MOUNT.DELETE.OBJECT", outcome="ok")

    refusal = {"status": {"code": 404, "body": ERROR.replace("InternalError", "NoSuchBucket")}}
    for name, restarts in [("retried", False), ("recovered", True)]:
        with store_fault(node, "PUT", name, refusal):
            with pytest.raises(OSError):
                (node.fuse / "lake" / name).write_bytes(b"1")
            until(lambda name=name: found(node, key=name, outcome="failed"))
            assert not found(node, key=name, outcome="ok")
            if restarts:
                node.stop()
        if restarts:
            node.start()
        assert one(node, key=name, operation="MOUNT.PUT.OBJECT", outcome="ok")["requester"] == ME


def test_keys_and_temporary_keys_are_logged_without_secrets(node):
    pair = give(node, "ana", [allow("s3:*")])
    line = one(node, operation="CONTROL.POST.KEYS", keys=[{"name": "ana", "verb": "add"}])
    assert (line["requester"], line["access_keys"]) == (ME, {"ana": pair["AccessKeyId"]})
    (node.directory / "pair").write_text("[x]\naws_access_key_id = BROUGHT\naws_secret_access_key = brought-secret")
    (node.directory / "pair").chmod(0o600)
    node.cli("keys", "add", "bob", "--credentials", node.directory / "pair")
    node.cli("keys", "remove", "nobody", check=False)
    assert one(node, keys=[{"name": "nobody", "verb": "remove"}])["outcome"] == "failed"

    sts, role = client(node, pair, "sts"), "arn:aws:iam::000000000000:role/"
    issued = sts.assume_role(RoleArn=f"{role}ana", RoleSessionName="nightly")["Credentials"]
    line = one(node, issued_key=issued["AccessKeyId"])
    assert (line["requester"], line["sts_action"], line["role_session"]) == (pair["AccessKeyId"], "AssumeRole", "nightly")
    assert code(sts.assume_role, RoleArn=f"{role}bob", RoleSessionName="upward") == "AccessDenied"
    assert one(node, role_session="upward", role=f"{role}bob")["outcome"] == "denied"
    for secret in (pair["SecretAccessKey"], "brought-secret", issued["SecretAccessKey"], issued["SessionToken"]):
        assert secret not in text(node)


def test_commands_jobs_and_the_api_are_logged(node):
    for key in ("tree/a", "tree/b"):
        node.s3.put_object(Bucket="lake", Key=key, Body=b"1")
    node.cli("sync", "/lake/tree/", "/disk/tree/")
    started = one(node, operation="CONTROL.POST.JOBS", work="sync /lake/tree/ /disk/tree/")
    ended = one(node, operation="JOB.END", job=started["job"])
    assert (ended["requester"], ended["outcome"], ended["files"]) == (ME, "ok", 2)
    assert one(node, bucket="disk", key="tree/a")["source"] == "/lake/tree/a"
    with store_fault(node, "DELETE", "tree/b", {"status": {"code": 403, "body": ""}}):
        assert node.cli("rm", "-r", "/lake/tree/", check=False).returncode
    ended = one(node, operation="JOB.END", work="rm -r /lake/tree/")
    assert (ended["state"], ended["failed_files"]) == ("failed", 1)

    node.cli("snapshot", "create", "lake", "v1", "--no-keep")
    assert node.cli("snapshot", "create", "lake", "v1", "--no-keep", check=False).returncode
    creations = lambda: [it for it in found(node, operation="CONTROL.POST.SNAPSHOTS") if "create" in it["request"]]
    until(lambda: [it["outcome"] for it in creations()] == ["ok", "failed"])
    assert creations()[0]["request"]["create"]["snapshot"] == "lake--v1"

    node.cli("purge", "/lake/tree")
    assert one(node, operation="CONTROL.POST.PURGE", bucket="lake", key="tree")["outcome"] == "ok"
    node.cli("forget", "abcd", check=False)
    assert one(node, operation="CONTROL.POST.FORGET", outcome="failed")["request"] == {"nodes": ["abcd"]}
    node.process.send_signal(signal.SIGHUP)
    assert one(node, operation="LARDER.RELOAD")["outcome"] == "ok"

    assert api(node, "explain?path=/lake/hidden") == api(node, "free", body={"path": "/lake/hidden"}) == 403
    for operation in ("API.GET.EXPLAIN", "API.POST.FREE"):
        line = one(node, operation=operation, key="hidden")
        assert (line["requester"], line["remote_ip"], line["outcome"]) == ("-", "127.0.0.1", "denied")
    api(node, "free", own(node), {"path": "/lake/freed"})
    assert one(node, operation="API.POST.FREE", key="freed", outcome="ok")["requester"] == node.access
