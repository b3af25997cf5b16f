# SPDX-License-Identifier: Apache-2.0
"""Multipart uploads in steps, and the uploads that a node has pending."""

import hashlib
import json

from support.named_keys import code
from support.trees import MIB, noise

LARGE = noise(5 * MIB)


def waiting(larder):
    return json.loads(larder.cli("--json", "status").stdout)["waiting"]


def begin(s3, key, **options):
    upload = {"Bucket": "lake", "Key": key}
    return {**upload, "UploadId": s3.create_multipart_upload(**upload, **options)["UploadId"]}


def send(s3, upload, number, body, **options):
    reply = s3.upload_part(**upload, PartNumber=number, Body=body, **options)
    assert reply["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
    return {"PartNumber": number, "ETag": reply["ETag"]}


def complete(s3, upload, *parts, **options):
    return code(s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": list(parts)}, **options)
