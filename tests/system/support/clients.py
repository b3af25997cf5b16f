# SPDX-License-Identifier: Apache-2.0
"""Arrow and DuckDB as S3 clients."""

import pathlib

import duckdb
import pyarrow
import pyarrow.dataset
import pyarrow.fs
import pyarrow.parquet


def objects(s3, bucket, prefix=""):
    """All objects below a prefix, with their bytes."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
    keys = [item["Key"] for page in pages for item in page.get("Contents", [])]
    return {key.removeprefix(prefix): s3.get_object(Bucket=bucket, Key=key)["Body"].read()
            for key in keys}


def arrow(server):
    return pyarrow.fs.S3FileSystem(
        access_key=server.access, secret_key=server.secret, region="us-east-1",
        endpoint_override=server.url.removeprefix("http://"), scheme="http")


def duckdb_with_s3(larder):
    database = duckdb.connect(config={"allow_unsigned_extensions": "true"})
    import duckdb_extension_httpfs

    folder = pathlib.Path(duckdb_extension_httpfs.__file__).parent
    extension = next(folder.rglob("httpfs.duckdb_extension"))
    database.execute(f"load '{extension}'")
    database.execute(
        f"create secret (type s3, key_id '{larder.access}', secret '{larder.secret}', region "
        f"'us-east-1', endpoint '127.0.0.1:{larder.s3_port}', url_style 'path', use_ssl false)")
    return database
