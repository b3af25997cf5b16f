# SPDX-License-Identifier: Apache-2.0
"""The store does not answer: what is resident stays readable as promised, the rest fails soon."""

import os
import time

import pytest
from botocore.exceptions import ClientError
from support.harness import FULL, until

CONFIG = '[[mount]]\nname = "lake"\nuri = "s3://{}"\nfreshness = "2s"\n{}'


@pytest.mark.parametrize("grace", [False, True])
def test_an_outage(origin, bucket, proxy, make_larder, tmp_path, grace):
    body = os.urandom(300_000)
    origin.s3.put_object(Bucket=bucket, Key="kept", Body=body)
    extra = 'stale_if_error = "10m"\n' if grace else ""
    larder = make_larder({}, config=CONFIG.format(bucket, extra), fuse=tmp_path / "mnt")
    larder.start()
    larder.cli("load", "/lake/kept")
    on_mount = tmp_path / "mnt" / "lake" / "kept"
    assert on_mount.read_bytes() == body
    proxy.faults({"match": {}, "action": "drop"})
    assert larder.s3.get_object(Bucket="lake", Key="kept")["Body"].read() == body, "still fresh"
    time.sleep(2.5)
    if grace:
        reply = larder.s3.get_object(Bucket="lake", Key="kept")
        assert reply["Body"].read() == body
        assert reply["ResponseMetadata"]["HTTPHeaders"]["x-larder-cache"] == "stale"
        assert on_mount.read_bytes() == body
        return
    begun = time.monotonic()
    with pytest.raises(ClientError) as refused:
        larder.s3.get_object(Bucket="lake", Key="kept")
    assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] >= 500
    with pytest.raises(OSError):
        (tmp_path / "mnt" / "lake" / "never-seen").read_bytes()
    failed = larder.cli("cat", "/lake/never-seen", check=False)
    assert failed.returncode != 0 and len(failed.stderr.strip().splitlines()) == 1
    assert time.monotonic() - begun < 120, "each of the three waits has a bound"
    assert "has not answered whether /lake/unseen is a directory" in larder.cli("explain", "/lake/unseen").stderr
    proxy.faults()
    assert larder.s3.get_object(Bucket="lake", Key="kept")["Body"].read() == body, "and back"


@pytest.mark.parametrize("has_restarted", [False, pytest.param(True, marks=FULL)])
def test_a_deep_path_is_read_on_the_mount_while_the_store_hangs(origin, bucket, proxy, make_larder, tmp_path, has_restarted):
    origin.s3.put_object(Bucket=bucket, Key="models/small/v1/config", Body=b"hello")
    larder = make_larder({}, config=CONFIG.format(bucket, 'stale_if_error = "10m"\n'), fuse=tmp_path / "mnt")
    larder.start()
    on_mount = tmp_path / "mnt/lake/models/small/v1/config"
    assert on_mount.read_bytes() == b"hello"
    if has_restarted:
        larder.stop(), larder.start()
    proxy.faults({"match": {}, "action": {"delay": {"ms": 120_000}}})
    time.sleep(2.5)
    assert [on_mount.read_bytes() for _ in range(3)] == [b"hello"] * 3
    origin.s3.put_object(Bucket=bucket, Key="models/small/v1/config", Body=b"newer")
    proxy.faults()
    until(lambda: on_mount.read_bytes() == b"newer")
