# SPDX-License-Identifier: Apache-2.0
"""A node that names no mount has those of its cluster, whoever is there when it starts."""

from typing import Any

from support.nodes import Cluster, until
from support.stores import mount, serving


def test_a_node_without_mounts_starts_by_itself_and_follows_a_change(origin, bucket, make_cluster):
    body = b"kept" * 10_000
    origin.s3.put_object(Bucket=bucket, Key="kept", Body=body)
    cluster = make_cluster(1)
    second = cluster.add(mounts={})
    assert cluster.read(second, "kept") == body
    first = cluster.nodes[0]
    first.stop()
    second.kill()
    second.start()
    assert cluster.read(second, "kept") == body
    assert (second.state / "mounts").stat().st_mode & 0o777 == 0o600

    # The node that names the mounts comes back with another one, and without the first.
    first.config = first.config.replace('name = "lake"', 'name = "sea"')
    first.start()
    until(lambda: second.cli("ls", "/").stdout == "sea/\n")
    assert second.s3.get_object(Bucket="sea", Key="kept")["Body"].read() == body


def test_a_node_with_mounts_of_its_own_serves_those_of_the_cluster_too(origin, bucket, make_cluster):
    origin.s3.put_object(Bucket=bucket, Key="pond/a", Body=b"rows")
    cluster = make_cluster(1)
    cluster.add({"pond": f"s3://{bucket}/pond"})
    for node in cluster.nodes:
        until(lambda node=node: node.cli("cat", "/pond/a", check=False).stdout == "rows")
        assert node.cli("cat", "/lake/pond/a").stdout == "rows"


def test_others_reach_a_node_by_the_name_it_advertises(make_cluster):
    cluster = make_cluster(2)
    first, second = cluster.nodes
    first.stop()
    first.config = first.config.replace("[cluster]", f'[cluster]\nadvertise = "localhost:{cluster.first}"')
    first.start()
    until(lambda: f"localhost:{cluster.first}" in second.cli("status", "--json").stdout)
    cluster.agree()


def test_a_private_mount_of_a_remote_endpoint_serves_each_node_its_own_store(minio, larder_on, tmp_path):
    """Each node has a proxy that answers for the endpoint, so no name is resolved."""
    def store_of(site: bytes) -> Any:
        def answer(request: Any) -> Any:
            is_listing = "list-type" in request.path
            return 200, {"etag": '"1"'}, b"<ListBucketResult></ListBucketResult>" if is_listing else site
        return serving(answer)

    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(lambda mounts, **options: larder_on(minio, mounts, **options), key, {})
    cluster.more = mount("s3://data", endpoint="http://store.test", addressing="path", shared=False)
    with store_of(b"east") as east, store_of(b"west") as west:
        for proxy in (east, west):
            cluster.options["environment"] = {"HTTP_PROXY": proxy, "NO_PROXY": "127.0.0.1"}
            cluster.add()
        cluster.agree()
        for number in range(20):
            assert [cluster.read(node, str(number)) for node in cluster.nodes] == [b"east", b"west"]
