# SPDX-License-Identifier: Apache-2.0
"""Fills stores, and reads what snapshots and checks report."""

import json

PLACE = ".snapshots-of-larder"


def lines(larder, *words, exit_code=0):
    done = larder.cli("--json", *words, check=False)
    assert done.returncode == exit_code, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def findings(larder, *words):
    return [(it["what"], it["path"]) for it in lines(larder, "snapshot", *words, exit_code=1)]


def fill(larder, files):
    for key, body in files.items():
        larder.s3.put_object(Bucket="lake", Key=key, Body=body)


def tree(place):
    return {str(it.relative_to(place)): it.read_bytes() for it in place.rglob("*") if it.is_file()}


def put(place, contents):
    for name, content in contents.items():
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(content)


def refusal(larder, *words):
    done = larder.cli(*words, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


def upload_in_one_part(s3, bucket, key, body):
    """Its ETag is no MD5 of its bytes."""
    upload = {"Bucket": bucket, "Key": key, "UploadId": s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=body)["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
