# SPDX-License-Identifier: Apache-2.0
"""The jar's `create` without overwriting and its `rename` never replace a file, so that table formats
can commit by them."""

import concurrent.futures
import json
import os
import subprocess

import deltalake
import pytest
from support.hadoop import LARDER_JAR, OLD_JDK
from support.hadoop_jar import MASTER, SOURCES, HadoopError, hadoop, settings
from support.harness import FULL, ROOT, clean_environment
from support.python_nodes import node_over_directory
from support.relay import DROP, Relay
from support.servers import Lake
from support.table_site import Site

pytestmark = FULL

VERSIONS = pytest.mark.parametrize("version", ["3.3", "3.5"])
PART = 5 << 20
IN_PARTS = {"fs.larder.s3a.multipart.size": PART, "fs.larder.s3a.multipart.threshold": PART}
NAME = "a+b é%20.json"


def ways(call, tmp_path):
    """Each way to write `mine` to a name that must be unused."""
    (tmp_path / "local").write_text("mine")

    def moved(how, into_directory=False):
        def move(path):
            directory, _, name = path.rpartition("/")
            call("write", source := f"{directory}-source/{name}", "mine")
            assert call(how, source, directory if into_directory else path) != ["false"]
        return move

    simple = {it: lambda path, it=it: call(it, path, "mine") for it in ("create", "build", "context-write")}
    return simple | {
        "put": lambda path: call("put", path, tmp_path / "local"), "rename": moved("rename"),
        "rename-into": moved("rename", into_directory=True), "context-rename": moved("context-rename")}


@VERSIONS
def test_a_file_that_appears_at_the_last_moment_stays(minio, larder_on, tmp_path, version):
    lake = Lake(minio, larder_on)

    def overtake(request):
        is_last = request.command == "PUT" and not request.query or request.command == "POST" and "uploadId" in request.query
        if is_last and request.key.startswith("raced/") and "-source" not in request.key and request.key[-1] != "/":
            lake.put(request.key, b"theirs")

    with Relay(minio) as relay:
        relay.intercept = overtake
        site = settings(lake.start(environment={"AWS_ENDPOINT_URL": relay.url}), "alluxio", lake="alluxio:///")
        with hadoop(tmp_path, site | IN_PARTS, version) as call:
            for way, write in ways(call, tmp_path).items():
                for top in "raced", "free":
                    lake.put(f"{top}/{way}/", b"")
                with pytest.raises(HadoopError, match=f"FileAlreadyExistsException: {MASTER}/raced/{way}/"):
                    write(f"{MASTER}/raced/{way}/{NAME}")
                write(f"{MASTER}/free/{way}/{NAME}")
                left = {f"-source/{NAME}": b"mine"} if "rename" in way else {}
                found = {top: {key: it for key, it in lake.stored(f"{top}/{way}").items() if key.startswith(("/", "-source"))}
                         for top in ("raced", "free")}
                assert found == {"raced": {f"/{NAME}": b"theirs", **left}, "free": {f"/{NAME}": b"mine"}}, way

            for name in "raced/large", "free/large":
                call("open", f"{MASTER}/{name}")
            call("finish", f"{MASTER}/free/large", "x", PART + 1)
            with pytest.raises(HadoopError, match="FileAlreadyExistsException"):
                call("finish", f"{MASTER}/raced/large", "x", PART + 1)
            with pytest.raises(HadoopError, match="FileAlreadyExistsException"):
                call("rename", f"{MASTER}/free/large", f"{MASTER}/raced/moved")
            assert call("rename", f"{MASTER}/free/large", f"{MASTER}/free/moved") == ["true"]
            assert [lake.head(it)["ContentLength"] for it in ("raced/large", "raced/moved", "free/moved")] == [6, 6, PART + 1]

            # What is meant to overwrite still does.
            call("write", f"{MASTER}/raced/plain", "mine")
            call("context-replace", f"{MASTER}/raced/plain", f"{MASTER}/raced/replaced")
            assert lake.stored("raced/re")["placed"] == b"mine"


@VERSIONS
def test_a_write_whose_response_is_lost_succeeds(minio, larder_on, tmp_path, version):
    lake, lost = Lake(minio, larder_on), set()
    larder = lake.start()
    larder.environment = dict  # all that the relay needs of a server

    def lose(request):
        if "If-None-Match" in request.headers and request.key not in lost:
            lost.add(request.key)
            assert request.forward()[0] == 200
            return DROP
        return None

    with Relay(larder) as relay:
        relay.intercept = lose
        site = settings(larder, "alluxio", lake="alluxio:///") | {"fs.larder.endpoint": relay.url}
        with hadoop(tmp_path, site, version) as call:
            for way, write in (each := ways(call, tmp_path)).items():
                call("write", f"{MASTER}/{way}/other", "x")
                write(f"{MASTER}/{way}/file")
    assert lost == {f"{way}/file" for way in each}
    assert {key: it for key, it in lake.stored().items() if it != b"x"} == dict.fromkeys(lost, b"mine")


@VERSIONS
def test_in_a_directory_nothing_is_left_behind_or_lost(tmp_path, version):
    with node_over_directory(tmp_path / "node") as node:
        node.start()
        with hadoop(tmp_path, settings(node, "alluxio", lake="alluxio:///"), version) as call:
            call("mkdirs", f"{MASTER}/a/b")
            call("write", f"{MASTER}/a/b/f", "cached")
            assert call("rename", f"{MASTER}/a", f"{MASTER}/a") == ["false"]
            (node.store / "a/b/f").write_text("newer")
            with pytest.raises(HadoopError, match="recondition|pre-condition"):
                call("rename", f"{MASTER}/a/b/f", f"{MASTER}/a/b/g")
            assert call("rename", f"{MASTER}/a", f"{MASTER}/c") == ["true"]
            assert os.listdir(node.store) == ["c"] and (node.store / "c/b/f").read_text() == "newer"
            call("mkdirs", f"{MASTER}/c/d/e")
            for at in range(20):
                call("contend", f"{MASTER}/c/d/e/{at}", "last")
                assert (node.store / f"c/d/e/{at}").read_text() == "last"
            assert call("delete", f"{MASTER}/c") == ["true"] and os.listdir(node.store) == []


@VERSIONS
def test_a_store_without_preconditions_is_refused_with_the_remedy(garage, larder_on, tmp_path, version):
    lake = Lake(garage, larder_on)
    site = settings(lake.start(), "alluxio", lake="alluxio:///")
    with hadoop(tmp_path, site, version) as call:
        for way, write in ways(call, tmp_path).items():
            call("write", f"{MASTER}/{way}/other", "x")
            with pytest.raises(HadoopError, match="not seen to enforce.*set fs.larder.require.atomic to false"):
                write(f"{MASTER}/{way}/file")
            assert not lake.keys(f"{way}/file")
    with hadoop(tmp_path, site | {"fs.larder.require.atomic": "false"}, version) as call:
        for way, write in ways(call, tmp_path).items():
            write(f"{MASTER}/{way}/file")
            assert lake.stored(f"{way}/file") == {"": b"mine"}


TABLES = {
    "delta": (f"delta.`{MASTER}/t`", {
        "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension", "spark.databricks.delta.snapshotPartitions": 1,
        "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog"}),
    "iceberg": ("ice.db.t", {
        "spark.sql.catalog.ice": "org.apache.iceberg.spark.SparkCatalog", "spark.sql.catalog.ice.type": "hadoop",
        "spark.sql.catalog.ice.warehouse": MASTER, "spark.sql.catalog.ice.cache-enabled": "false",
        "spark.sql.catalog.ice.table-default.commit.retry.num-retries": 30}),
}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", TABLES)
def test_spark_drivers_on_two_nodes_lose_no_commit(minio, larder_on, tmp_path, kind):
    site, (table, options) = Site(minio, larder_on, tmp_path), TABLES[kind]
    nodes, drivers = site.cluster(), []
    # So that a commit takes long enough for others to begin theirs.
    site.proxy.delay(delay_ms=100)
    for at in range(3):
        (directory := tmp_path / f"driver-{at}").mkdir()
        command = [ROOT / ".tools/spark-3.5/bin/python", SOURCES / "sql.py", f"{ROOT}/.tools/hadoop-3.3/*:{LARDER_JAR}"]
        command += [f"{name}={value}" for name, value in (settings(nodes[at % 2], "alluxio", lake="alluxio:///") | options).items()]
        command += ["spark.sql.catalogImplementation=in-memory"]
        with open(directory / "log", "w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "text": True}
            drivers.append(subprocess.Popen(command, cwd=directory, env=clean_environment() | {"JAVA_HOME": str(OLD_JDK)}, **pipes))

    def sql(at, statement):
        print(statement, file=drivers[at].stdin, flush=True)
        while not (line := drivers[at].stdout.readline()).startswith("["):
            assert line, (tmp_path / f"driver-{at}/log").read_text()[-4000:]
        return json.loads(line)

    try:
        sql(0, f"create table {table} (x int) using {kind}")
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            for first in range(0, 18, 3):
                list(pool.map(sql, range(3), (f"insert into {table} values ({first + at})" for at in range(3))))
        assert sql(1, f"select x from {table} order by x") == [[x] for x in range(18)]
    finally:
        for driver in drivers:
            driver.communicate(timeout=60)
        site.proxy.stop()
    if kind == "delta":
        keys = {"aws_endpoint": minio.url, "allow_http": "true", **minio.environment()}
        assert deltalake.DeltaTable(f"s3://{site.bucket}/t", storage_options=keys).version() == 18
