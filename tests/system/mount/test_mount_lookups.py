# SPDX-License-Identifier: Apache-2.0
"""Names on the mount are found while the listings of their directories hang, fail or are denied."""

import os

import pytest
from support.stores import mount

# Longer than the mount waits for a name.
HANGS = {"delay": {"ms": 60_000}}
FAILS = {"status": {"code": 500, "body": ""}}
DENIED = {"status": {"code": 403, "body": ""}}
PAGES, ALL_LISTINGS = "max-keys=1000", "list-type=2"
KEYS = ["top", "both", "both/below", "marked/", "marked/file",
        *(f"train/{folder}/{at}" for folder in range(4) for at in range(3))]


@pytest.fixture
def start(make_larder, origin, bucket, tmp_path):
    for key in KEYS:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else key.encode())

    def started(**settings):
        larder = make_larder({}, config=mount(f"s3://{bucket}", **settings), fuse=tmp_path / "mnt")
        larder.start()
        return larder.fuse / "lake"

    return started


def break_listings(proxy, which, action):
    proxy.faults({"match": {"path_contains": which}, "action": action})


@pytest.mark.parametrize(("action", "settings"), [
    (HANGS, {}), (HANGS, {"freshness": "always"}), (FAILS, {"freshness": "immutable"}),
    (DENIED, {"writable": True}),
])
def test_a_name_needs_no_page_of_its_directory(start, proxy, action, settings):
    lake = start(**settings)
    break_listings(proxy, PAGES, action)
    for key in ["train/2/1", "train/0/0", "train/3/2", "train/1/1", "top", "both/below"]:
        assert (lake / key).read_text() == key
    assert (lake / "both").is_dir() and (lake / "marked").is_dir()
    for missing in ["none", "train/none/0", "train/2/none"]:
        with pytest.raises(FileNotFoundError):
            os.stat(lake / missing)
    faults = proxy.stats()["faults"]
    assert faults >= 1
    if action == DENIED:
        assert faults == 1, "after the first failure no lookup asks for a page"
        (lake / "train/2/new").write_text("new")


@pytest.mark.parametrize("action", [HANGS, DENIED])
def test_a_file_needs_no_listing_at_all(start, proxy, action):
    lake = start()
    assert (lake / "train/1").is_dir()
    break_listings(proxy, ALL_LISTINGS, action)
    for key in ["train/1/2", "train/1/0", "train/1/1"]:
        assert (lake / key).read_text() == key


def test_a_directory_that_may_not_be_listed_is_found_if_known_or_marked(start, proxy):
    lake = start(freshness="always")
    assert (lake / "train/1/0").exists()
    break_listings(proxy, ALL_LISTINGS, DENIED)
    for key in ["train/1/2", "marked/file"]:
        assert (lake / key).read_text() == key
    with pytest.raises(PermissionError):
        os.stat(lake / "train/2")


def test_a_cached_page_answers_while_others_are_slow(start, proxy):
    lake = start()
    assert len(os.listdir(lake / "train/1")) == 3
    break_listings(proxy, PAGES, HANGS)
    # A missing name, because a file that is seen for the first time would outdate the page.
    assert not (lake / "train/2/none").exists()
    proxy.reset()
    assert not any((lake / f"train/1/none-{at}").exists() for at in range(20))
    assert proxy.requests() <= 2, "but for a repetition of the page that hangs"


def test_saving_by_a_rename_does_not_list_the_directory_again(either):
    lake = either.fuse / "lake"
    (lake / "file").write_text("old")
    listings = lambda: either.metric("larder_store_requests_total", operation="list")
    before = listings()
    for at in range(30):
        (lake / f"file.{at}").write_text(str(at))
        os.rename(lake / f"file.{at}", lake / "file")
    assert (lake / "file").read_text() == "29"
    assert listings() - before < 15
