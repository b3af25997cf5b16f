# SPDX-License-Identifier: Apache-2.0
"""The under storage's own suite, on a real S3 server."""

from support.stores import run_suite


def test_a_real_s3_server_conforms(origin, bucket):
    place = {"LARDER_TEST_S3_ENDPOINT": origin.url, "LARDER_TEST_S3_BUCKET": bucket}
    assert "2 passed" in run_suite("a_real_s3_server", {**origin.environment(), **place})
