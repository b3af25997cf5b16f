# SPDX-License-Identifier: Apache-2.0
"""MinIO omits an object from listings while it rewrites the object's record in place."""

import os

import pytest
from support.relay import Relay
from support.servers import Lake
from support.trees import MIB

KEPT = {"Tagging": "team=red", "ContentType": "text/x-kept"}


def put(lake, key):
    s3, at = lake.server.s3, {"Bucket": lake.bucket, "Key": key}
    if key != "parts":
        return s3.put_object(**at, **KEPT, Body=b"data" * (key == "file"))
    at["UploadId"] = s3.create_multipart_upload(**at, **KEPT)["UploadId"]
    bodies = enumerate([bytes(5 * MIB), b"end"], 1)
    parts = [{"PartNumber": it, "ETag": s3.upload_part(**at, PartNumber=it, Body=body)["ETag"]} for it, body in bodies]
    return s3.complete_multipart_upload(**at, MultipartUpload={"Parts": parts})


def chmod(larder, key):
    os.chmod(larder.fuse / "lake" / key, 0o700)


def copy_onto_itself(larder, key):
    larder.s3.head_object(Bucket="lake", Key=key)
    new = {"MetadataDirective": "REPLACE", "Metadata": {"mode": "0700"}, "ContentType": KEPT["ContentType"]}
    reply = larder.s3.copy_object(Bucket="lake", Key=key, CopySource=f"lake/{key}", **new)
    assert reply["CopyObjectResult"]["ETag"] == larder.s3.head_object(Bucket="lake", Key=key)["ETag"]


@pytest.mark.parametrize("update", [chmod, copy_onto_itself])
@pytest.mark.parametrize("is_versioned", [False, True], ids=["plain", "versioned"])
def test_no_update_hides_an_object_from_the_listings_of_minio(minio, larder_on, tmp_path, update, is_versioned):
    lake = Lake(minio, larder_on)
    is_versioned and lake.keep_versions()
    etags = {key: put(lake, key)["ETag"] for key in ("d/", "empty", "file", "parts")}
    larder = lake.start(fuse=tmp_path / "mnt")
    for key, etag in etags.items():
        record = minio.directory / "data" / lake.bucket / key.replace("/", "__XLDIR__") / "xl.meta"
        with record.open("rb") as old:
            update(larder, key)
            assert os.fstat(old.fileno()).st_ino != record.stat().st_ino, f"{key} was rewritten in place"
        head = lake.head(key)
        assert (head["ETag"], head["ContentType"]) == (etag, KEPT["ContentType"]), key
        assert {name.lower(): it for name, it in head["Metadata"].items()}["mode"].endswith("700"), key
        assert minio.s3.get_object_tagging(Bucket=lake.bucket, Key=key)["TagSet"] == [{"Key": "team", "Value": "red"}], key


@pytest.mark.parametrize("key", ["d/", "file"])
def test_an_update_does_not_undo_the_change_of_another_client(minio, larder_on, tmp_path, key):
    lake = Lake(minio, larder_on)
    put(lake, key)
    changes = [lambda: lake.put(key, b"theirs") if key == "file" else minio.s3.delete_object(Bucket=lake.bucket, Key=key)]
    with Relay(minio) as relay:
        larder = lake.start(endpoint=relay.url)
        relay.intercept = lambda it: (it.command, it.key) == ("PUT", key) and changes and changes.pop()() and None
        with pytest.raises(larder.s3.exceptions.ClientError):
            larder.s3.copy_object(
                Bucket="lake", Key=key, CopySource=f"lake/{key}", MetadataDirective="REPLACE",
                CopySourceIfMatch=larder.s3.head_object(Bucket="lake", Key=key)["ETag"],
            )
    assert (lake.keys(), lake.stored()) == ((["file"], {"file": b"theirs"}) if key == "file" else ([], {}))
