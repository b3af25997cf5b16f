# SPDX-License-Identifier: Apache-2.0
"""The volumes of claims, in a directory and in a bucket. test_kubernetes.py adds the real provisioner."""

import contextlib
import os

import grpc
import pytest
from support.csi import Node, field, refusal
from support.harness import until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root for bind mounts")


@pytest.fixture(params=["directory", "bucket", "versioned bucket"])
def node(request, tmp_path, minio):
    """`stored()` returns the names of the store's files and volumes."""
    if request.param == "directory":
        made = Node(tmp_path)
        made.stored = lambda: sorted(str(it.relative_to(made.store)) for it in made.store.rglob("*") if it.is_file() or "pvc" in it.name)
    else:
        bucket = minio.bucket()
        if request.param == "versioned bucket":
            minio.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        made = Node(tmp_path, f"s3://{bucket}", {"AWS_ENDPOINT_URL": minio.url, **minio.environment()})
        made.stored = lambda: sorted(it["Key"].rstrip("/") for it in minio.s3.list_objects_v2(Bucket=bucket).get("Contents", []))
    with contextlib.closing(made):
        made.start()
        yield made


def is_deleted(node, volume):
    try:
        node.delete_volume(volume)
    except grpc.RpcError as error:
        assert "is still being removed" in error.details()
        return False
    return True


def test_a_claim_gets_a_directory_that_reports_its_use_and_goes_with_it(node):
    volume, neighbour = node.create_volume("pvc-1"), node.create_volume("pvc-10")
    assert volume == node.create_volume("pvc-1") == "/lake/shared/team/pvc-1"
    data, other = node.publish("a", "ana", volume), node.publish("b", "ana", neighbour)
    assert os.listdir(data) == [] and node.usage(neighbour, "b") == [1000, 1000, 0]
    (other / "kept").write_text("kept")
    (data / "deep/empty").mkdir(parents=True)
    (data / "deep/file").write_bytes(bytes(1200))
    (data / ".hidden").write_bytes(bytes(34))
    assert node.usage(volume, "a") == [0, 1000, 1234]
    # In a directory, a key needs rights to the whole mount to make a link.
    in_store = node.store / "shared/team/pvc-1"
    ((in_store if in_store.exists() else data) / "link").symlink_to("../pvc-10")
    assert node.usage("static", "a") is None
    node.unpublish("a")
    assert "NOT_FOUND" in refusal(node.usage, volume, "a")

    node.server.stop()
    assert "UNAVAILABLE" in refusal(node.delete_volume, volume)
    node.server.start()
    until(lambda: is_deleted(node, volume))
    node.delete_volume(volume)
    assert node.stored() == ["shared/.volumes/team/pvc-10", "shared/team/pvc-10", "shared/team/pvc-10/kept"]
    assert len(node.server.cli("jobs", "--json").stdout.splitlines()) == 1
    node.delete_volume(node.create_volume("pvc-unused"))
    assert len(node.stored()) == 3


def test_the_driver_neither_adopts_nor_deletes_what_it_has_not_created(node):
    node.server.s3.put_object(Bucket="lake", Key="shared/team/pvc-1/precious", Body=b"x")
    node.create_volume("pvc-2")
    before = node.stored()
    assert "did not create" in refusal(node.create_volume, "pvc-1")
    for volume in ["/lake/shared/team/pvc-1", "/lake/shared/team", "/lake/shared", "/lake", "/", "static", "/lake/shared/team/pvc-2/..",
                   "/lake/shared/.volumes/team"]:
        node.delete_volume(volume)
    assert "gone" in refusal(node.delete_volume, "/gone/shared/team/pvc-2")
    for name, options, expected in [
        ("pvc-2", {"capacity": 2000}, "ALREADY_EXISTS"), ("..", {}, "INVALID_ARGUMENT"), ("a/b", {}, "INVALID_ARGUMENT"),
        ("pvc-3", {"namespace": ".volumes"}, "INVALID_ARGUMENT"), ("pvc-3", {"path": "lake"}, "StorageClass's parameters"),
        ("pvc-3", {"path": "/typo/a"}, "typo"), ("pvc-3", {"pth": "/lake"}, '"pth"'), ("pvc-3", {"more": field(6, b"")}, "dataSource"),
        ("pvc-3", {"more": field(3, field(1, b""))}, "block volumes"),
    ]:
        assert expected in refusal(node.create_volume, name, **options)
    assert node.stored() == before
