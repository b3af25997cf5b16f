# SPDX-License-Identifier: Apache-2.0
"""A table is overwritten at the store while its listing is cached. A query reads one version of each
file or fails, and the next query reads the new table."""

import itertools
import time

import pytest
from botocore.exceptions import ClientError
from support.harness import FULL
from support.stores import mount

OLD = b"old\n" * 1_000
NEW = {"longer": b"new\n" * 2_000, "shorter": b"new\n" * 500, "equal": b"new\n" * 1_000,
       "empty": b"", "gone": None}
FILES = 3


def head_then_range(s3, key, length):
    """Hadoop's S3A."""
    head = s3.head_object(Bucket="lake", Key=key)
    if not head["ContentLength"]:
        return b""
    span = f"bytes=0-{head['ContentLength'] - 1}"
    return s3.get_object(Bucket="lake", Key=key, Range=span, IfMatch=head["ETag"])["Body"].read()


def head_then_whole(s3, key, length):
    s3.head_object(Bucket="lake", Key=key)
    return whole(s3, key, length)


def whole(s3, key, length):
    return s3.get_object(Bucket="lake", Key=key)["Body"].read()


def listed_range(s3, key, length):
    if not length:
        return b""
    return s3.get_object(Bucket="lake", Key=key, Range=f"bytes=0-{length - 1}")["Body"].read()


def first_part(s3, key, length):
    return s3.get_object(Bucket="lake", Key=key, PartNumber=1)["Body"].read()


READERS = [head_then_range, head_then_whole, whole, listed_range, first_part]
LISTINGS = [("list_objects_v2", {"Delimiter": "/"}), ("list_objects", {}),
            ("list_objects_v2", {"MaxKeys": 2}), ("list_objects", {"Delimiter": "/", "MaxKeys": 1})]


def plan(s3, table, listing=LISTINGS[0]):
    operation, options = listing
    pages = s3.get_paginator(operation).paginate(Bucket="lake", Prefix=f"{table}/", **options)
    return {entry["Key"]: entry["Size"] for page in pages for entry in page.get("Contents", [])}


def run(s3, files, read):
    """What each task of a query reads; `None` for one that fails three times."""
    results = dict.fromkeys(files)
    for (key, length), _retry in itertools.product(files.items(), range(3)):
        if results[key] is None:
            try:
                results[key] = read(s3, key, length)
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (404, 412), error
            else:
                assert len(results[key]) == length, f"{key} is read by the length of another version"
    return list(results.values())


@pytest.fixture
def write(origin, bucket):
    def write_table(table, content):
        for key in (f"{table}/{at}" for at in range(FILES)):
            if content is None:
                origin.s3.delete_object(Bucket=bucket, Key=key)
            else:
                origin.s3.put_object(Bucket=bucket, Key=key, Body=content)

    return write_table


def start(make_larder, bucket, freshness, **options):
    larder = make_larder({}, config=mount(f"s3://{bucket}", freshness=freshness, writable=True), **options)
    larder.start()
    return larder


@pytest.mark.parametrize("change", ["equal", "gone", *(pytest.param(it, marks=FULL) for it in ("longer", "shorter", "empty"))])
def test_a_stale_plan_fails_and_the_next_query_reads_the_new_table(make_larder, bucket, write, change):
    s3 = start(make_larder, bucket, "10m").s3
    listings = itertools.islice(itertools.cycle(LISTINGS), list(NEW).index(change), None)
    for read, listing in zip(READERS, listings, strict=False):
        table, new = f"{change}-{read.__name__}", NEW[change]
        write(table, OLD)
        plan(s3, table, listing)
        write(table, new)
        stale = plan(s3, table, listing)
        assert list(stale.values()) == [len(OLD)] * FILES, "it is cached"
        assert run(s3, stale, read) == [None] * FILES, table
        expected = [] if new is None else [new] * FILES
        assert run(s3, plan(s3, table, listing), read) == expected, table


@pytest.mark.parametrize("change", ["longer", "gone"])
def test_one_failed_task_renews_the_listings_of_all_partitions(make_larder, bucket, write, change):
    s3, partitions = start(make_larder, bucket, "10m").s3, ["t/a", "t/b", "t/c"]
    for content in OLD, NEW[change]:
        for partition in partitions:
            write(partition, content)
            assert set(plan(s3, partition).values()) == {len(OLD)}
    assert run(s3, {"t/a/0": len(OLD)}, head_then_range) == [None]
    for partition in partitions:
        assert set(run(s3, plan(s3, partition), head_then_range)) == {NEW[change]} - {None}


def test_only_a_listing_or_a_write_through_larder_lifts_the_refusal(make_larder, bucket, write, tmp_path):
    larder = start(make_larder, bucket, "10m", fuse=tmp_path / "mnt")
    write("t", OLD)
    plan(larder.s3, "t")
    write("t", NEW["longer"])
    stale = plan(larder.s3, "t")
    paths = sorted((larder.fuse / "lake/t").iterdir())
    assert [path.read_bytes() for path in paths] == [NEW["longer"]] * FILES
    assert [path.stat().st_size for path in paths] == [len(NEW["longer"])] * FILES
    assert run(larder.s3, stale, head_then_range) == [None] * FILES
    larder.s3.put_object(Bucket="lake", Key="t/0", Body=b"mine")
    assert whole(larder.s3, "t/0", None) == b"mine"


def test_a_plan_is_protected_after_its_listing_has_expired(make_larder, bucket, write):
    s3 = start(make_larder, bucket, "4s").s3
    write("t", OLD)
    plan(s3, "t")
    write("t", NEW["longer"])
    time.sleep(1.1)  # The dates of the files then prove that the listing is stale.
    stale = plan(s3, "t")
    if stale["t/0"] != len(OLD):
        pytest.skip("the listing expired before it was served again")
    time.sleep(4.1)
    assert run(s3, stale, head_then_range) == [None] * FILES
    assert run(s3, plan(s3, "t"), head_then_range) == [NEW["longer"]] * FILES


def test_one_node_lists_and_another_reads(make_cluster, bucket, write):
    cluster = make_cluster(0)
    cluster.more = mount(f"s3://{bucket}", shared=True, freshness="10m")
    nodes = [cluster.add({}).s3 for _ in range(3)]
    cluster.agree()
    for at, (lister, reader, relister) in enumerate(itertools.permutations(nodes)):
        table, new = f"t{at}", NEW["longer" if at % 2 else "shorter"]
        write(table, OLD)
        plan(lister, table)
        head_then_range(reader, f"{table}/0", None)
        write(table, new)
        assert run(reader, plan(lister, table), head_then_range) == [OLD, None, None]
        # The reader still has the old bytes of the first file.
        assert run(reader, plan(relister, table), head_then_range) == [new] * FILES
        assert run(relister, plan(lister, table), whole) == [new] * FILES
