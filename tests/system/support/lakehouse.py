# SPDX-License-Identifier: Apache-2.0
"""Iceberg and Delta tables that their own libraries write straight to a store."""

import json
import random
import urllib.parse

import deltalake
import pyarrow
from pyiceberg.catalog.sql import SqlCatalog


def rows(first, count=100, padding=0):
    """`padding` bytes per row make the columns `left` and `right` large and incompressible."""
    numbers, noise = range(first, first + count), random.Random(first)
    return pyarrow.table({
        "id": pyarrow.array(numbers, pyarrow.int64()),
        "day": [f"mon 100%={it % 2}" for it in numbers],
        "left": [noise.randbytes(padding) for _ in numbers],
        "right": [noise.randbytes(padding) for _ in numbers],
    })


def fetched(proxy, bucket, first_line):
    """The keys of which the store has sent data, from a line of the proxy's log on."""
    lines = map(json.loads, proxy.log.read_text().splitlines()[first_line:])
    paths = [it["path"] for it in lines if it["method"] == "GET" and it["status"] in (200, 206)]
    keys = {urllib.parse.unquote(it.partition("?")[0]).removeprefix(f"/{bucket}").lstrip("/") for it in paths}
    return keys - {""}


class Delta:
    def __init__(self, site):
        self.site = site

    def options(self, server):
        return {"aws_access_key_id": server.access, "aws_secret_access_key": server.secret,
                "aws_region": "us-east-1", "aws_endpoint_url": server.url, "aws_allow_http": "true"}

    def append(self, table, **options):
        uri, server = f"s3://{self.site.bucket}/t", self.site.server
        deltalake.write_deltalake(uri, table, mode="append", storage_options=self.options(server), **options)

    def open(self):
        return deltalake.DeltaTable(f"s3://{self.site.bucket}/t", storage_options=self.options(self.site.server))

    def data_files(self):
        prefix = f"s3://{self.site.bucket}/"
        return {it.removeprefix(prefix) for it in self.open().file_uris()}

    def query(self, larder, columns=None, **options):
        table = deltalake.DeltaTable("s3://lake/t", storage_options=self.options(larder))
        return table.to_pyarrow_table(columns=columns, **options)

    def commit(self, version, *actions):
        lines = "".join(json.dumps(it) + "\n" for it in actions)
        self.site.put(f"t/_delta_log/{version:020}.json", lines.encode())


class Iceberg:
    def __init__(self, site):
        self.site = site
        self.catalog = SqlCatalog("c", uri=f"sqlite:///{site.directory}/catalog.db", **self.options(site.server))
        self.catalog.create_namespace("n")

    def options(self, server):
        return {"s3.endpoint": server.url, "s3.region": "us-east-1",
                "s3.access-key-id": server.access, "s3.secret-access-key": server.secret}

    def create(self, **properties):
        location = f"s3://{self.site.bucket}/t"
        return self.catalog.create_table("n.t", rows(0).schema, location=location, properties=properties)

    def append(self, table):
        (self.open() if self.catalog.table_exists("n.t") else self.create()).append(table)

    def open(self):
        return self.catalog.load_table("n.t")

    def key(self, uri):
        return uri.removeprefix(f"s3://{self.site.bucket}/")

    def data_files(self):
        return {self.key(task.file.file_path) for task in self.open().scan().plan_files()}

    def metadata_files(self):
        table = self.open()
        snapshot = table.current_snapshot()
        manifests = [it.manifest_path for it in snapshot.manifests(table.io)]
        return set(map(self.key, [table.metadata_location, snapshot.manifest_list, *manifests]))

    def query(self, larder, columns=("*",)):
        """Needs a mount with the bucket's name."""
        catalog = SqlCatalog("c", uri=f"sqlite:///{self.site.directory}/catalog.db", **self.options(larder))
        return catalog.load_table("n.t").scan(selected_fields=tuple(columns)).to_arrow()
