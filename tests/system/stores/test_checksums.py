# SPDX-License-Identifier: Apache-2.0
"""What Larder uploads by itself carries a checksum, without which some buckets take nothing."""

import os
import shutil

import pytest

MIB = 1 << 20
SUMS = ["content-md5", "x-amz-checksum-crc32", "x-amz-trailer", "x-amz-copy-source"]
# What Amazon says for a bucket with a default retention (Object Lock).
REFUSAL = """<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header \
is required for Put Object requests with Object Lock parameters</Message></Error>"""


@pytest.fixture
def larder(make_larder, bucket, proxy, tmp_path):
    running = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    running.start()
    proxy.faults(
        {
            "match": {"method": "PUT", "without_headers": SUMS},
            "action": {"status": {"code": 400, "body": REFUSAL}},
        }
    )
    return running


@pytest.mark.parametrize("length", [0, 6, 20 * MIB, 70 * MIB])
def test_a_bucket_that_keeps_its_objects_takes_files(larder, origin, bucket, tmp_path, length):
    local = tmp_path / "local"
    local.write_bytes(os.urandom(length))
    shutil.copyfile(local, larder.fuse / "lake" / "by-mount")
    larder.cli("put", str(local), "/lake/by-command")
    for key in ["by-mount", "by-command"]:
        stored = origin.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        assert stored == local.read_bytes(), key
