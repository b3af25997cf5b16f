# SPDX-License-Identifier: Apache-2.0
"""Writes and queries an Iceberg or Delta table, and prints the result as JSON.

    table.py FORMAT URI CATALOG create           appends 50 times, then deletes rows twice
    table.py FORMAT URI CATALOG query [COLUMN…]  reads the columns, or all of them
    table.py FORMAT URI CATALOG follow COMMITS ENDPOINT ACCESS SECRET
                                                 commits at ENDPOINT, and queries after each commit

FORMAT is Iceberg or Delta, and CATALOG the SQLite file of Iceberg's catalog. The `AWS_*` variables
name the endpoint for everything else.
"""

import json
import os
import random
import sys
import time
import zlib
from collections.abc import Callable
from typing import NamedTuple

import deltalake
import pyarrow
import pyarrow.dataset  # Imported here, so that the time of a query does not include it.
import pyiceberg.io.pyarrow  # Likewise.
import pyiceberg.table
from pyiceberg.catalog.sql import SqlCatalog

APPENDS = 50
#: Each append writes one file of 1 MiB to each of two partitions.
ROWS_PER_APPEND = 512
VALUE_BYTES = 1024


class Endpoint(NamedTuple):
    url: str
    access: str
    secret: str


class Delta:
    def __init__(self, uri: str, _catalog: str, endpoint: Endpoint) -> None:
        self.uri = uri
        self.options = {
            "aws_endpoint_url": endpoint.url,
            "aws_access_key_id": endpoint.access,
            "aws_secret_access_key": endpoint.secret,
            "aws_region": "us-east-1",
            "aws_allow_http": "true",
        }

    def open(self) -> deltalake.DeltaTable:
        return deltalake.DeltaTable(self.uri, storage_options=self.options)

    def append(self, data: pyarrow.Table) -> None:
        deltalake.write_deltalake(
            self.uri, data, mode="append", partition_by=["part"], storage_options=self.options
        )

    def read(self, *columns: str) -> pyarrow.Table:
        return self.open().to_pyarrow_table(columns=list(columns) or None, engine="datafusion")


class Iceberg:
    NAME = "bench.table"

    def __init__(self, uri: str, catalog: str, endpoint: Endpoint) -> None:
        options = {
            "s3.endpoint": endpoint.url,
            "s3.access-key-id": endpoint.access,
            "s3.secret-access-key": endpoint.secret,
            "s3.region": "us-east-1",
        }
        self.uri = uri
        self.catalog = SqlCatalog("bench", uri=f"sqlite:///{catalog}", **options)

    def open(self) -> pyiceberg.table.Table:
        return self.catalog.load_table(self.NAME)

    def append(self, data: pyarrow.Table) -> None:
        if not self.catalog.namespace_exists("bench"):
            self.catalog.create_namespace("bench")
            table = self.catalog.create_table(self.NAME, data.schema, location=self.uri)
            table.update_spec().add_identity("part").commit()
        self.open().append(data)

    def read(self, *columns: str) -> pyarrow.Table:
        return self.open().scan(selected_fields=columns or ("*",)).to_arrow()


def rows(first: int, count: int) -> pyarrow.Table:
    """The columns `a` to `d` are incompressible, and a quarter of the data each."""
    ids, noise = range(first, first + count), random.Random(first)
    values = {name: [noise.randbytes(VALUE_BYTES) for _ in ids] for name in "abcd"}
    return pyarrow.table({"id": list(ids), "part": [it % 2 for it in ids], **values})


def create(table: Delta | Iceberg) -> None:
    for append in range(APPENDS):
        table.append(rows(append * ROWS_PER_APPEND, ROWS_PER_APPEND))
    # Each delete drops two files and rewrites two.
    half = ROWS_PER_APPEND // 2
    table.open().delete(f"id < {3 * half}")
    table.open().delete(f"id >= {APPENDS * ROWS_PER_APPEND - 3 * half}")


def query(table: Delta | Iceberg, *columns: str) -> dict[str, float]:
    started = time.monotonic()
    data = table.read(*columns)
    seconds = time.monotonic() - started
    # A sum, because the order of the files is not defined.
    checksum = sum(
        zlib.crc32(value) if isinstance(value, bytes) else value
        for column in data.columns
        for value in column.to_pylist()
    )
    return {"seconds": seconds, "checksum": checksum}


def follow(reader: Delta | Iceberg, writer: Delta | Iceberg, commits: int) -> int:
    """Returns the number of queries that missed the commit before them."""
    ids, stale = set(reader.read("id")["id"].to_pylist()), 0
    for commit in range(commits):
        if commit % 3 == 2:
            writer.open().delete(f"id = {min(ids)}")
            ids.remove(min(ids))
        else:
            writer.append(rows(max(ids) + 1, 1))
            ids.add(max(ids) + 1)
        stale += sorted(reader.read("id")["id"].to_pylist()) != sorted(ids)
    return stale


def main() -> None:
    name, uri, catalog, command, *arguments = sys.argv[1:]
    kind: Callable[[str, str, Endpoint], Delta | Iceberg] = Delta if name == "Delta" else Iceberg
    # Removed, so that the libraries can't prefer them to the endpoint of the writer.
    variables = ["AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
    table = kind(uri, catalog, Endpoint(*map(os.environ.pop, variables)))
    commands: dict[str, Callable[..., object]] = {
        "create": lambda: create(table),
        "query": lambda *columns: query(table, *columns),
        "follow": lambda commits, *store: follow(
            table, kind(uri, catalog, Endpoint(*store)), int(commits)
        ),
    }
    print(json.dumps(commands[command](*arguments)))


if __name__ == "__main__":
    main()
