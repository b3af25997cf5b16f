# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What the first release left opens today, and its nodes are refused."""

import os

from support.first_release import first  # noqa: F401
from support.harness import BINARIES, FULL
from support.nodes import others, until

pytestmark = FULL


def test_cache_keys_settings_and_uploads_are_taken_over(first, make_larder, origin, bucket, proxy, tmp_path):
    bodies = {"small": os.urandom(3_000), "large": os.urandom(3 << 20)}
    for key, body in bodies.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    (tmp_path / "files").mkdir()
    config = f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nfreshness = "immutable"\n'
    mounts = {"files": f"file://{tmp_path}/files"}
    larder = make_larder(mounts, config=config, writable=["files"], binary=first)
    larder.start()
    read = lambda: {key: larder.s3.get_object(Bucket="lake", Key=key)["Body"].read() for key in bodies}
    assert read() == bodies
    upload = {"Bucket": "files", "Key": "parted"}
    upload["UploadId"] = larder.s3.create_multipart_upload(**upload)["UploadId"]
    etag = larder.s3.upload_part(**upload, PartNumber=1, Body=b"begun before")["ETag"]
    access = larder.access
    larder.stop()
    larder.binary = BINARIES / "larder"
    larder.start()
    proxy.reset()
    assert read() == bodies and proxy.bytes() == 0 and larder.access == access
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    larder.s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    assert (tmp_path / "files" / "parted").read_bytes() == b"begun before"


def test_a_node_of_the_first_release_is_refused(first, make_cluster):
    cluster = make_cluster(1, binary=first)
    del cluster.options["binary"]
    old, new = cluster.nodes[0], cluster.add()
    until(lambda: "restart all nodes together" in new.cli("status", "--verbose", check=False).stdout)
    assert others(old) == others(new) == []
