# SPDX-License-Identifier: Apache-2.0
"""The same scenarios for every kind of writable store, through boto3, the mount and the command
line. What Larder writes is checked, and what it reads is written, by the store's own API."""

import io
import json
import os
import subprocess

import pyarrow
import pyarrow.fs
import pyarrow.parquet
import pytest
from boto3.s3.transfer import TransferConfig
from support.backends import azurite, fake_gcs, minicluster, new_larder, store  # noqa: F401
from support.balancer import balanced, cluster_on
from support.harness import FULL
from support.named_keys import code, get
from support.stores import mount
from support.trees import KIB, MIB, differing, files_of, noise, read_tree, write_tree


def around(*thresholds):
    return [size for threshold in thresholds for size in (threshold, threshold + 1)]


# Every store gets the thresholds of all.
SIZES = pytest.mark.parametrize("sizes", [
    # A page; a slab's slot and a packet of HDFS; a directory's read and a chunk between nodes; a
    # frame, and a body without `Expect: 100-continue`.
    pytest.param(around(0, 32 * KIB, 64 * KIB, 512 * KIB, MIB), id="small"),
    # A body that is held in memory for its checksum, a part for S3, a block of the test's HDFS.
    pytest.param(around(16 * MIB), id="16MiB"),
    # The largest object that is one request to S3 or Azure.
    pytest.param(around(64 * MIB), id="64MiB", marks=FULL),
])
IN_PARTS = TransferConfig(multipart_threshold=1, multipart_chunksize=5 * MIB)


@pytest.fixture
def larder(store, new_larder, tmp_path):  # noqa: F811
    config = mount(store.uri, writable=True, **store.settings)
    made = new_larder({}, store.environment, config=config, fuse=tmp_path / "mnt")
    made.start()
    return made


@SIZES
def test_each_way_of_writing(store, larder, sizes, tmp_path):  # noqa: F811
    files, lake = files_of(sizes), larder.fuse / "lake"
    local = write_tree(tmp_path / "local", files)
    for name, content in files.items():
        larder.cli("put", local / name, f"/lake/put/{name}")
        larder.s3.put_object(Bucket="lake", Key=f"s3/{name}", Body=content)
        larder.s3.copy_object(Bucket="lake", Key=f"copy/{name}", CopySource=f"lake/s3/{name}")
    write_tree(lake / "mount", files)
    (lake / "mount").rename(lake / "renamed")
    for way in ("put/", "s3/", "copy/", "renamed/"):
        assert differing(store.stored(way), files) == [], way
    assert store.stored("mount/") == {}


@SIZES
def test_each_way_of_reading(store, larder, sizes):  # noqa: F811
    files = files_of(sizes)
    # Each way has its own files, so that it finds the cache cold.
    for name, content in files.items():
        for way in ("s3", "range", "mount", "cat"):
            store.put(f"{way}/{name}", content)
    assert differing({name: get(larder.s3, f"s3/{name}") for name in files}, files) == []
    assert differing(read_tree(larder.fuse / "lake/mount"), files) == []
    printed = {name: larder.cli("cat", f"/lake/cat/{name}", text=False).stdout for name in files}
    assert differing(printed, files) == []
    for name, content in files.items():
        tail = code(larder.s3.get_object, Bucket="lake", Key=f"range/{name}", Range="bytes=-3")
        assert tail == content[-3:], name
    assert get(larder.s3, "s3/absent") == "NoSuchKey"


@SIZES
def test_sync_move_and_snapshot(store, larder, sizes, tmp_path):  # noqa: F811
    files = files_of(sizes)
    local = write_tree(tmp_path / "local", files)
    for name in ("stale", "0-first"):
        store.put(f"up/{name}", b"not as in the source")
    larder.cli("put", local / "0-first", "/lake/first")
    larder.cli("sync", f"file://{local}", "/lake/up", "--delete")
    assert differing(store.stored("up/"), files) == []
    larder.cli("mv", "-r", "/lake/up", "/lake/moved")
    assert store.stored("up/") == {}
    larder.cli("snapshot", "create", "lake", "kept", "moved/", "--keep")
    for name in files:
        store.put(f"moved/{name}", b"overwritten")
    kept = {name: code(larder.s3.get_object, Bucket="lake--kept", Key=f"moved/{name}") for name in files}
    assert differing(kept, files) == []
    larder.cli("snapshot", "restore", "lake@kept", "--yes")
    assert differing(store.stored("moved/"), files) == []
    larder.cli("sync", "/lake/moved", f"file://{tmp_path}/down")
    assert differing(read_tree(tmp_path / "down"), files) == []


def test_listing_renaming_and_removing(store, larder):  # noqa: F811
    names = ["a-b", "a.b/c", "a/x", "a/y/z", "a0 ü+", "b%20&=#?", *(f"many/{at}" for at in range(7))]
    files, s3, lake = {name: name.encode() for name in names}, larder.s3, larder.fuse / "lake"
    for name, content in files.items():
        store.put(f"t/{name}", content)
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket="lake", Prefix="t/", MaxKeys=3)
    assert list(pages.search("Contents[].[Key, Size]")) == [[f"t/{it}", len(files[it])] for it in names]
    level = s3.list_objects_v2(Bucket="lake", Prefix="t/a", Delimiter="/")
    assert [it["Key"] for it in level["Contents"]] == ["t/a-b", "t/a0 ü+"]
    assert [it["Prefix"] for it in level["CommonPrefixes"]] == ["t/a.b/", "t/a/"]
    assert read_tree(lake / "t") == files
    printed = larder.cli("ls", "--recursive", "/lake/t").stdout.splitlines()
    assert [name for name in names if not any(line.endswith(name) for line in printed)] == []

    assert code(s3.put_object, Bucket="lake", Key="t/a-b", IfNoneMatch="*") == "PreconditionFailed"
    (lake / "t/a/x").write_text("new")
    (lake / "t/a/x").rename(lake / "t/a/y/z")
    (lake / "t/a").rename(lake / "t/c")
    larder.cli("mv", "/lake/t/a0 ü+", "/lake/t/d ü+")
    s3.delete_object(Bucket="lake", Key="t/b%20&=#?")
    files |= {"c/y/z": b"new", "d ü+": files["a0 ü+"]}
    gone = {"a/x", "a/y/z", "a0 ü+", "b%20&=#?"}
    assert store.stored("t/") == {name: content for name, content in files.items() if name not in gone}
    subprocess.run(["rm", "-r", lake / "t"], check=True)
    assert store.stored() == {}


def test_multipart_upload_behind_a_load_balancer(store, new_larder, tmp_path):  # noqa: F811
    content = noise(10 * MIB + 1)
    with balanced(cluster_on(store, new_larder, tmp_path).nodes) as s3:
        s3.upload_fileobj(io.BytesIO(content), "lake", "parted", Config=IN_PARTS)
        assert s3.list_multipart_uploads(Bucket="lake").get("Uploads", []) == []
    assert differing(store.stored(), {"parted": content}) == []


@FULL
def test_a_column_costs_only_its_bytes(store, larder):  # noqa: F811
    table = pyarrow.table({name: [noise(100, at + (ord(name) << 20)) for at in range(20_000)] for name in "abcd"})
    pyarrow.parquet.write_table(table, file := io.BytesIO())
    store.put("table", file.getvalue())
    s3 = pyarrow.fs.S3FileSystem(
        access_key=larder.access, secret_key=larder.secret, endpoint_override=larder.url, region="us-east-1"
    )
    assert pyarrow.parquet.read_table("lake/table", columns=["b"], filesystem=s3) == table.select(["b"])
    status = json.loads(larder.cli("--json", "status").stdout)
    assert status["workers"][0]["mounts"][0]["store_read_bytes"] < 1.1 * len(file.getvalue()) / 4


@FULL
def test_an_open_file_never_mixes_versions(store, larder):  # noqa: F811
    content = noise(70 * MIB)
    store.put("file", content)
    with open(larder.fuse / "lake/file", "rb", buffering=0) as file:
        assert file.read(10) == content[:10]
        store.put("file", bytes(len(content)))
        with pytest.raises(OSError, match="Stale"):
            os.pread(file.fileno(), 10, 50 * MIB)
