# SPDX-License-Identifier: Apache-2.0
"""Directories have times that all mounts agree on, in the order in which they were written."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import until


def times(place):
    return {it.name: it.stat().st_mtime_ns for it in place.iterdir() if it.is_dir()}


def by_time(place):
    return sorted(found := times(place), key=found.get)


@pytest.mark.parametrize("store", ["s3", "file"])
def test_times_survive_a_remount_and_keep_their_order(store, make_larder, bucket, tmp_path):
    (tmp_path / "disk").mkdir()
    uri = f"s3://{bucket}" if store == "s3" else f"file://{tmp_path}/disk"
    node = make_larder({"lake": uri}, writable=["lake"], fuse=tmp_path / "mnt")
    node.start()
    run = node.fuse / "lake/run"
    for name in "c", "a", "d", "b", "old":
        (run / name).mkdir(parents=True)
        subprocess.run(["touch", run / name / "x", run / name / "y"], check=True)
    (run / "a/z").touch()
    subprocess.run(["rm", run / "c/y"], check=True)
    os.utime(run / "old", (10**9, 10**9))
    order, before = ["old", "d", "b", "a", "c"], times(run)
    assert by_time(run) == order
    node.stop()
    node.start()
    run.rename(run := run.with_name("moved"))
    assert by_time(run) == order and times(run)["old"] == 10**18
    # A local directory has the times of its own file system.
    assert store == "file" or times(run) == before


@pytest.mark.parametrize("writable", [[], ["lake"]])
def test_a_directory_without_a_marker_has_the_time_of_its_last_file(
        writable, make_larder, origin, bucket, tmp_path):
    def put(key):
        origin.s3.put_object(Bucket=bucket, Key=key)
        return origin.s3.head_object(Bucket=bucket, Key=key)["LastModified"].timestamp()

    last = put("b/1")
    for key in "c/deep/1", "a/1", "b/2":
        until(lambda key=key, last=last: put(key) > last)
        last = put(key)
    node = make_larder({"lake": f"s3://{bucket}"}, writable=writable, fuse=tmp_path / "mnt")
    node.start()
    assert by_time(node.fuse / "lake") == ["c", "a", "b"]
    assert int((node.fuse / "lake/b").stat().st_mtime) == last


def test_the_time_of_a_directory_from_outside_shows_removals_and_later_files(make_larder, origin, bucket, tmp_path):
    for name in "abc":
        origin.s3.put_object(Bucket=bucket, Key=f"d/{name}")
    node = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    node.start()
    directory = node.fuse / "lake/d"
    for change in (directory / "a").unlink, (directory / "b").unlink, lambda: node.s3.put_object(Bucket="lake", Key="d/e"):
        time.sleep(2.5)
        began = int(time.time())
        change()
        node.stop(), node.start()
        assert directory.stat().st_mtime >= began


def test_a_wide_read_only_tree_needs_no_request_for_its_times(make_larder, origin, bucket, proxy, tmp_path):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda at: origin.s3.put_object(Bucket=bucket, Key=f"t/{at}/x"), range(150)))
    node = make_larder({"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt")
    node.start()
    tree = node.fuse / "lake/t"
    alone = (tree / "7").stat().st_mtime_ns
    os.listdir(tree)
    proxy.reset()
    assert set(times(tree).values()) == {alone}
    subprocess.run(["ls", "-l", tree], check=True, capture_output=True)
    assert proxy.requests() == 0
    subprocess.run(["find", tree, "-mtime", "+1"], check=True, capture_output=True)
    # A listing for each directory, and a HEAD for each file's mode.
    assert proxy.requests() == 150 + 150
