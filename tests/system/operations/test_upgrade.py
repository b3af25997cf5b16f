# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What the first release left opens today, and its nodes are one cluster with today's."""

import os

from support.first_release import first  # noqa: F401
from support.harness import BINARIES, FULL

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


def test_nodes_of_both_releases_are_one_cluster(first, make_cluster, origin, bucket, proxy, stored):
    bodies = {f"d/{at}": os.urandom(200_000) for at in range(20)}
    for key, body in bodies.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    cluster = make_cluster(1, writable=["lake"], binary=first)
    del cluster.options["binary"]
    old, new = cluster.nodes[0], cluster.add()
    cluster.agree()
    proxy.reset()
    for node in (old, new):
        assert {key: cluster.read(node, key) for key in bodies} == bodies
    assert proxy.bytes() == 20 * 200_000, "each byte is fetched once"
    for writer, reader in ((old, new), (new, old)):
        bodies["d/0"] = os.urandom(10)
        writer.s3.put_object(Bucket="lake", Key="d/0", Body=bodies["d/0"])
        assert cluster.read(reader, "d/0") == bodies["d/0"]
    new.cli("cp", "--recursive", "/lake/d", "/lake/copy/d")
    assert stored("copy/") == {f"copy/{key}": body for key, body in bodies.items()}
