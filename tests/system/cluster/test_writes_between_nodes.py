# SPDX-License-Identifier: Apache-2.0
"""S3 writes against the renames and the conditional writes of other nodes, on stores that ignore conditions."""

import collections
import contextlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from support.harness import WAIT_S
from support.machines import Machines
from support.nodes import Cluster, others, until, wait_for_registration
from support.relay import Relay
from support.servers import Lake
from support.stores import mount

ROUTES = ["put", "copy", "parts"]


@pytest.fixture
def lake(minio, larder_on):
    return Lake(minio, larder_on)


@pytest.fixture
def relay(minio):
    with Relay(minio) as running:
        yield running


@pytest.fixture
def cluster(lake, relay, larder_on, tmp_path):
    """Has no nodes yet."""
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    return Cluster(lambda *it, **options: larder_on(relay, *it, **options), key, {"lake": f"s3://{lake.bucket}"}, writable=["lake"])


@contextlib.contextmanager
def two_machines(lake, tmp_path):
    with Machines(2) as machines, Relay(lake.server, [machines.bridge_address]) as relay:
        environment = {**lake.server.environment(), "AWS_ENDPOINT_URL": f"http://{machines.bridge_address}:{relay.port}"}
        settings = mount(f"s3://{lake.bucket}", shared=True, writable=True)
        with machines.cluster(tmp_path, settings, environment, has_fuse=True) as nodes:
            yield machines, relay, nodes


def is_acknowledged(node, route, key, **condition):
    """Writes the content of the object `source`, which is "new"."""
    s3, place = node.s3, {"Bucket": "lake", "Key": key}
    with contextlib.suppress(ClientError):
        if route == "put":
            s3.put_object(**place, Body=b"new", **condition)
        elif route == "copy":
            s3.copy_object(**place, CopySource="lake/source", **condition)
        else:
            place["UploadId"] = s3.create_multipart_upload(**place)["UploadId"]
            part = {"PartNumber": 1, "ETag": s3.upload_part(**place, PartNumber=1, Body=b"new")["ETag"]}
            s3.complete_multipart_upload(**place, MultipartUpload={"Parts": [part]}, **condition)
        return True
    return False


def write_during_renames(lake, relay, rename, writer):
    """Has each route write `ROUTE/a` between the last check of that file's rename and its removal."""
    is_removing, is_written = ({f"{it}/a": threading.Event() for it in ROUTES} for _ in range(2))

    def intercept(request):
        if request.key not in is_removing:
            return None
        if request.command == "DELETE" and not is_removing[request.key].is_set():
            is_removing[request.key].set()
            # The write does not come while a barrier holds it back.
            is_written[request.key].wait(3)
        reply = request.forward()
        if request.command in ("PUT", "POST") and not {"uploads", "partNumber"} & request.query.keys():
            is_written[request.key].set()
        return reply

    def race(route):
        renamed = pool.submit(rename, f"{route}/a", f"{route}/b")
        assert is_removing[f"{route}/a"].wait(WAIT_S)
        acknowledged = is_acknowledged(writer, route, f"{route}/a")
        renamed.result(WAIT_S)
        # Clients repeat a write that has failed.
        return acknowledged or is_acknowledged(writer, route, f"{route}/a")

    lake.put("source", b"new")
    relay.intercept = intercept
    with ThreadPoolExecutor(2 * len(ROUTES)) as pool:
        acknowledged = dict(zip(ROUTES, pool.map(race, ROUTES), strict=True))
    assert all(acknowledged.values())
    for route in ROUTES:
        assert lake.stored(f"{route}/") == {"a": b"new", "b": b"old"}, route


def test_a_write_through_a_node_that_is_cut_off_survives_a_rename(lake, tmp_path):
    for route in ROUTES:
        lake.put(f"{route}/a", b"old")
    with two_machines(lake, tmp_path) as (machines, relay, (one, two)):
        machines.cut(0, 1), machines.cut(1, 0)
        write_during_renames(lake, relay, lambda *names: os.rename(*(one.fuse / "lake" / it for it in names)), two)
        assert lake.keys(".snapshots-of-larder/locks/"), "the witness has decided"
        machines.heal()
        until(lambda: not lake.keys(".snapshots-of-larder/"))


def test_a_write_through_a_node_that_gets_no_barrier_survives_a_move(lake, relay, cluster):
    for route in ROUTES:
        lake.put(f"{route}/a", b"old")
    one, two, *_ = nodes = [cluster.add() for _ in range(5)]
    cluster.agree(), wait_for_registration(nodes)
    write_during_renames(lake, relay, lambda *names: one.cli("mv", *(f"/lake/{it}" for it in names)), two)


def ignore_conditions(relay):
    """The store lacks conditions. A write below `table/` waits a moment for its rival, which may pass its check meanwhile."""
    meetings = collections.defaultdict(lambda: threading.Barrier(2))

    def intercept(request):
        is_commit = request.command in ("PUT", "POST") and not {"uploads", "partNumber"} & request.query.keys()
        if is_commit and request.key.startswith("table/"):
            with contextlib.suppress(threading.BrokenBarrierError):
                meetings[request.key].wait(0.5)
        for header in "If-Match", "If-None-Match":
            if is_commit and header in request.headers:
                return 501, {}, f"<Error><Code>NotImplemented</Code><Header>{header}</Header></Error>".encode()
        return None

    relay.intercept = intercept


def test_of_two_conditional_writes_through_two_nodes_one_wins(lake, relay, cluster):
    def winners(route, key, **condition):
        return sum(pool.map(lambda node: is_acknowledged(node, route, key, **condition), nodes))

    ignore_conditions(relay), lake.put("source", b"new")
    nodes = [cluster.add(), cluster.add()]
    cluster.agree()
    with ThreadPoolExecutor() as pool:
        for route in ROUTES:
            assert winners(route, f"table/{route}.json", IfNoneMatch="*") == 1, route
            version = lake.put(f"table/{route}.head", b"old")["ETag"]
            assert winners(route, f"table/{route}.head", IfMatch=version) == 1, route


def test_without_conditions_at_the_store_only_a_majority_commits(lake, relay, cluster):
    ignore_conditions(relay)
    one, two, three = (cluster.add() for _ in range(3))
    cluster.agree(), three.stop()
    assert is_acknowledged(one, "put", "first", IfNoneMatch="*")
    two.stop(), until(lambda: "ok" not in others(one))
    until(lambda: not is_acknowledged(one, "put", f"next-{len(lake.keys())}", IfNoneMatch="*"))
    with pytest.raises(ClientError, match="no majority"):
        one.s3.put_object(Bucket="lake", Key="last", Body=b"new", IfNoneMatch="*")
    assert is_acknowledged(one, "put", "last")
