# SPDX-License-Identifier: Apache-2.0
"""Trino reads and writes Iceberg tables through the S3 front end. It takes 450 MB to install, so
`./check --full` runs it."""

import contextlib
import json
import subprocess

import pytest
from support.hadoop import QUICK_JVM
from support.harness import FULL, ROOT, clean_environment

pytestmark = FULL


def catalog(server):
    """What `docs/trino.md` says to set."""
    return {
        "connector.name": "iceberg",
        "fs.native-s3.enabled": "true",
        "s3.endpoint": server.url,
        "s3.region": "us-east-1",
        "s3.path-style-access": "true",
        "s3.aws-access-key": server.access,
        "s3.aws-secret-key": server.secret,
    }


@contextlib.contextmanager
def trino(directory, **servers):
    """A function that runs a statement and returns its rows. There is a catalog for each server,
    and all share one metastore."""
    (directory / "metastore").mkdir()
    test_only = {
        # In a single process this cache holds the data files too, and Larder would see no reads.
        "iceberg.metadata-cache.enabled": "false",
        "iceberg.catalog.type": "TESTING_FILE_METASTORE", "hive.metastore.catalog.dir": "local:///",
        "fs.native-local.enabled": "true", "local.location": directory / "metastore",
    }
    command = [ROOT / ".tools/jdk-25/bin/java", *QUICK_JVM, "-Xmx2g", "-cp", f"{ROOT}/.tools/trino/*"]
    command += ["--add-modules=jdk.incubator.vector", ROOT / "tests/system/programs/trino/Statements.java"]
    for name, server in servers.items():
        command.append(directory / f"{name}.properties")
        settings = catalog(server) | test_only
        command[-1].write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=directory, env=clean_environment(), **pipes) as process:
        def sql(statement):
            print(statement, file=process.stdin, flush=True)
            reply = next(line for line in process.stdout if line.startswith(("ok ", "error ")))
            assert reply.startswith("ok "), reply
            return json.loads(reply.removeprefix("ok "))

        try:
            yield sql
        finally:
            process.kill()


@pytest.mark.timeout(600)
def test_trino_reads_and_writes_iceberg(origin, bucket, proxy, stored, make_larder, tmp_path):
    # The mount has the bucket's name, so that the table's locations are valid at both endpoints.
    (larder := make_larder({bucket: f"s3://{bucket}"}, writable=[bucket])).start()
    with trino(tmp_path, cached=larder, direct=origin) as sql:
        def insert(through, ids):
            sql(f"insert into {through}.s.t select id, id % 2"
                f" from unnest(sequence({ids[0]}, {ids[-1]})) as ids(id)")
            model.update(ids)

        def check(through):
            assert sql(f"select count(*), sum(id) from {through}.s.t") == [[len(model), sum(model)]]

        def data_files():
            return sql('select count(*) from cached.s."t$files" where content = 0')[0][0]

        model = set()
        sql(f"create schema cached.s with (location = 's3://{bucket}/s')")
        sql("create table cached.s.t (id bigint, part bigint) with (partitioning = array['part'])")
        insert("cached", range(1000))
        insert("cached", range(1000, 2000))
        sql("delete from cached.s.t where id % 7 = 0")
        model -= set(range(0, 2000, 7))
        check("cached")
        check("direct")

        assert data_files() == 4
        sql("alter table cached.s.t execute optimize")
        assert data_files() == 2
        check("cached")

        # Commits that bypass Larder are seen by the next query.
        insert("direct", range(2000, 3000))
        check("cached")
        sql("delete from direct.s.t where id >= 2900")
        model -= set(range(2900, 3000))
        check("cached")

        proxy.reset()
        before = larder.metric("larder_read_bytes_total")
        check("cached")
        assert proxy.bytes() == 0 and larder.metric("larder_read_bytes_total") > before

        sql("drop table cached.s.t")
        assert not [key for key in stored() if key.endswith((".parquet", ".avro", ".json"))]
