# SPDX-License-Identifier: Apache-2.0
"""The Hadoop jar under Hadoop's API, its contract tests and Spark SQL. `./check --full` builds the
jar and runs them."""

import io
import json
import subprocess

import pyarrow.dataset
import pyarrow.parquet
import pytest
from support.clients import arrow, objects
from support.hadoop import (
    JARS,
    LARDER_JAR,
    NOT_KEPT,
    TOOLS,
    contract,
    contract_tuning,
)
from support.hadoop_jar import MASTER, SOURCES, HadoopError, hadoop, settings
from support.harness import FULL, clean_environment, free_port, until
from support.hdfs import hdfs
from support.nodes import report
from support.stores import mount

pytestmark = FULL

PIECE = 128 << 20


@pytest.mark.parametrize("version", ["3.3", "3.5"])
def test_an_alluxio_namespace(origin, bucket, stored, make_larder, tmp_path, version):
    mounts = {name: f"s3://{bucket}/{name}" for name in ("top", "logs", "frozen")}
    (larder := make_larder(mounts, writable=["top", "logs"])).start()
    site = settings(
        larder, "alluxio", top="alluxio:///", logs="alluxio:///data/all%20logs", gone="alluxio://old/")
    # The job's settings for real S3, here a store with a bucket of the same name as a mount.
    real = origin.bucket()
    site |= {
        "fs.s3a.endpoint": origin.url, "fs.s3a.endpoint.region": "us-east-1",
        "fs.s3a.path.style.access": "true", "fs.s3a.access.key": origin.access,
        "fs.s3a.secret.key": origin.secret, "fs.trash.interval": 60,
        "fs.s3a.aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
        "fs.s3a.bucket.top.endpoint": f"http://127.0.0.1:{free_port()}",
        "fs.s3a.bucket.logs.encryption.algorithm": "SSE-C",
    }
    with hadoop(tmp_path, site, version) as call:
        paths_come_back_as_asked(call, stored)
        mount_points_lose_nothing(call, stored, lambda key: call("write", f"larder://{key}", "hidden"))
        call("write", f"s3a://{real}/direct", "real")
        assert objects(origin.s3, real) == {"direct": b"real"}
        with pytest.raises(HadoopError, match="AccessDenied.*not writable|AccessDenied.*read-only"):
            call("write", "larder://frozen/f", "x")
        for path in ("larder://gone/f", "alluxio://old/f"):
            for operation in ("stat", "read", "open-file"):
                with pytest.raises(HadoopError, match="no mount 'gone'"):
                    call(operation, path)

        # Closing one file system runs its deleteOnExit, and leaves the others working.
        call("write", "larder://top/temporary", "x")
        call("close", "larder://top/temporary")
        assert not stored("top/temporary")
        call("write", f"{MASTER}/after", "12345")
        assert call("read", "larder://top/after") == ["12345"]
        assert call("tokens", f"{MASTER}/") == ["0"]
        host = larder.url.removeprefix("http://")
        assert call("blocks", f"{MASTER}/after") == [f"after 0 5 127.0.0.1 {host}"]
        before = int(*call("bytes-read", MASTER + "/"))
        call("read", f"{MASTER}/after")
        assert int(*call("bytes-read", MASTER + "/")) - before == 5


def test_larders_own_nested_mounts(origin, bucket, stored, make_larder, tmp_path):
    config = mount(f"s3://{bucket}/top", "/", writable=True) + mount(f"s3://{bucket}/logs", "/data/all logs", writable=True)
    (larder := make_larder({}, config=config)).start()
    with hadoop(tmp_path, settings(larder, "alluxio", **{"larder-root": "alluxio:///"}) | {"fs.trash.interval": 60}) as call:
        # S3A lists files before directories.
        mount_points_lose_nothing(call, stored, lambda key: origin.s3.put_object(Bucket=bucket, Key=key, Body=b"hidden"), sorted)


def paths_come_back_as_asked(call, stored):
    name = "t/day=2024-01-01 00%3A00/a:b+é 100%.txt"
    call("write", f"{MASTER}/{name}", "text")
    assert stored() == {f"top/{name}": b"text"}
    authorities = ["zk@a:2181", "zk@a:2181;b:2181", "m1:19998,m2:19998", "ebj@name", "under_score"]
    for root in [MASTER, "alluxio:", "larder://top", *(f"alluxio://{a}" for a in authorities)]:
        file = f"{root}/{name}"
        directory = file.rpartition("/")[0] + "/"
        assert call("stat", file) == call("files", f"{root}/t") == [file]
        assert call("glob", f"{root}/t/day=*") == [directory]
        for listing in ("list", "iterate", "located"):
            assert call(listing, directory) == [file]
        if root != "larder://top":
            assert call("context-list", directory) == [file]
        text, etag = call("open-file", file)
        assert text == "text" and "1cb251ec0d568de6a929b520c4aed8d1" in etag
        with pytest.raises(HadoopError, match=f"FileNotFoundException.* {root}/none$"):
            call("read", f"{root}/none")
    call("context-write", f"{MASTER}/t/a:1", "one")
    call("context-write", f"{MASTER}/t/a:2", "two")
    with pytest.raises(HadoopError, match="FileAlreadyExistsException"):
        call("context-rename", f"{MASTER}/t/a:1", f"{MASTER}/t/a:2")
    call("context-replace", f"{MASTER}/t/a:1", f"{MASTER}/t/a:2")
    assert stored("top/t/a") == {"top/t/a:2": b"one"}
    assert call("delete", f"{MASTER}/t") == ["true"]


def mount_points_lose_nothing(call, stored, hide, order=list):
    data, logs = f"{MASTER}/data", f"{MASTER}/data/all logs"
    assert call("list", f"{MASTER}/") == [f"{data}/"]
    call("write", f"{logs}/d/1", "log")
    call("write", f"{data}/f", "file")
    hide("top/data/all logs/hidden")
    for listing in ("list", "iterate", "located", "context-list"):
        assert order(call(listing, data)) == [f"{logs}/", f"{data}/f"]
    assert call("files", f"{MASTER}/") == [f"{logs}/d/1", f"{data}/f"]
    assert call("glob", f"{MASTER}/*/*/d/*") == [f"{logs}/d/1"]
    assert call("size", data) == ["7"]

    before = stored()
    assert before["logs/d/1"] == b"log"
    for words, error in [
        (("delete", f"{MASTER}/"), "mount point"),
        (("delete", data), "mount point"),
        (("delete", logs), "mount point"),
        (("rename", data, f"{MASTER}/moved"), "mount point"),
        (("rename", logs, f"{data}/moved"), "mount point"),
        (("rename", f"{data}/f", logs), "not in the same Larder mount"),
        (("rename", f"{logs}/d", f"{data}/d"), "not in the same Larder mount"),
        (("context-replace", f"{data}/f", f"{logs}/d/1"), "not in the same Larder mount"),
        (("context-replace", f"{data}/f", f"{data}/f"), "to itself"),
        (("write", logs, "x"), "is a directory"),
        (("write", data, "x"), "is a directory"),
    ]:
        with pytest.raises(HadoopError, match=error):
            call(*words)
    assert stored() == before

    assert call("rename", f"{logs}/d/1", logs) == ["true"]
    assert stored("logs/1") == {"logs/1": b"log"}
    assert call("trash", f"{logs}/1") == ["true"]
    [trashed] = [key for key, body in stored("logs/").items() if body]
    assert trashed.startswith("logs/.Trash/")


def test_hdfs_uris_and_unmapped_alluxio_paths(make_larder, tmp_path):
    (home := tmp_path / "hdfs").mkdir()
    with hdfs(home) as (environment, _, _):
        config = mount("hdfs://both/kept", trust_times=True, writable=True)
        (larder := make_larder({}, config=config, environment=environment)).start()
        (home / "core-site.xml").rename(tmp_path / "hdfs-site.xml")
        site = settings(larder, "hdfs", "alluxio", lake="hdfs://both/kept, alluxio:///a/b")
        site |= {"fs.defaultFS": "hdfs://both", "dfs.nameservices": "both"}
        site["dfs.client.failover.proxy.provider.both"] = (
            "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider")
        with hadoop(tmp_path, site) as call:
            call("write", "/kept/f", "cached")
            assert larder.cli("cat", "/lake/f").stdout == "cached"
            before = larder.metric("larder_read_bytes_total")
            assert call("read", "hdfs:///kept/f") == ["cached"]
            until(lambda: larder.metric("larder_read_bytes_total") > before)
            assert call("list", "hdfs://both/kept") == ["hdfs://both/kept/f"]

            assert call("list", "alluxio:///") == ["alluxio:/a/", "alluxio:/lake/"]
            assert call("files", f"{MASTER}/") == [f"{MASTER}/a/b/f", f"{MASTER}/lake/f"]

            # Unmapped paths need no Larder.
            larder.stop()
            call("write", "/kept-staging/a", "first")
            call("context-write", "hdfs://both/kept-staging/b", "second")
            call("context-replace", "hdfs://both/kept-staging/b", "hdfs://both/kept-staging/a")
            assert call("read", "/kept-staging/a") == ["second"]
            assert call("located", "/kept-staging") == ["hdfs://both/kept-staging/a"]
            assert {"hdfs://both/kept/", "hdfs://both/kept-staging/"} < set(call("located", "/"))
            with pytest.raises(HadoopError, match="not in the same Larder mount"):
                call("rename", "/kept-staging/a", "/kept/a")
            assert call("delete", "/kept-staging") == ["true"]


def test_block_locations_name_the_node_that_caches_the_piece(
        origin, bucket, proxy, make_cluster, tmp_path):
    sizes = {f"small{number}": 1000 for number in range(10)} | {"large": 2 * PIECE + 1000}
    for name, size in sizes.items():
        origin.s3.upload_fileobj(io.BytesIO(bytes(size)), bucket, f"t/{name}")
    cluster = make_cluster(3)
    nodes = {report(node)[0]["address"]: node for node in cluster.nodes}
    with hadoop(tmp_path, settings(cluster.nodes[0])) as call:
        blocks = call("blocks", "larder://lake/t")
        assert call("located-blocks", "larder://lake/t") == blocks
    blocks = [block.split() for block in blocks]
    assert sorted((name, int(offset), int(length)) for name, offset, length, *_ in blocks) == sorted(
        (name, offset, min(PIECE, size - offset))
        for name, size in sizes.items() for offset in range(0, size, PIECE))

    def fetched():
        return {address: node.metric("larder_store_read_bytes_total") for address, node in nodes.items()}

    for name, offset, _, host, owner in blocks:
        assert host == "127.0.0.1"
        piece = {"Bucket": "lake", "Key": f"t/{name}", "Range": f"bytes={offset}-{int(offset) + 99}"}
        other = next(node for address, node in nodes.items() if address != owner)
        before = fetched()
        other.s3.get_object(**piece)["Body"].read()
        until(lambda before=before: fetched() != before)
        assert [address for address, count in fetched().items() if count > before[address]] == [owner]
        proxy.reset()
        nodes[owner].s3.get_object(**piece)["Body"].read()
        assert proxy.bytes() == 0


@pytest.mark.timeout(500)
def test_hadoops_own_contract(writable, tmp_path):
    site = settings(writable, "alluxio", lake="alluxio:///")
    site["fs.contract.test.fs.alluxio"] = "alluxio://zk@a:2181;b:2181/"
    site |= {f"fs.larder.s3a.{name}": value for name, value in contract_tuning("analytics").items()}
    results = contract(tmp_path, site, "alluxio")
    failed = {name: why for what, name, why in results if what == "failed" and name not in NOT_KEPT}
    assert not failed, failed
    assert sum(what == "passed" for what, *_ in results) >= 200


@pytest.mark.timeout(500)
def test_spark_sql_reads_and_writes_tables_at_alluxio_locations(origin, bucket, writable, tmp_path):
    pyarrow.parquet.write_table(pyarrow.table({"id": [1, 2, 3]}), tmp_path / "old")
    origin.s3.upload_file(str(tmp_path / "old"), bucket, "sales/day=old/0.parquet")
    statements = [
        ("create table sales (id bigint, day string) using parquet partitioned by (day)"
        f" location '{MASTER}/warehouse/sales'"),
        "msck repair table sales",
        "insert into sales values (4, '2024-01-01 10:00'), (5, 'new')",
        "insert overwrite sales partition (day = 'new') values (6)",
        ("create external table copy (id bigint) stored as textfile"
        " location 'alluxio://zk@a:2181;b:2181/warehouse/copy'"),
        "insert overwrite table copy select id from sales",
        "select id, day from sales order by id",
        "select sum(id) from copy",
        "select distinct input_file_name() from sales where day = 'old'",
    ]
    site = settings(writable, "alluxio", lake="alluxio:///warehouse")
    command = [TOOLS / "bin" / "python", SOURCES / "sql.py", f"{JARS}/*:{LARDER_JAR}"]
    command += [f"{name}={value}" for name, value in site.items()]
    run = {"timeout": 400, "capture_output": True, "text": True, "env": clean_environment()}
    done = subprocess.run(command, input="\n".join(statements), cwd=tmp_path, **run)
    assert done.returncode == 0, done.stderr[-6000:]
    rows, total, files = map(json.loads, done.stdout.splitlines()[-3:])
    assert rows == [[1, "old"], [2, "old"], [3, "old"], [4, "2024-01-01 10:00"], [6, "new"]]
    assert total == [[16]]
    assert files == [[f"{MASTER}/warehouse/sales/day=old/0.parquet"]]
    table = pyarrow.dataset.dataset(f"{bucket}/sales", filesystem=arrow(origin), partitioning="hive")
    assert sorted([row["id"], row["day"]] for row in table.to_table().to_pylist()) == rows
    assert sorted(b"".join(objects(origin.s3, bucket, "copy/").values()).split()) == b"1 2 3 4 6".split()
