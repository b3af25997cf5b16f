# SPDX-License-Identifier: Apache-2.0
"""Spark, MapReduce and `hadoop fs` through the S3 face. They take 600 MB to install, so
`./check --full` runs them."""

import json
import os
import subprocess

import duckdb
import pyarrow.dataset
import pytest
from support.clients import arrow, objects
from support.hadoop import JARS, NOT_KEPT, TOOLS, contract, contract_tuning, java, settings
from support.harness import FULL, ROOT, clean_environment


def magic(larder):
    """The same for writing: a job's files appear at its end, all at once, and nothing is copied."""
    factory = "org.apache.hadoop.fs.s3a.commit.S3ACommitterFactory"
    return {
        **settings(larder), "fs.s3a.committer.name": "magic",
        "mapreduce.outputcommitter.factory.scheme.s3a": factory}


@FULL
def test_spark_and_mapreduce_read_tables_and_text(origin, bucket, proxy, larder, tmp_path):
    words = {"larder": 3000, "cache": 2100, "store": 900}
    for at in range(3):
        text = "\n".join(f"{word} " * (count // 3) for word, count in words.items())
        origin.s3.put_object(Bucket=bucket, Key=f"words/{at}.txt", Body=text.encode())
        part = tmp_path / f"{at}.parquet"
        query = f"select i as id, (i * 7919) % 1000 as v from range({at * 100_000}, {at + 1}00000) t(i)"
        duckdb.sql(f"copy ({query}) to '{part}' (format parquet)")
        origin.s3.upload_file(str(part), bucket, f"t/part-{at}.parquet")
    command = [TOOLS / "bin" / "python", ROOT / "tests/system/programs/hadoop/read.py", JARS]
    command += [tmp_path / "out", *(f"{name}={value}" for name, value in settings(larder).items())]
    run = {"timeout": 300, "capture_output": True, "text": True, "env": clean_environment()}
    done = subprocess.run(command, **run)
    assert done.returncode == 0, done.stderr[-4000:]
    found = json.loads(done.stdout.splitlines()[-1])
    expected = duckdb.sql(f"select sum(id) from '{tmp_path}/*.parquet' where v < 10").fetchone()[0]
    assert found == {"rows": 300_000, "total": expected, "words": words}


def shell_of(larder, directory):
    """The command `hadoop fs`."""
    return [*java(directory, settings(larder)), "org.apache.hadoop.fs.FsShell"]


@FULL
def test_hadoop_fs_lists_and_copies(origin, bucket, larder, tmp_path):
    body = os.urandom(3_000_000)
    origin.s3.put_object(Bucket=bucket, Key="d/a b", Body=body)
    shell = shell_of(larder, tmp_path)
    run = {"timeout": 120, "capture_output": True, "text": True, "env": clean_environment()}
    listed = subprocess.run([*shell, "-ls", "s3a://lake/d"], **run)
    assert listed.returncode == 0 and "s3a://lake/d/a b" in listed.stdout, listed.stderr[-4000:]
    copied = subprocess.run([*shell, "-get", "s3a://lake/d/a b", tmp_path / "copy"], **run)
    assert copied.returncode == 0, copied.stderr[-4000:]
    assert (tmp_path / "copy").read_bytes() == body


@FULL
def test_hadoop_fs_writes_renames_and_removes(origin, bucket, writable, tmp_path):
    (tmp_path / "a b").write_bytes(os.urandom(3_000_000))
    shell = shell_of(writable, tmp_path)
    for command in (["-put", tmp_path / "a b", "s3a://lake/first"], ["-mkdir", "s3a://lake/d"],
                    ["-cp", "s3a://lake/first", "s3a://lake/d/copy"],
                    ["-mv", "s3a://lake/first", "s3a://lake/d/moved"],
                    ["-rm", "s3a://lake/d/copy"]):
        run = {"timeout": 120, "capture_output": True, "text": True, "env": clean_environment()}
        done = subprocess.run([*shell, *command], **run)
        assert done.returncode == 0, done.stderr[-4000:]
    stored = {key: body for key, body in objects(origin.s3, bucket).items() if body}
    assert stored == {"d/moved": (tmp_path / "a b").read_bytes()}


@FULL
def test_spark_and_mapreduce_write_by_the_magic_committer(origin, bucket, writable, tmp_path):
    (tmp_path / "words.txt").write_text("larder cache larder store larder\n")
    command = [TOOLS / "bin" / "python", ROOT / "tests/system/programs/hadoop/write.py", JARS]
    command += [tmp_path / "words.txt"]
    command += [f"{name}={value}" for name, value in magic(writable).items()]
    run = {"timeout": 300, "capture_output": True, "text": True, "env": clean_environment()}
    done = subprocess.run(command, **run)
    assert done.returncode == 0, done.stderr[-4000:]
    for server, place in ((writable, "lake"), (origin, bucket)):
        table = pyarrow.dataset.dataset(
            f"{place}/spark", filesystem=arrow(server), format="parquet", partitioning="hive")
        assert table.count_rows() == 300_010
        ids = table.to_table(columns=["id"])["id"].to_pylist()
        assert sorted(ids) == sorted([*range(300_000), *range(10)])
        counted = objects(server.s3, place, "words/part-")["r-00000"]
        assert counted == b"cache\t1\nlarder\t3\nstore\t1\n"
        told = json.loads(objects(server.s3, place, "words/_SUCCESS")[""])
        assert told["committer"] == "magic"
    assert "Uploads" not in origin.s3.list_multipart_uploads(Bucket=bucket)


@FULL
@pytest.mark.timeout(500)
@pytest.mark.parametrize(("stream", "classes", "least"), [
    ("analytics", [], 200),  # the default, and every class
    ("classic", ["Open", "Seek", "Unbuffer", "VectoredRead"], 90),
])
def test_hadoops_own_contract(writable, tmp_path, stream, classes, least):
    site = {**settings(writable), "fs.contract.test.fs.s3a": "s3a://lake/"}
    site |= {f"fs.s3a.{name}": value for name, value in contract_tuning(stream).items()}
    results = contract(tmp_path, site, "s3a", classes)
    failed = {name: why for what, name, why in results if what == "failed" and name not in NOT_KEPT}
    assert not failed, failed
    assert sum(what == "passed" for what, *_ in results) >= least
