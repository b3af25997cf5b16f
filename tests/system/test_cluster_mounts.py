# SPDX-License-Identifier: Apache-2.0
"""A node that names no mount has those of its cluster, whoever is there when it starts."""

from nodes import until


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
    assert (second.state / "cluster-mounts.json").stat().st_mode & 0o777 == 0o600

    # The node that names the mounts comes back with another one, and without the first.
    first.config = first.config.replace('name = "lake"', 'name = "sea"')
    first.start()
    until(lambda: second.cli("ls", "/").stdout == "sea/\n")
    assert second.s3.get_object(Bucket="sea", Key="kept")["Body"].read() == body


def test_others_reach_a_node_by_the_name_it_advertises(make_cluster):
    cluster = make_cluster(2)
    first, second = cluster.nodes
    first.stop()
    first.config = first.config.replace("[cluster]", f'[cluster]\nadvertise = "localhost:{cluster.first}"')
    first.start()
    until(lambda: f"localhost:{cluster.first}" in second.cli("status", "--json").stdout)
    cluster.agree()
