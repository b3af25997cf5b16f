# SPDX-License-Identifier: Apache-2.0
"""A read-only mount shows and follows symbolic links."""

import errno
import mmap
import os
import pathlib
from collections.abc import Callable, Iterator

import pytest
from support.harness import Larder
from support.nodes import Cluster
from support.servers import Server
from support.stores import mount
from support.table_site import Site

FRESHNESS = ["60s", "always", "immutable"]
WEIGHTS = bytes(range(256)) * 2_000
FILES = {"blobs/weights": WEIGHTS, "blobs/config": b"{}"}
LINKS = {
    "snapshot/weights": "../blobs/weights",
    "snapshot/config": "../blobs/config",
    "long": "./" * 1_000 + "blobs/config",
    "chain": "second",
    "second": "latest/weights",
    "latest": "snapshot",
    "abroad": "../pond/chain",
    "loop": "loop",
    "dangling": "nothing",
}


@pytest.fixture
def site(minio: Server, larder_on: Callable[..., Larder], tmp_path: pathlib.Path) -> Iterator[Site]:
    made = Site(minio, larder_on, tmp_path)
    yield made
    made.proxy.stop()


def plant(site: Site) -> None:
    for key, content in FILES.items():
        site.put(key, content)
    for key, target in LINKS.items():
        site.server.s3.put_object(Bucket=site.bucket, Key=key, Body=target.encode(), Metadata={"mode": "0120777"})


def outcome(path: pathlib.Path) -> bytes | str:
    """The content, on which `read`, `fstat` and `mmap` agree, or the error of `open`."""
    try:
        file = path.open("rb")
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    with file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        content = file.read()
        assert os.fstat(file.fileno()).st_size == len(content) and mapped[:] == content
        return content


def test_the_first_open_of_a_link_opens_its_target(site: Site) -> None:
    expected = {
        "snapshot/weights": WEIGHTS, "snapshot/config": b"{}", "long": b"{}", "chain": WEIGHTS, "abroad": WEIGHTS,
        "latest": "EISDIR", "loop": "ELOOP", "dangling": "ENOENT",
    }
    plant(site)
    mounts = [mount(f"s3://{site.bucket}", f"lake-{it}", freshness=it) for it in FRESHNESS]
    top = site.node(settings="".join([*mounts, mount(f"s3://{site.bucket}", "pond")]), writable=False).fuse
    for it in FRESHNESS:
        assert {name: outcome(top / f"lake-{it}" / name) for name in expected} == expected, it


def test_links_are_shown_before_any_is_opened(site: Site) -> None:
    plant(site)
    lake = site.node(writable=False, freshness="immutable").fuse / "lake"
    assert all(it.is_symlink() for it in os.scandir(lake / "snapshot"))
    assert (lake / "snapshot/weights").stat().st_size == len(WEIGHTS)
    assert {key: os.readlink(lake / key) for key in LINKS} == LINKS
    assert sorted(os.listdir(lake / "latest")) == ["config", "weights"]
    assert {it.name for it in os.scandir(lake) if not it.is_symlink()} >= {"blobs", "snapshot"}


@pytest.mark.parametrize("count", [1, 2])
def test_files_that_are_no_links_cost_one_request_each(site: Site, count: int) -> None:
    files = {f"d/{number:02}": b"label %d" % number for number in range(40)}
    for key, content in files.items():
        site.put(key, content)
    (key_file := site.directory / "key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(
        lambda mounts, **options: site.larder_on(site.server, mounts, **options),
        key_file, {"lake": f"s3://{site.bucket}"}, mounted=True, environment={"AWS_ENDPOINT_URL": site.proxy.url},
    )
    if count == 1:
        # The count is exact, and a prefetch that starts at the same instant as a read repeats its request.
        cluster.more = '[[rules]]\npath = "/lake"\nprefetch = false'
    nodes = [cluster.add() for _ in range(count)]
    cluster.agree()
    for node in nodes:
        assert {f"d/{it.name}": it.read_bytes() for it in sorted((node.fuse / "lake/d").iterdir())} == files
    log = site.proxy.log.read_text().splitlines()
    # A node asks the store if the owner of a file is slow to answer. Otherwise it would for half of them.
    spare = len(files) // 2 * (count - 1)
    assert len(files) <= sum(f"/{site.bucket}/d/" in line for line in log) <= len(files) + spare


@pytest.mark.parametrize("writable", [False, True])
def test_many_small_files_are_listed_without_a_request_each_and_keep_their_types(site: Site, writable: bool) -> None:
    names = [f"{number:03}" + "x" * (number % 9) for number in range(300)]
    for name in names:
        site.put(f"labels/{name}", b"cat")
    site.put("labels/below/large", WEIGHTS)
    site.server.s3.put_object(Bucket=site.bucket, Key="labels/link", Body=b"000", Metadata={"mode": "0120777"})
    labels = site.node(writable=writable).fuse / "lake/labels"
    labels.stat(), site.proxy.reset()
    assert [it.name for it in os.scandir(labels)] == [*names, "below", "link"]
    assert site.proxy.requests() < 5, site.proxy.stats()
    found = list(os.scandir(labels))
    assert [it.name for it in found if it.is_symlink()] == ["link"]
    assert [it.name for it in found if it.is_dir()] == ["below"]
    assert [it.inode() for it in found[:-1]] == [os.lstat(it).st_ino for it in found[:-1]]
