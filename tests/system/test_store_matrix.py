# SPDX-License-Identifier: Apache-2.0
"""Writes, jobs and snapshots against each S3 server, compared with what the server then holds."""


def test_the_server_keeps_an_object(server):
    bucket = server.bucket()
    server.s3.put_object(Bucket=bucket, Key="a", Body=b"1")
    assert server.s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"1"
