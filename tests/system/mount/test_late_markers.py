# SPDX-License-Identifier: Apache-2.0
"""A directory without a marker stays when the mount removes its last entry, and never returns."""

import contextlib
import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from botocore.exceptions import ClientError
from support.harness import call
from support.idle import until_idle
from support.proxied_lake import ProxiedLake, error_of


@pytest.fixture
def lake(minio, larder_on, tmp_path):
    made = ProxiedLake(minio, larder_on, tmp_path)
    yield made
    made.proxy.stop()


def remove_below(s3, bucket, prefix):
    for entry in s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", []):
        s3.delete_object(Bucket=bucket, Key=entry["Key"])


def test_a_removed_directory_does_not_return(lake):
    larder = lake.larder
    routes = {
        "rm": lambda name: larder.cli("rm", "-r", f"/lake/{name}"),
        "mv": lambda name: larder.cli("mv", "-r", f"/lake/{name}/", f"/lake/moved/{name}/"),
        "s3": lambda name: remove_below(larder.s3, "lake", f"{name}/"),
        "store": lambda name: remove_below(lake.server.s3, lake.bucket, f"{name}/"),
    }
    changes = {
        "unlink": lambda it: (it / "a").unlink(),
        "rename": lambda it: (it / "a").rename(it / "c"),
        "empty": lambda it: [(it / name).unlink() for name in "ab"],
        "touch": os.utime,
    }
    for key in (f"{route}-{change}/{name}" for route in routes for change in changes for name in "ab"):
        lake.put(key, b"data")
    larder.start()
    for route, remove in routes.items():
        for name, change in changes.items():
            change(lake.root / f"{route}-{name}")
            remove(f"{route}-{name}")
    until_idle(larder)
    assert {it.partition("/")[0] for it in lake.keys("")} == {"moved"}


def test_a_late_time_does_not_fail_the_move_of_its_directory(lake):
    lake.put("old/", b"")
    lake.larder.start()
    lake.proxy.faults({"match": {"method": "HEAD", "path_contains": "/old/"}, "action": {"delay": {"ms": 1500}}})
    marker, checks = {"Bucket": lake.bucket, "Key": "old/"}, 0
    with ThreadPoolExecutor() as pool:
        move = pool.submit(lake.larder.cli, "mv", "-r", "/lake/old/", "/lake/new/")
        # Before each check of the marker, it gets a later second, by the request that a mount sends.
        while not wait([move], timeout=1.1).done:
            if checks < (checks := json.loads(call(f"{lake.proxy.control}/faults"))[0]["fired"]):
                with contextlib.suppress(ClientError):
                    lake.server.s3.copy_object(**marker, CopySource=marker, MetadataDirective="REPLACE")
        move.result()
    assert lake.keys("") == ["new/old/"]


def test_a_late_time_brings_no_parent_back_in_a_directory_store(make_larder, tmp_path):
    store = tmp_path / "store"
    (store / "top/sub").mkdir(parents=True)
    larder = make_larder({"lake": f"file://{store}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    (tmp_path / "mnt/lake/top/sub/file").write_text("new")
    shutil.rmtree(store / "top")
    until_idle(larder)
    assert not (store / "top").exists()


def test_a_directory_has_its_marker_before_its_last_entry_goes(lake):
    for key in "unlink/a", "edited/a", "rename/a", "rmdir/sub/", "tree/sub/a":
        lake.put(key, b"")
    lake.larder.start()
    script = "rm unlink/a; exec 3>>edited/a; /bin/echo >&3; rm edited/a; mv rename/a a; rmdir rmdir/sub; mv tree/sub sub"
    subprocess.run(["sh", "-ec", script], cwd=lake.root, check=True)
    lake.larder.kill()
    assert lake.keys() == ["a", "edited/", "rename/", "rmdir/", "sub/a", "tree/", "unlink/"]


def test_a_refused_marker_keeps_the_last_entry_only_if_the_refusal_may_pass(lake):
    lake.put("d/a", b"data")
    lake.larder.start()
    lake.refuse(503)
    assert error_of(os.unlink, lake.root / "d/a") in ("EIO", "EBUSY") and lake.keys() == ["d/a"]
    lake.refuse(403)
    shutil.rmtree(lake.root / "d")
    assert lake.keys() == []


def test_a_local_directory_stays_when_it_is_emptied_and_does_not_return(minio, larder_on, tmp_path):
    (files := tmp_path / "files").mkdir()
    larder = larder_on(minio, {"lake": f"file://{files}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    # A directory that Larder has made for a key goes with its last key.
    for key in "emptied/a", "removed/a", "removed/b":
        larder.s3.put_object(Bucket="lake", Key=key, Body=b"data")
    for name in "emptied", "removed":
        (larder.fuse / "lake" / name / "a").unlink()
    shutil.rmtree(files / "removed")
    assert os.listdir(files) == ["emptied"]
    until_idle(larder)
    assert os.listdir(files) == ["emptied"]
