# SPDX-License-Identifier: Apache-2.0
"""What real clients write through the S3 face lies at the store, byte for byte, and comes back."""

import concurrent.futures
import hashlib
import http.client
import os
import subprocess

import deltalake
import polars
import pyarrow
import pyarrow.dataset
import pyarrow.fs
import pytest
from pyiceberg.catalog.sql import SqlCatalog
from support.clients import arrow, duckdb_with_s3, objects
from support.harness import FULL, ROOT, clean_environment

MIB = 1 << 20
PYTHON = ROOT / ".tools" / "clients" / "bin"


def run(*command, env=None, seconds=120):
    done = subprocess.run(
        command, timeout=seconds, capture_output=True, text=True, env=env or clean_environment())
    assert done.returncode == 0, f"{done.stdout[-2000:]}\n{done.stderr[-2000:]}"
    return done.stdout


class Folder:
    """Files on this machine which a client keeps the same at the store."""

    def __init__(self, path):
        self.path = path
        # The last is more than any of the clients sends in one request.
        for name, size in [("a b+ü", 5), ("empty", 0), ("d/e/f", 70_000), ("big", 17 * MIB + 3)]:
            self.write(name, os.urandom(size))

    def write(self, name, body):
        file = self.path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(body)

    def change(self):
        """One file is other, one is new, one is gone."""
        self.write("d/e/f", os.urandom(70_001))
        self.write("new", b"new")
        (self.path / "empty").unlink(missing_ok=True)

    def files(self):
        files = [file for file in self.path.rglob("*") if file.is_file()]
        return {str(file.relative_to(self.path)): file.read_bytes() for file in files}


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path / "folder")


@pytest.fixture
def is_there(writable, origin, bucket, folder):
    """Whether the store has exactly the files of the folder, and Larder shows the same."""
    def look(prefix):
        files = folder.files()
        at_store, here = objects(origin.s3, bucket, prefix), objects(writable.s3, "lake", prefix)
        assert sorted(at_store) == sorted(here) == sorted(files)
        return at_store == here == files

    return look


def test_aws_cli(writable, folder, is_there, tmp_path):
    env = writable.aws_environment()
    aws = [PYTHON / "python", PYTHON / "aws", "s3"]
    for _ in range(2):
        run(*aws, "sync", "--delete", folder.path, "s3://lake/sync", env=env)
        assert is_there("sync/")
        folder.change()
    run(*aws, "cp", folder.path / "big", "s3://lake/big", env=env)
    run(*aws, "mv", "s3://lake/big", "s3://lake/moved/big", env=env)
    run(*aws, "cp", "s3://lake/moved/big", tmp_path / "back", env=env)
    assert (tmp_path / "back").read_bytes() == folder.files()["big"]
    run(*aws, "rm", "--recursive", "s3://lake/", env=env)
    assert run(*aws, "ls", "--recursive", "s3://lake/", env=env) == ""


@FULL
@pytest.mark.timeout(1800)
def test_a_file_of_five_gib_by_the_aws_cli(writable, origin, bucket, tmp_path):
    """Longer than one request may be, so it goes in parts, and no node has room for it in memory."""
    block, written = os.urandom(MIB), hashlib.sha256()
    with open(tmp_path / "long", "wb") as file:
        for number in range(5 * 1024 + 1):
            numbered = number.to_bytes(8, "big") + block[8:]
            written.update(numbered)
            file.write(numbered)
    aws = [PYTHON / "python", PYTHON / "aws", "s3"]
    run(*aws, "cp", "--quiet", tmp_path / "long", "s3://lake/long",
        env=writable.aws_environment(), seconds=900)
    (tmp_path / "long").unlink()
    for client, place in [(origin.s3, bucket), (writable.s3, "lake")]:
        read = hashlib.sha256()
        for piece in client.get_object(Bucket=place, Key="long")["Body"].iter_chunks(MIB):
            read.update(piece)
        assert read.digest() == written.digest()


def test_an_empty_body_that_expects_an_answer_ends_its_connection(writable):
    url = writable.s3.generate_presigned_url("put_object", {"Bucket": "lake", "Key": "empty"})
    headers = {"Expect": "100-continue", "Content-Length": "0"}
    host, _, target = url.removeprefix("http://").partition("/")
    connection = http.client.HTTPConnection(host, timeout=30)
    connection.request("PUT", f"/{target}", headers=headers)
    reply = connection.getresponse()
    assert (reply.status, reply.headers["connection"]) == (200, "close")


def test_rclone(writable, folder, is_there, tmp_path):
    config = tmp_path / "rclone.conf"
    config.write_text(
        f"[larder]\ntype = s3\nprovider = Other\nendpoint = {writable.url}\n"
        f"access_key_id = {writable.access}\nsecret_access_key = {writable.secret}\n"
        "region = us-east-1\n")
    rclone = ["rclone", "--config", config]
    for _ in range(2):
        run(*rclone, "sync", folder.path, "larder:lake/sync")
        assert is_there("sync/")
        run(*rclone, "check", folder.path, "larder:lake/sync")
        folder.change()


def test_s3cmd(writable, folder, is_there, tmp_path):
    config, host = tmp_path / "s3cfg", writable.url.removeprefix("http://")
    config.write_text(
        f"[default]\nhost_base = {host}\nhost_bucket = {host}\nuse_https = False\n"
        f"access_key = {writable.access}\nsecret_key = {writable.secret}\n"
        "bucket_location = us-east-1\n")
    s3cmd = [PYTHON / "python", PYTHON / "s3cmd", "--config", config, "--no-progress"]
    for _ in range(2):
        run(*s3cmd, "sync", "--delete-removed", f"{folder.path}/", "s3://lake/sync/")
        assert is_there("sync/")
        folder.change()
    run(*s3cmd, "get", "s3://lake/sync/big", tmp_path / "back")
    assert (tmp_path / "back").read_bytes() == folder.files()["big"]


def test_s3fs(writable, folder, is_there):
    script = (
        "import os, s3fs, sys\n"
        "fs = s3fs.S3FileSystem(endpoint_url=os.environ['AWS_ENDPOINT_URL'])\n"
        "fs.put(sys.argv[1] + '/', 'lake/put/', recursive=True)\n"
        "with fs.open('lake/first', 'wb') as file:\n"
        "    file.write(b'12'); file.write(b'345')\n"
        "fs.mv('lake/first', 'lake/put/second')\n"
        "assert not fs.exists('lake/first') and fs.cat('lake/put/second') == b'12345'\n"
        "fs.rm('lake/put/d', recursive=True)\n"
    )
    python = ROOT / ".tools" / "s3fs" / "bin" / "python"
    run(python, "-c", script, folder.path, env=writable.aws_environment())
    folder.write("second", b"12345")
    (folder.path / "d/e/f").unlink()
    assert is_there("put/")


@pytest.fixture
def table():
    rows = range(300_000)
    return pyarrow.table({"id": rows, "part": [row % 3 for row in rows]})


def storage_options(server):
    """What `docs/clients.md` says to set for Polars and Delta Lake."""
    return {
        "aws_access_key_id": server.access, "aws_secret_access_key": server.secret,
        "aws_region": "us-east-1", "aws_endpoint_url": server.url, "aws_allow_http": "true"}


def test_tables_in_parquet(writable, origin, bucket, table):
    pyarrow.dataset.write_dataset(
        table, "lake/arrow", filesystem=arrow(writable), format="parquet", partitioning=["part"],
        partitioning_flavor="hive")
    frame = polars.from_arrow(table)
    frame.write_parquet("s3://lake/polars/all.parquet", storage_options=storage_options(writable))
    duck = duckdb_with_s3(writable).register("frame", table)
    duck.execute("copy frame to 's3://lake/duck' (format parquet, partition_by part)")
    for name in ("arrow", "polars", "duck"):
        for server, place in ((writable, "lake"), (origin, bucket)):
            read = pyarrow.dataset.dataset(
                f"{place}/{name}", filesystem=arrow(server), format="parquet", partitioning="hive")
            found = read.to_table(columns=["id", "part"]).sort_by("id")
            assert found["id"].equals(table["id"]), (name, place)
            assert found["part"].to_pylist() == table["part"].to_pylist(), (name, place)


def test_delta_lake_loses_no_commit_of_writers_at_once(writable, origin, bucket):
    writers, commits = 8, 3
    options = storage_options(writable)
    # Who comes late to 15 versions in a row gives up, also at the store itself.
    patient = deltalake.CommitProperties(max_commit_retries=1_000)
    rows = lambda writer, at: pyarrow.table({"writer": [writer], "at": [at]})
    deltalake.write_deltalake("s3://lake/delta", rows(-1, 0), storage_options=options)

    def write(writer):
        for at in range(commits):
            deltalake.write_deltalake(
                "s3://lake/delta", rows(writer, at), mode="append", storage_options=options,
                commit_properties=patient)

    with concurrent.futures.ThreadPoolExecutor(writers) as pool:
        list(pool.map(write, range(writers)))
    expected = [(-1, 0)] + [(writer, at) for writer in range(writers) for at in range(commits)]
    for server, place in ((writable, "lake"), (origin, bucket)):
        delta = deltalake.DeltaTable(
            f"s3://{place}/delta", storage_options=storage_options(server))
        assert delta.version() == writers * commits
        found = pyarrow.table(delta.to_pyarrow_table(engine="datafusion")).to_pylist()
        assert sorted((row["writer"], row["at"]) for row in found) == expected


def test_iceberg(make_larder, origin, bucket, table, tmp_path):
    # The names in its files begin with the bucket, so the mount has the bucket's name here.
    larder = make_larder({bucket: f"s3://{bucket}"}, writable=[bucket])
    larder.start()

    def catalog(server):
        return SqlCatalog("lake", **{
            "uri": f"sqlite:///{tmp_path}/catalog.db", "warehouse": f"s3://{bucket}/ice",
            "s3.endpoint": server.url, "s3.region": "us-east-1",
            "s3.access-key-id": server.access, "s3.secret-access-key": server.secret})

    here = catalog(larder)
    here.create_namespace("n")
    written = here.create_table("n.t", schema=table.schema)
    written.append(table)
    written.append(table.slice(0, 10))
    written.delete("id >= 1000")
    for server in (larder, origin):
        found = catalog(server).load_table("n.t").scan().to_arrow()
        assert len(found) == 1_010
