# SPDX-License-Identifier: Apache-2.0
"""Whoever can read a commit can open the files that it names, and other absences stay cached."""

import contextlib
import os

import pytest
from botocore.exceptions import ClientError
from support.stores import mount
from support.table_site import Site


@pytest.fixture
def site(minio, larder_on, tmp_path):
    made = Site(minio, larder_on, tmp_path)
    for key in ["t/_delta_log/0.json", "t/part-0"]:
        made.put(key, b"0")
    yield made
    made.proxy.stop()


def over_s3(node, key):
    try:
        return node.s3.get_object(Bucket="lake", Key=key)["Body"].read()
    except ClientError:
        return None


def on_mount(node, key):
    try:
        return (node.fuse / "lake" / key).read_bytes()
    except FileNotFoundError:
        return None


def check_commits(put, committed, opened, caching=(on_mount,)):
    """Reads each commit through `committed`, and the file that it names through `opened`. The readers in `caching` cache absences."""
    cases = [(over_s3, on_mount, "t/part-1"), (over_s3, over_s3, "t/part-2"), (over_s3, on_mount, "t/day=3/part"),
             (on_mount, over_s3, "t/part-4"), (on_mount, on_mount, "t/part-5")]
    for at in range(len(cases)):
        put(f"log-{at}/first", b"0")
    for at, (read_commit, read_part, part) in enumerate(cases):
        assert [read_part(opened, part) for _ in range(2)] == [None, None]
        put(part, b"rows")
        put(f"log-{at}/commit", part.encode())
        assert read_part(opened, part) == (None if read_part in caching else b"rows")
        assert read_commit(committed, f"log-{at}/commit") == part.encode()
        assert read_part(opened, part) == b"rows", part


@pytest.mark.parametrize("settings", [{"writable": False, "freshness": "immutable"}, {}])
def test_a_commit_outdates_absences(site, settings):
    node = site.node(**settings)
    check_commits(site.put, node, node, (on_mount, over_s3) if settings else (on_mount,))


def test_a_writer_that_checks_a_name_finds_a_file_that_was_just_written_at_the_store(site):
    def head(node, key):
        with contextlib.suppress(ClientError):
            return node.s3.head_object(Bucket="lake", Key=key)

    def command(verb):
        return lambda node, key: node.cli(verb, f"/lake/{key}", check=False).returncode == 0

    for node_number, node in enumerate(site.cluster()):
        for number, exists in enumerate([head, over_s3, command("stat"), command("cat")]):
            key = f"checked/{node_number}-{number}"
            assert not exists(node, key)
            site.put(key, b"theirs")
            assert exists(node, key), key


def test_a_commit_outdates_the_absences_of_other_nodes(site):
    check_commits(site.put, *site.cluster())


def test_a_backdated_commit_in_a_directory(minio, larder_on, tmp_path):
    disk = tmp_path / "disk"

    def put(key, content):
        (disk / key.rpartition("/")[0]).mkdir(parents=True, exist_ok=True)
        (disk / key).write_bytes(content)
        os.utime(disk / key, (1e9, 1e9))

    (disk / "t").mkdir(parents=True)
    (disk / "t/recent").write_text("0")
    node = larder_on(minio, {}, config=mount(f"file://{disk}"), fuse=tmp_path / "mnt")
    node.start()
    check_commits(put, node, node)


def test_absences_stay_cached_on_a_busy_mount(site):
    node = site.node()
    lake = node.fuse / "lake"
    (lake / "own").mkdir()

    def listings_for(work):
        """The listings of `t/` that imports from it cost while `work` goes on."""
        before = len(site.proxy.log.read_text().splitlines())
        for at in range(10):
            work(at)
            assert not any((lake / f"t/missing-{at}-{name}").exists() for name in range(5))
        requests = site.proxy.log.read_text().splitlines()[before:]
        return len([it for it in requests if "prefix=t%2F" in it or "/t/missing" in it])

    assert 1 <= listings_for(lambda _: None) <= 2
    assert listings_for(lambda at: (lake / f"own/{at}").write_text("own")) == 0
    assert listings_for(lambda at: os.link(lake / f"own/{at}", lake / f"own/link-{at}")) == 0
    assert listings_for(lambda at: site.put(f"t/unseen-{at}", b"")) == 0
    site.put("new/file", b"x")
    assert listings_for(lambda _: over_s3(node, "new/file")) == 1, "a listing that shows new files does not outdate itself"


def test_creates_in_a_cluster_cost_no_listings(site):
    # Several directories for each node, so that some have their listing owned by the other.
    directories = [node.fuse / f"lake/{at}-{it}" for at, node in enumerate(site.cluster()) for it in range(5)]
    for directory in directories:
        directory.mkdir()
    site.put("new/file", b"x")
    for at in range(10):
        if at == 2:
            # A rise outdates every listing, and the next one must not cause another.
            assert (directories[0].parent / "new/file").read_bytes() == b"x"
            before = len(site.proxy.log.read_text().splitlines())
        for directory in directories:
            (directory / str(at)).write_text("own")
    listings = [it for it in site.proxy.log.read_text().splitlines()[before:] if "prefix=" in it]
    assert len(listings) <= 3 * len(directories), listings


def test_a_page_from_its_owner_does_not_outdate_itself(site):
    lake = site.cluster()[0].fuse / "lake"
    for at in range(6):
        site.put(f"d{at}/first", b"")
    # In ascending order, the mount would list the next directories ahead, whose new files do outdate the page.
    for at in reversed(range(6)):
        assert not (lake / f"d{at}/missing").exists()
        before = len(site.proxy.log.read_text().splitlines())
        assert not (lake / f"d{at}/other").exists()
        assert not [it for it in site.proxy.log.read_text().splitlines()[before:] if f"prefix=d{at}" in it]
