# SPDX-License-Identifier: Apache-2.0
"""Spark queries tables that were overwritten at the store while their listings were cached."""

import io
import json
import subprocess

import pyarrow
import pyarrow.parquet
import pytest
from support.hadoop import JARS, TOOLS, settings
from support.harness import FULL, ROOT, clean_environment
from support.stores import mount

FILES = 4


def encode(kind, rows):
    if kind == "text":
        return "".join(f"{row}\n" for row in rows).encode()
    body = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"value": rows}), body)
    return body.getvalue()


@FULL
@pytest.mark.timeout(600)
@pytest.mark.parametrize("stream", ["analytics", "classic"])
def test_spark_loses_no_row_of_an_overwritten_table(origin, bucket, make_larder, tmp_path, stream):
    larder = make_larder({}, config=mount(f"s3://{bucket}", freshness="10m"))
    larder.start()
    options = settings(larder) | {"fs.s3a.input.stream.type": stream}
    command = [TOOLS / "bin" / "python", ROOT / "tests/system/programs/hadoop/count.py", JARS]
    command += [f"{name}={value}" for name, value in options.items()]
    log = tmp_path / "spark.log"

    def write(kind, table, rows):
        for at in range(FILES):
            body = encode(kind, [f"{at}-{row:06}" for row in range(rows)])
            origin.s3.put_object(Bucket=bucket, Key=f"{table}/part-{at}", Body=body)

    def count(what, kind, table):
        print(what, kind, f"s3a://lake/{table}/", file=spark.stdin, flush=True)
        line = spark.stdout.readline()
        assert line, log.read_text()[-4000:]
        return json.loads(line)

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = clean_environment() | {"SPARK_LOCAL_IP": "127.0.0.1"}
    with (open(log, "w") as errors,
          subprocess.Popen(command, stderr=errors, env=environment, cwd=tmp_path, **pipes) as spark):
        for kind in ["text", "parquet"]:
            for rows in [2_000, 400]:
                table = f"{kind}-{rows}"
                write(kind, table, 1_000)
                # This caches the listing, and no byte of the table.
                assert count("files", kind, table) == FILES
                write(kind, table, rows)
                failure = count("rows", kind, table)
                assert "FAILED_READ_FILE" in str(failure), f"{table}: {failure}"
                assert count("rows", kind, table) == FILES * rows, table
    larder.wait_for_log("cached metadata showed its previous version")
