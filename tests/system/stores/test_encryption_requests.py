# SPDX-License-Identifier: Apache-2.0
"""A write that asks for encryption or tags gets them, or fails."""

import pytest
from support.clouds import AZURE_KEY, Azure, mounted
from support.named_keys import code
from support.relay import Relay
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


@pytest.mark.parametrize(("is_ignored", "outcome"), [(True, "NotImplemented"), (False, "ok")])
def test_an_s3_server_that_ignores_encryption_gets_no_such_write(minio, larder_on, is_ignored, outcome):
    def as_another_server(request):
        status, headers, body = request.forward()
        return status, {name: it for name, it in headers.items() if name != "server" and not (is_ignored and name == HEADER)}, body

    lake = Lake(minio, larder_on)
    with Relay(minio) as relay:
        relay.intercept = as_another_server
        assert outcomes(lake.start(endpoint=relay.url), ServerSideEncryption="AES256") == {outcome}
    assert lake.keys() == ["new"] * (not is_ignored) + ["source"]
