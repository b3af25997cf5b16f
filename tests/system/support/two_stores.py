# SPDX-License-Identifier: Apache-2.0
"""Nodes between two stores. The destination is versitygw with `./check --full`, else radosgw at a
second address."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.harness import Proxy


class Side:
    """A bucket, and the proxy by which Larder reaches it."""

    def __init__(self, server, log):
        self.server, self.s3, self.bucket = server, server.s3, server.bucket()
        self.proxy = Proxy(server.url, log)

    def mount(self, *settings):
        """As a `Cluster` takes it, which closes the last quote."""
        return "\n".join([f's3://{self.bucket}"', *settings, f'endpoint = "{self.proxy.url}'])

    def put(self, key, body, **more):
        self.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more)

    def fill(self, count):
        bodies = {f"d/{at:05}": os.urandom(100) for at in range(count)}
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(self.put, bodies, bodies.values()))
        return bodies

    def head(self, key):
        return self.s3.head_object(Bucket=self.bucket, Key=key)

    def tags(self):
        """The entity tags of all objects: their MD5s, as the store summed them."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket)
        return {it["Key"]: it["ETag"] for page in pages for it in page.get("Contents", [])}

    def all(self):
        get = lambda key: self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
        return {key: get(key) for key in self.tags()}

    def asked(self, method, status=None):
        """The paths of the requests, or of those answered with `status`, without those of Larder's probes."""
        lines = map(json.loads, self.proxy.log.read_text().splitlines())
        paths = [line["path"] for line in lines if line["method"] == method and status in (None, line["status"])]
        return [it for it in paths if "/probe-" not in it and "?object-lock" not in it]

    def hurt(self, method, path, action, **more):
        self.proxy.faults({"match": {"method": method, "path_contains": path, **more}, "action": action})

    def close(self):
        self.proxy.stop()
        self.server.empty(self.bucket)


@pytest.fixture
def old(origin, tmp_path):
    side = Side(origin, tmp_path / "old.log")
    yield side
    side.close()


@pytest.fixture
def new(request, tmp_path):
    server = request.getfixturevalue("gateway" if "LARDER_TEST_FULL" in os.environ else "origin")
    side = Side(server, tmp_path / "new.log")
    yield side
    side.close()


@pytest.fixture
def make_nodes(old, new, make_cluster):
    def make(count, more="", **mounts):
        cluster = make_cluster(0, writable=["old", "new"])
        cluster.mounts, cluster.more = {"old": old.mount(), "new": new.mount(), **mounts}, more
        nodes = [cluster.add() for _ in range(count)]
        cluster.agree()
        return nodes

    return make


@pytest.fixture
def node(make_nodes):
    """One of three."""
    return make_nodes(3)[1]


def jobs(node):
    return [json.loads(line) for line in node.cli("--json", "jobs").stdout.splitlines()]
