# SPDX-License-Identifier: Apache-2.0
"""The demo's workloads, over S3 and FUSE. Each returns what it read in comparable form, so that
a wrong byte fails the demo instead of making it look fast."""

import hashlib
import os
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import boto3
import duckdb
from botocore.config import Config
from data import LOAD_HTTPFS, LOAD_TPCH, SHAPE, TABLES

BUCKET = "lake"
QUERIES = (1, 3, 6, 9, 18)
THREADS = 4
CHUNK = 1 << 20


@dataclass(frozen=True)
class Endpoint:
    """An S3 endpoint and its credentials."""

    address: str
    access: str
    secret: str

    def client(self):
        settings = Config(
            max_pool_connections=THREADS,
            s3={"addressing_style": "path"},
            retries={"max_attempts": 1},
        )
        return boto3.client(
            "s3", endpoint_url=f"http://{self.address}", config=settings, region_name="us-east-1",
            aws_access_key_id=self.access, aws_secret_access_key=self.secret,
        )


def epoch_by_s3(endpoint: Endpoint) -> str:
    """Lists the small files, and reads them in a shuffled order, as a training job does."""
    client = endpoint.client()
    pages = client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix="small/")
    keys = [item["Key"] for page in pages for item in page["Contents"]]
    return _epoch(keys, lambda key: client.get_object(Bucket=BUCKET, Key=key)["Body"].read())


def epoch_by_mount(mount: Path) -> str:
    """The same epoch, with `open` and `read` on the mount."""
    paths = [str(path) for path in (mount / BUCKET / "small").iterdir()]
    return _epoch(paths, lambda path: Path(path).read_bytes())


def large_by_s3(endpoint: Endpoint) -> str:
    """The large files, one after the other."""
    client = endpoint.client()
    bodies = (
        client.get_object(Bucket=BUCKET, Key=f"large/{number}.bin")["Body"]
        for number in range(SHAPE["large"])
    )
    return _digest(chunk for body in bodies for chunk in body.iter_chunks(CHUNK))


def large_by_mount(mount: Path) -> str:
    """The large files over FUSE, dropped from the page cache so that reads reach Larder."""
    return _digest(
        chunk
        for number in range(SHAPE["large"])
        for chunk in _chunks(mount / BUCKET / "large" / f"{number}.bin")
    )


def queries_by_s3(endpoint: Endpoint) -> str:
    """TPC-H by DuckDB's own S3 client."""
    secret = (
        f"CREATE SECRET (TYPE s3, KEY_ID '{endpoint.access}', SECRET '{endpoint.secret}', "
        f"ENDPOINT '{endpoint.address}', REGION 'us-east-1', URL_STYLE 'path', USE_SSL false)"
    )
    return _queries(f"s3://{BUCKET}/tpch", [LOAD_HTTPFS, secret])


def _epoch(names: list[str], read: Callable[[str], bytes]) -> str:
    order = random.Random(0).sample(sorted(names), len(names))
    with ThreadPoolExecutor(THREADS) as pool:
        return _digest(pool.map(read, order))


def _queries(place: str, before: list[str]) -> str:
    # A fresh database without the remote file cache, so that each run reads the data again.
    with duckdb.connect() as database:
        for statement in [LOAD_TPCH, *before, "SET enable_external_file_cache = false"]:
            database.execute(statement)
        for table in TABLES:
            source = f"read_parquet('{place}/{table}.parquet')"
            database.execute(f"CREATE VIEW {table} AS SELECT * FROM {source}")
        answers = [database.execute(f"PRAGMA tpch({number})").fetchall() for number in QUERIES]
    # Sums of doubles depend on the order in which threads add; six digits do not.
    def rounded(value):
        return f"{value:.6g}" if isinstance(value, float) else str(value)
    return _digest(
        "|".join(map(rounded, row)).encode() for answer in answers for row in answer
    )


def _chunks(path: Path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        while chunk := os.read(descriptor, CHUNK):
            yield chunk
    finally:
        os.close(descriptor)


def _digest(chunks) -> str:
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()
