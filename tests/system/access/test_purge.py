# SPDX-License-Identifier: Apache-2.0
"""A purge, judged by what lies on the disks."""

import json
import os

import pytest
from support.harness import contents, until
from support.purges import MARK, holds


def test_no_byte_stays_on_any_node_also_on_one_that_was_away(make_cluster, origin, bucket, stored):
    bodies = {"p/small": MARK * 9, "p/large": MARK * 99_999, "p2": bytes(150)}
    for key, body in bodies.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    cluster = make_cluster(3)
    for node in cluster.nodes:
        until(lambda node=node: all(cluster.read(node, key) == bodies[key] for key in bodies) and holds(node))
    away, first, second = cluster.nodes
    away.stop()
    done = first.cli("--json", "purge", "/lake/p", check=False)
    nodes = json.loads(done.stdout)["nodes"]
    assert done.returncode == 1 and sorted(bool(it["error"]) for it in nodes) == [False, False, True]
    assert nodes[0]["purged"]["files"] == 2
    assert [holds(node) for node in cluster.nodes] == [True, False, False]
    away.start()
    assert not holds(away)
    known = lambda key: json.loads(second.cli("--json", "explain", f"/lake/{key}").stdout)["status"]
    assert known("p2") and not known("p/small") and stored() == bodies
    cluster.agree()
    assert len(first.cli("purge", "/lake/p").stdout.splitlines()) == 4


def test_copies_for_readers_go_and_what_the_store_lacks_is_named(mounted, lake, origin, bucket, stored):
    origin.s3.put_object(Bucket=bucket, Key="read", Body=MARK * 99_999)
    with open(lake / "read", "rb") as reader:
        (lake / "read").unlink()
        with open(lake / "written", "wb", buffering=0) as writer:
            writer.write(b"only here")
            done = mounted.cli("purge", "/lake", check=False)
        assert done.returncode == 1 and "not purged: /lake/written" in done.stdout
        with pytest.raises(OSError, match="Stale"):
            os.pread(reader.fileno(), 10, 1 << 20)
        assert not holds(mounted) and stored() == {"written": b"only here"}


def test_what_was_read_by_a_snapshot_that_is_gone_goes_too(writable, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="p/file", Body=MARK * 99_999)
    writable.cli("snapshot", "create", "lake", "v", "--no-keep")
    writable.cli("purge", "/lake")
    writable.cli("cat", "/lake@v/p/file")
    until(lambda: holds(writable))
    writable.cli("snapshot", "remove", "lake@v")
    writable.cli("purge", "/lake/p")
    assert not holds(writable)


def test_what_an_open_file_brings_back_is_found_by_the_next_purge(mounted, lake, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=MARK * 99_999)
    with open(lake / "file", "rb") as reader:
        mounted.cli("purge", "/lake")
        assert os.pread(reader.fileno(), 16, 1 << 20) == MARK
        until(lambda: holds(mounted))
    until(lambda: mounted.cli("purge", "/lake") and not holds(mounted))


def test_a_download_that_goes_on_leaves_nothing_that_no_purge_finds(larder, origin, bucket):
    body = bytes(40 << 20) + MARK * 99_999
    origin.s3.put_object(Bucket=bucket, Key="file", Body=body)
    download = larder.s3.get_object(Bucket="lake", Key="file")["Body"]
    larder.cli("purge", "/lake")
    assert download.read() == body
    larder.stop()
    larder.start()
    larder.cli("purge", "/lake")
    assert not holds(larder)


def test_a_purge_that_was_missed_reaches_the_copies_of_an_adopted_mount(make_cluster, origin, bucket):
    for key in ("purged", "other"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key.encode() * 99_999)
    cluster = make_cluster(1)
    cluster.mounted, cluster.more = True, 'writable = true\n[fuse]\npassthrough = "off"'
    peer, node = cluster.nodes[0], cluster.add()
    cluster.agree()
    staged = lambda: b"".join(contents(node.state, "staging/*"))
    with open(node.fuse / "lake/purged", "rb") as purged, open(node.fuse / "lake/other", "rb") as other:
        for key in ("purged", "other"):
            (node.fuse / "lake" / key).unlink()
        node.cli("restart")
        assert b"purgedpurged" in staged()
        node.crash()
        peer.cli("purge", "/lake/purged", check=False)
        node.start()
        until(lambda: b"purged" not in staged())
        with pytest.raises(OSError, match="Stale"):
            purged.read()
        assert other.read() == b"other" * 99_999
    until(lambda: not staged())
