# SPDX-License-Identifier: Apache-2.0
"""What `larder load` leaves in the cache, and what it says about that."""

import json
import os

import pytest


@pytest.mark.parametrize(("count", "length"), [(1, 24 << 20), (24, 1 << 20), (240, 100_000), (400, 60_000)])
def test_a_load_displaces_data_that_was_read_more_often(make_larder, tmp_path, count, length):
    old, new = [f"old/{it}" for it in range(30)], [f"new/{it}" for it in range(count)]
    for key in old + new:
        (path := tmp_path / "store" / key).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(length if key in new else 1 << 20))
        os.utime(path, (0, 0))
    node = make_larder({"lake": f"file://{tmp_path}/store"}, capacity="32MiB")
    node.start()

    def read(keys):
        replies = (node.s3.get_object(Bucket="lake", Key=it) for it in keys)
        return {it["ResponseMetadata"]["HTTPHeaders"]["x-larder-cache"] for it in replies if it["Body"].read()}

    read(old * 3)
    node.cli("load", "/lake/new")
    assert read(new) <= {"hit", "revalidated"}
    assert any(read(old[:16]) <= {"hit", "revalidated"} for _ in range(30)), "loaded data that is no longer read gives way"


def test_a_file_that_a_rule_excludes_does_not_fail_a_load(make_larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="logs/a", Body=b"x")
    node = make_larder({"lake": f"s3://{bucket}"}, config='[[rules]]\npath = "/lake/logs"\ncache = false')
    node.start()
    assert "not cached" in node.cli("load", "/lake").stderr


def test_a_load_counts_the_bytes_that_the_store_has_sent(make_cluster, origin, bucket):
    for at in range(30):
        origin.s3.put_object(Bucket=bucket, Key=f"set/{at}", Body=os.urandom(50_000))
    cluster = make_cluster(1)

    def fetched():
        return json.loads(cluster.nodes[0].cli("load", "/lake/set", "--json").stdout.splitlines()[-1])["bytes_fetched"]

    assert fetched() == 1_500_000
    cluster.add(), cluster.agree()
    assert fetched() == 0
