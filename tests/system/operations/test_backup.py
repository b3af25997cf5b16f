# SPDX-License-Identifier: Apache-2.0
"""The manual's own commands back up a running node, and restore it after everything was lost."""

import json
import re
import shutil
import subprocess

from support.harness import ROOT, Proxy, clean_environment, until
from support.job_places import plant
from support.named_keys import allow, client, get, give
from support.stores import mount


def run_manual(heading, **variables):
    """Runs the first block of commands below a heading of the manual."""
    manual = (ROOT / "docs/operations.md").read_text()
    script = re.search(rf"^### {heading}\n.*?^```sh\n(.*?)^```", manual, re.DOTALL | re.MULTILINE)[1]
    return subprocess.run(["sh", "-e", "-c", script], env={**clean_environment(), **variables}, check=False).returncode


def status(node):
    return json.loads(node.cli("--json", "status").stdout)


def test_a_node_is_restored_from_a_backup_taken_while_it_ran(larder_on, minio, tmp_path, request):
    bucket, proxy = minio.bucket(), Proxy(minio.url, tmp_path / "requests.log")
    request.addfinalizer(proxy.stop)
    minio.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    plant(tmp_path / "disk", {"from/file": "copied"})
    config = mount(f"s3://{bucket}", endpoint=proxy.url, writable=True) + mount(f"file://{tmp_path}/disk", "disk", writable=True)
    node = larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")
    node.start()
    kept, removed = (give(node, name, [allow("s3:GetObject")]) for name in ("kept", "removed"))
    node.cli("keys", "remove", "removed")
    node.cli("load", "/lake/a")
    node.cli("mount", "add", "added", f"s3://{bucket}")
    node.cli("snapshot", "create", "disk", "v1", "--no-keep")
    upload = {"Bucket": "disk", "Key": "parted"}
    upload["UploadId"] = node.s3.create_multipart_upload(**upload)["UploadId"]
    etag = node.s3.upload_part(**upload, PartNumber=1, Body=b"a part")["ETag"]
    refusal = {"status": {"code": 403, "body": ""}}
    proxy.faults({"match": {"method": "PUT", "path_contains": "pending"}, "action": refusal},
                 {"match": {"method": "PUT", "path_contains": "to/file"}, "action": {"delay": {"ms": 600_000}}})
    subprocess.run(["sh", "-c", f"echo data > {node.fuse}/lake/pending"], check=False, capture_output=True)
    until(lambda: [it["state"] for it in status(node)["waiting"]["files"]["oldest"]] == ["refused"])
    job = node.cli("sync", "/disk/from", "/lake/to", "--detach").stdout.strip()
    node.cli("jobs", "pause", job)
    identity, access = status(node)["workers"][0]["id"], node.access

    file = node.directory / "larder.toml"
    places = {"STATE": str(node.state), "CONFIG": str(file), "BACKUP": str(tmp_path / "backup.tar")}
    until(lambda: run_manual("Back up", **places) == 0)
    assert (tmp_path / "backup.tar").stat().st_mode & 0o077 == 0
    node.kill()
    subprocess.run(["fusermount3", "-u", "-z", node.fuse], check=False)
    shutil.rmtree(node.state)
    shutil.rmtree(node.cache)
    file.unlink()
    proxy.faults()
    assert run_manual("Restore", **places) == 0
    node.config = file.read_text()
    node.start()

    assert (status(node)["workers"][0]["id"], node.access) == (identity, access)
    assert get(client(node, kept), "a") == b"a" and get(client(node, removed), "a") == "InvalidAccessKeyId"
    assert node.cli("cat", "/added/a").stdout == "a"
    assert node.cli("cat", "/disk--v1/from/file").stdout == "copied"
    until(lambda: get_stored(minio, bucket, "pending") == b"data\n")
    node.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert (tmp_path / "disk/parted").read_bytes() == b"a part"
    node.cli("jobs", "resume", job)
    node.cli("jobs", job, "--follow")
    assert get_stored(minio, bucket, "to/file") == b"copied"
    node.cli("doctor")
    assert run_manual("Restore", **places) != 0, "a state directory that exists is never overwritten"


def get_stored(server, bucket, key):
    try:
        return server.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    except server.s3.exceptions.NoSuchKey:
        return None
