# SPDX-License-Identifier: Apache-2.0
"""After a purge that exits with 0, no file of the cache or the state has the bytes or the names."""

import json
import os
import pathlib
import shutil

import pytest
from support.harness import Proxy, until
from support.nodes import Cluster
from support.table_site import Site

BYTES, NAME = b"<record of a person>", "jane-doe"
SMALL, LARGE = BYTES * 9, BYTES * 20_000
PURGED = "/lake/people"
MARKS = (BYTES, NAME.encode(), b"people")


def traces(node, marks=MARKS):
    """Each file whose raw bytes or name has a mark. The register keeps the purged path itself."""
    found = set()
    for top in (node.cache, node.state):
        for file in top.rglob("*"):
            seen = os.fsencode(file.relative_to(top)) + (data(file) if file.is_file() else b"")
            found.update((str(file.relative_to(node.directory)), mark) for mark in marks if mark in seen)
    return found - {("state/register", b"people")}


def data(file):
    """All of a file but its holes."""
    parts, end = [], 0
    try:
        with open(file, "rb") as opened:
            while True:
                start = os.lseek(opened.fileno(), end, os.SEEK_DATA)
                end = os.lseek(opened.fileno(), start, os.SEEK_HOLE)
                parts.append(os.pread(opened.fileno(), end - start, start))
    except OSError:  # behind the last data, or the file has gone
        return b"".join(parts)


def places(node, mark):
    return {pathlib.Path(file).parts[1] for file, _ in traces(node, [mark])}


def read(node, key, bucket="lake", **more):
    return node.s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()


@pytest.fixture
def people(minio):
    """A versioned bucket with a small and a large file to be purged, and two others."""
    bucket = minio.bucket()
    minio.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    bodies = {f"people/{NAME}/small": SMALL, f"people/{NAME}/large": LARGE, "other/small": bytes(180),
              "other/large": bytes(400_000)}
    for key, body in bodies.items():
        minio.s3.put_object(Bucket=bucket, Key=key, Body=body)
    return bucket


def warm(node):
    for key in (f"people/{NAME}/small", f"people/{NAME}/large", "other/small", "other/large"):
        read(node, key)
    until(lambda: places(node, BYTES) == {"pages", "slabs"} and "meta" in places(node, NAME.encode()))


def begin_upload(node, key):
    upload = {"Bucket": "lake", "Key": key}
    upload["UploadId"] = node.s3.create_multipart_upload(**upload)["UploadId"]
    etag = node.s3.upload_part(**upload, PartNumber=1, Body=LARGE)["ETag"]
    return {**upload, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}


def test_nothing_stays_after_every_kind_of_read_and_write(larder_on, minio, people, tmp_path):
    (tmp_path / "backup").mkdir()
    # As a flag, this URI would be among the settings that the state directory remembers.
    part = f'[[mount]]\nname = "part"\nuri = "s3://{people}/people"'
    node = larder_on(minio, {"lake": f"s3://{people}"}, writable=["lake"], fuse=tmp_path / "mnt", config=part)
    node.start()
    home, mounted = f"people/{NAME}", node.fuse / "lake/people" / NAME
    warm(node)
    version = minio.s3.head_object(Bucket=people, Key=f"{home}/large")["VersionId"]
    node.cli("snapshot", "create", "lake", "plain")
    node.cli("snapshot", "create", "lake", "kept", "--keep")
    for name, body in [("small", SMALL * 2), ("large", LARGE * 2)]:
        node.s3.put_object(Bucket="lake", Key=f"{home}/{name}", Body=body)
        assert read(node, f"{NAME}/{name}", "part") == (mounted / name).read_bytes() == body
        node.cli("cat", f"/lake@kept/{home}/{name}")
        (mounted / f"draft-{name}").write_bytes(body)
        (mounted / f"draft-{name}").rename(mounted / f"saved-{name}")
    assert read(node, f"{home}/large", VersionId=version) == LARGE
    assert not (mounted / "absent").exists() and len(os.listdir(mounted)) == 4
    node.s3.complete_multipart_upload(**begin_upload(node, f"{home}/completed"))
    still_open = begin_upload(node, f"{home}/open")
    node.cli("--json", "sync", "/lake/", f"file://{tmp_path}/backup/")
    node.cli("load", "/lake/people/")
    node.cli("load", "/lake/other/")
    node.cli("rm", f"/lake/{home}/small")
    node.stop()
    assert places(node, NAME.encode()) == {"meta", "jobs", "history"}
    node.start()
    begun_since = begin_upload(node, f"{home}/open too")

    done = node.cli("purge", PURGED, check=False)
    assert not traces(node)
    assert done.returncode == 1 and "lake@kept" in done.stderr and "lake@plain" not in done.stderr
    assert "lake@kept" in node.cli("purge", PURGED, "--ignore-snapshots").stderr
    assert not node.cli("purge", "/lake/peop").stderr

    # What is left works on, and leads to no trace later.
    before = node.metric("larder_read_bytes_total", source="store")
    assert read(node, "other/large") == bytes(400_000) and read(node, "other/small") == bytes(180)
    assert node.metric("larder_read_bytes_total", source="store") == before
    jobs = node.cli("--json", "jobs").stdout.splitlines()
    assert [json.loads(it)["work"] for it in jobs] == [
        {"snapshot": {"path": "/lake/", "name": "plain", "keep": False}},
        {"snapshot": {"path": "/lake/", "name": "kept", "keep": True}},
        {"load": {"path": "/lake/other/"}},
    ]
    node.stop()
    assert not traces(node)
    node.start()
    for upload in (still_open, begun_since):
        node.s3.complete_multipart_upload(**upload)
        assert read(node, upload["Key"]) == LARGE


def test_read_ahead_brings_nothing_back_behind_a_purge(larder_on, minio, people, tmp_path):
    minio.s3.put_object(Bucket=people, Key=f"people/{NAME}/long", Body=LARGE * 40)
    proxy = Proxy(minio.url, tmp_path / "requests.log")
    try:
        node = larder_on(minio, {"lake": f"s3://{people}"}, environment={"AWS_ENDPOINT_URL": proxy.url})
        node.start()
        proxy.faults({"match": {"path_contains": "long", "nth": 3}, "action": {"delay": {"ms": 400}}})
        for at in range(4):
            read(node, f"people/{NAME}/long", Range=f"bytes={at << 20}-{((at + 1) << 20) - 1}")
        node.cli("purge", PURGED)
        assert not traces(node)
        node.stop()
        assert not traces(node)
    finally:
        proxy.stop()


@pytest.mark.parametrize("event", ["renamed mount", "lost metadata", "crash"])
def test_pages_that_no_status_leads_to_go_too(larder_on, minio, people, event):
    node = larder_on(minio, {"lake": f"s3://{people}"}, writable=["lake"])
    node.start()
    warm(node)
    if event == "crash":
        node.s3.put_object(Bucket="lake", Key=f"people/{NAME}/last", Body=LARGE)
        node.s3.put_object(Bucket="lake", Key=f"people/{NAME}/last-small", Body=SMALL)
        node.kill()
    node.stop()
    if event == "renamed mount":
        node.mounts, node.writable = {"pond": f"s3://{people}"}, []
    if event == "lost metadata":
        (node.state / "meta/condemned").touch()
    node.start()
    node.cli("purge", f"/{next(iter(node.mounts))}/people")
    assert not traces(node)


def test_what_only_this_node_has_fails_the_purge_until_it_is_removed(larder_on, minio, people, tmp_path):
    (tmp_path / "disk").mkdir()
    mounts = {"lake": f"file://{tmp_path}/disk"}
    node = larder_on(minio, mounts, writable=["lake"], fuse=tmp_path / "mnt")
    node.start()
    (node.fuse / "lake/people").mkdir()
    descriptor = os.open(node.fuse / f"lake/people/{NAME}", os.O_WRONLY | os.O_CREAT)
    os.write(descriptor, LARGE)
    node.kill()
    with pytest.raises(OSError):
        os.close(descriptor)
    node.start()
    upload = begin_upload(node, f"people/{NAME}-upload")
    done = node.cli("purge", PURGED, check=False)
    assert done.returncode == 1
    assert [line.split(" not purged: ")[1] for line in done.stdout.splitlines()[2:]] == [
        f"{PURGED}/{NAME}", f"{PURGED}/{NAME}-upload"]
    node.s3.abort_multipart_upload(Bucket="lake", Key=upload["Key"], UploadId=upload["UploadId"])
    (kept,) = (node.state / "staging/kept").glob("*/*")
    kept.unlink()
    node.cli("purge", PURGED)
    assert not traces(node)


def test_every_node_is_clean_and_one_that_knows_no_peer_does_not_report_success(larder_on, minio, people, tmp_path):
    (tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    make = lambda mounts, **options: larder_on(minio, mounts, **options)
    cluster = Cluster(make, tmp_path / "key", {"lake": f"s3://{people}"})
    first, _, third = cluster.add(), cluster.add(), cluster.add()
    cluster.agree()
    first.cli("load", f"{PURGED}/{NAME}/")
    for node in cluster.nodes:
        warm(node)
    third.stop()
    assert first.cli("purge", PURGED, check=False).returncode == 1
    assert [bool(traces(node)) for node in cluster.nodes] == [False, False, True]
    third.start()
    assert not traces(third)
    cluster.agree()
    for node in cluster.nodes:
        node.stop()
        assert not traces(node)

    shutil.rmtree(first.state)
    first.start()
    done = first.cli("purge", PURGED, check=False)
    assert done.returncode == 1 and "has never seen one" in done.stdout


@pytest.mark.parametrize("count", [1, 2])
def test_a_renamed_file_is_purged_under_its_last_name(larder_on, minio, tmp_path, count):
    site = Site(minio, larder_on, tmp_path)
    # Enough files that each node of a cluster fetches some for the other.
    for number in range(8):
        site.put(f"incoming/{number}", LARGE)
        site.put(f"other/{number}", bytes(400_000))
    try:
        nodes = site.cluster() if count == 2 else [site.node()]
        lake = nodes[0].fuse / "lake"
        for file in [*(lake / "incoming").iterdir(), *(lake / "other").iterdir()]:
            file.read_bytes()
        until(lambda: any(traces(node, [BYTES]) for node in nodes))
        (lake / "incoming").rename(lake / "checked")
        nodes[-1].cli("mv", "-r", "/lake/checked", PURGED)
        nodes[0].cli("rm", "-r", PURGED)
        nodes[0].cli("purge", PURGED)
        assert [traces(node, [BYTES]) for node in nodes] == [set()] * count
        site.proxy.reset()
        for number in range(8):
            assert read(nodes[-1], f"other/{number}") == bytes(400_000)
        assert site.proxy.bytes() < 400_000, "what was not removed stays cached"
    finally:
        site.proxy.stop()
