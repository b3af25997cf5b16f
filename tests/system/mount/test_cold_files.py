# SPDX-License-Identifier: Apache-2.0
"""On the mount, a cold file's metadata and content come from one request."""

import concurrent.futures
import json
import os
import random
import subprocess
import time

import pytest
from support.harness import call, until
from support.idle import until_idle
from support.table_site import Site

FILES = {f"train/{at:03}": bytes([at]) * (100 << 10) for at in range(60)}


@pytest.fixture
def site(minio, larder_on, tmp_path):
    made = Site(minio, larder_on, tmp_path)
    for key, content in FILES.items():
        minio.s3.put_object(Bucket=made.bucket, Key=key, Body=content, Metadata={"mode": "0100640"})
    yield made
    made.proxy.stop()


def epoch(site, lake, keys, threads=1):
    """Returns the number of requests that reading `keys` costs."""
    site.proxy.reset()
    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        assert list(pool.map(lambda key: (lake / key).read_bytes(), keys)) == [FILES[key] for key in keys]
    return site.proxy.requests()


@pytest.mark.parametrize(("is_shuffled", "threads"), [(True, 1), (True, 4), (False, 1)])
def test_an_epoch_costs_one_request_for_each_file(site, is_shuffled, threads):
    lake = site.node().fuse / "lake"
    keys = random.Random(7).sample(list(FILES), len(FILES)) if is_shuffled else list(FILES)
    os.listdir(lake / "train")
    site.proxy.delay(delay_ms=5)
    cold = epoch(site, lake, keys, threads)
    # Read-ahead of the next files can race with their lookups.
    assert len(FILES) <= cold <= (1 if is_shuffled else 1.2) * len(FILES)
    assert epoch(site, lake, keys, threads) == 0
    assert {(lake / key).stat().st_mode for key in keys} == {0o100640}


@pytest.mark.parametrize("size", [100, 20_000, 2 << 20])
def test_a_first_epoch_on_a_read_only_mount_gets_the_modes_with_the_content(site, size):
    files = {f"set/{folder}/{at}": os.urandom(size) for folder in range(4 if size < 1 << 20 else 1) for at in range(30)}
    for key, content in files.items():
        site.server.s3.put_object(Bucket=site.bucket, Key=key, Body=content, Metadata={"mode": "0100640"})
    # A prefetch that starts at the same instant as a read repeats its request.
    rule = '[[rules]]\npath = "/lake"\nprefetch = false\n'
    node = site.node(settings=rule, writable=False)
    lake = node.fuse / "lake"
    os.listdir(lake), until_idle(node), site.proxy.reset()
    keys = [os.path.relpath(f"{top}/{name}", lake) for top, _, names in os.walk(lake / "set") for name in names]
    random.Random(7).shuffle(keys)
    # Larder learns how files are read from their release, which the kernel sends after `close` has returned.
    (lake / keys[0]).read_bytes()
    os.statvfs(lake), until_idle(node)
    assert {key: (lake / key).read_bytes() for key in keys} == files
    assert {(lake / key).stat().st_mode for key in keys} == {0o100640}
    assert site.proxy.requests() < 1.2 * len(files), site.proxy.stats()


def test_read_ahead_joins_a_lookup_that_is_in_flight(site):
    lake = site.node().fuse / "lake"
    os.listdir(lake / "train")
    site.proxy.faults({"match": {"method": "GET", "path_contains": "/train/012"}, "action": {"delay": {"ms": 2_000}}})
    with subprocess.Popen(["cat", lake / "train/012"], stdout=subprocess.DEVNULL):
        until(lambda: json.loads(call(f"{site.proxy.control}/faults"))[0]["fired"])
        epoch(site, lake, list(FILES)[:12])
    assert json.loads(call(f"{site.proxy.control}/faults"))[0]["fired"] == 1


def test_expired_metadata_costs_no_second_request(site):
    lake = site.node(freshness="1s").fuse / "lake"
    os.listdir(lake / "train")
    site.put("train/031", b"changed")
    time.sleep(1.1)
    assert (lake / "train/031").read_bytes() == b"changed"
    assert epoch(site, lake, ["train/020", "train/010"]) <= 3, "the directory may be looked up again"


def test_a_file_that_was_replaced_since_its_lookup_is_read_without_an_extra_request(site):
    old = {name: os.urandom(4 << 20) for name in ("large/replaced", "large/kept")}
    for key, content in old.items():
        site.put(key, content)
    node = site.node(settings='[[rules]]\npath = "/lake"\nprefetch = false\n')
    lake = node.fuse / "lake"
    assert [it.stat().st_size for it in os.scandir(lake / "large")] == [4 << 20] * 2
    site.put("large/replaced", new := os.urandom(5 << 20))
    # Metadata is trusted for a second.
    time.sleep(1.1)
    assert (lake / "large/replaced").read_bytes() == new
    until_idle(node), site.proxy.reset()
    assert (lake / "large/kept").read_bytes() == old["large/kept"]
    assert site.proxy.requests() == 1, site.proxy.stats()


def test_a_program_that_only_stats_fetches_few_files(site):
    lake = site.node().fuse / "lake"
    assert {it.stat().st_mode for it in os.scandir(lake / "train")} == {0o100640}
    assert site.proxy.bytes() < 9 * (100 << 10)


def test_a_file_that_cannot_be_read_has_metadata(site):
    lake = site.node().fuse / "lake"
    archived = {"status": {"code": 403, "body": "<Error><Code>InvalidObjectState</Code></Error>"}}
    site.proxy.faults({"match": {"method": "GET", "path_contains": "/train/007"}, "action": archived})
    assert (lake / "train/007").stat().st_mode == 0o100640
    with pytest.raises(PermissionError):
        (lake / "train/007").read_bytes()


def test_a_tree_is_unpacked_with_one_request_for_each_file(site):
    (tree := site.node().fuse / "lake/tree").mkdir()
    for at in range(80):
        if at == 20:
            site.proxy.reset()
        with open(tree / str(at), "xb") as file:
            file.write(b"ours")
    # The directory's time is saved once a second.
    assert site.proxy.requests() < 1.6 * 60
    site.put("tree/taken", b"theirs")
    with pytest.raises(FileExistsError), open(tree / "taken", "xb") as file:
        file.write(b"ours")
    assert site.content("tree/taken") == b"theirs"


@pytest.mark.skipif(os.geteuid() != 0, reason="Larder must be allowed to trace rm")
def test_a_cold_tree_is_removed_with_one_request_for_each_file(site):
    lake = site.node().fuse / "lake"
    site.proxy.reset()
    subprocess.run(["rm", "-rf", lake / "train"], check=True)
    assert site.keys() == [] and site.proxy.requests() < 1.6 * len(FILES)


def test_a_small_file_that_is_opened_again_stays_readable_when_it_is_gone(site):
    node = site.node()
    site.put("small", b"old")
    assert (node.fuse / "lake/small").read_bytes() == b"old"
    with open(node.fuse / "lake/small", "rb") as file:
        node.cli("free", "/lake/small")
        node.s3.put_object(Bucket="lake", Key="small", Body=b"newer")
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert file.read() == b"old"


def test_a_change_of_a_new_directory_and_a_symbolic_link_each_wait_for_one_request(site):
    lake = site.node().fuse / "lake"
    # The first changes also probe the store.
    (lake / "first").mkdir()
    (lake / "first/link").symlink_to("target")
    before = len(site.proxy.log.read_text().splitlines())
    (lake / "second").mkdir()
    os.utime(lake / "second", (1e9, 1e9))
    (lake / "second").chmod(0o700)
    (lake / "link").symlink_to("second")
    requests = map(json.loads, site.proxy.log.read_text().splitlines()[before:])
    methods = [it["method"] for it in requests if it["path"].endswith(("/second/", "/link"))]
    assert methods == ["PUT"] * 4
