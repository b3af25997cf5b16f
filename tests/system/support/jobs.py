# SPDX-License-Identifier: Apache-2.0
"""Nodes that run jobs, and what those have done."""

import json

import pytest


@pytest.fixture
def two(origin, bucket, proxy, make_larder):
    """One Larder with two buckets, both writable, which it takes for two stores."""
    other = origin.bucket()
    endpoint = proxy.url.replace("127.0.0.1", "localhost")
    pond = f'[[mount]]\nname = "pond"\nuri = "s3://{other}"\nendpoint = "{endpoint}"\n'
    larder = make_larder({"lake": f"s3://{bucket}"}, config=pond, writable=["lake", "pond"])
    larder.start()
    larder.buckets = {"lake": bucket, "pond": other}
    yield larder
    origin.empty(other)


def stored(origin, bucket):
    pages = origin.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    keys = [entry["Key"] for page in pages for entry in page.get("Contents", [])]
    return {key: origin.s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def jobs(larder):
    return [json.loads(line) for line in larder.cli("--json", "jobs").stdout.splitlines()]
