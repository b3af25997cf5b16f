# SPDX-License-Identifier: Apache-2.0
"""A write that asks for encryption or tags gets them, or fails."""

import contextlib

import pytest
from support.clouds import AZURE_KEY, Azure, mounted
from support.named_keys import code
from support.relay import Relay, error
from support.servers import Lake
from support.stores import mount

HEADER = "x-amz-server-side-encryption"


def outcomes(larder, **wish):
    s3, at = larder.s3, {"Bucket": "lake", "Key": "new"}
    s3.put_object(Bucket="lake", Key="source", Body=b"x")
    return {
        code(s3.put_object, **at, Body=b"x", **wish),
        code(s3.copy_object, **at, CopySource="lake/source", **wish),
        code(s3.create_multipart_upload, **at, **wish),
    }


def test_a_directory_refuses_what_it_cannot_keep(minio, larder_on, tmp_path):
    (top := tmp_path / "files").mkdir()
    (larder := larder_on(minio, {}, config=mount(f"file://{top}", writable=True))).start()
    for wish in {"ServerSideEncryption": "AES256"}, {"ServerSideEncryption": "aws:kms"}, {"Tagging": "team=red"}, {"StorageClass": "GLACIER"}:
        assert outcomes(larder, **wish) == {"NotImplemented"}, wish
    assert not (top / "new").exists()


def test_a_cloud_that_always_encrypts_takes_only_its_own_key(tmp_path):
    with mounted(tmp_path, Azure(), "az://box", AZURE_KEY) as larder:
        assert outcomes(larder, ServerSideEncryption="aws:kms") == {"NotImplemented"}
        assert outcomes(larder, ServerSideEncryption="AES256") == {"ok"}


def another_server(is_ignored=True, may_delete=True):
    """Hides that the server is MinIO, whose behaviour Larder knows."""

    def answer(request):
        if not may_delete and request.command == "DELETE" and "uploadId" not in request.query:
            return error(403, "AccessDenied")
        status, headers, body = request.forward()
        return status, {name: it for name, it in headers.items() if name != "server" and not (is_ignored and name.startswith(HEADER))}, body

    return answer


@pytest.mark.parametrize("may_delete", [True, False])
@pytest.mark.parametrize(("is_ignored", "outcome"), [(True, "NotImplemented"), (False, "ok")])
def test_an_s3_server_that_ignores_encryption_gets_no_such_write(minio, larder_on, is_ignored, outcome, may_delete):
    lake = Lake(minio, larder_on)
    with Relay(minio) as relay:
        relay.intercept = another_server(is_ignored, may_delete)
        assert outcomes(lake.start(endpoint=relay.url), ServerSideEncryption="AES256") == {outcome}
    assert lake.keys() == ["new"] * (not is_ignored) + ["source"]


@pytest.mark.parametrize(("is_ignored", "outcome"), [(True, "NotImplemented"), (False, "ok")])
def test_credentials_that_allow_no_scratch_object_get_the_same_check(minio, larder_on, is_ignored, outcome):
    lake, server = Lake(minio, larder_on), another_server(is_ignored)
    with Relay(minio) as relay:
        relay.intercept = lambda it: error(403, "AccessDenied") if ".snapshots-of-larder" in it.path else server(it)
        assert outcomes(lake.start(endpoint=relay.url), ServerSideEncryption="AES256") == {outcome}


@pytest.mark.parametrize("is_ignored", [True, False])
def test_the_encryption_in_write_headers_is_checked_on_every_route(minio, larder_on, tmp_path, is_ignored):
    lake = Lake(minio, larder_on)
    lake.put("from/a", b"x")
    (tmp_path / "local").write_text("x")
    with Relay(minio) as relay:
        relay.intercept = another_server(is_ignored)
        # The probe must not wait for the only request permit, which its writer holds.
        config = mount(f"s3://{lake.bucket}", writable=True, endpoint=relay.url, max_concurrent_requests=1)
        (larder := larder_on(minio, {}, config=f'{config}write_headers.{HEADER} = "AES256"', fuse=tmp_path / "mnt")).start()
        with pytest.raises(OSError) if is_ignored else contextlib.nullcontext():
            (larder.fuse / "lake/saved").write_text("x")
        assert code(larder.s3.put_object, Bucket="lake", Key="put", Body=b"x") == ("NotImplemented" if is_ignored else "ok")
        for command in ("cp", f"file://{tmp_path}/local", "/lake/uploaded"), ("cp", "-r", "/lake/from", "/lake/to"):
            done = larder.cli(*command, check=False)
            assert (done.returncode != 0, "ignores" in done.stdout + done.stderr) == (is_ignored, is_ignored), done.stderr
        assert lake.keys() == ["from/a"] + ["put", "saved", "to/a", "uploaded"] * (not is_ignored)


def test_an_edit_does_not_lose_the_encryption_that_it_inherits(minio, larder_on, tmp_path):
    lake = Lake(minio, larder_on)
    minio.s3.put_object(Bucket=lake.bucket, Key="secret", Body=b"x", ServerSideEncryption="AES256")
    reads, writes = another_server(is_ignored=False), another_server()
    with Relay(minio) as relay:
        relay.intercept = lambda it: reads(it) if it.command in ("GET", "HEAD") and "/secret" in it.path else writes(it)
        larder = lake.start(endpoint=relay.url, fuse=tmp_path / "mnt")
        with pytest.raises(OSError), open(larder.fuse / "lake/secret", "a") as file:
            file.write("y")
        assert lake.head("secret")["ContentLength"] == 1
