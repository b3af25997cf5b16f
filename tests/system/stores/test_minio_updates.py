# SPDX-License-Identifier: Apache-2.0
"""MinIO omits an object from listings while it updates the object's metadata in place."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.servers import Lake

UPDATES = 400


@pytest.mark.parametrize("updated", ["d/", "d/file"])
def test_a_listing_shows_an_object_that_the_node_is_updating(minio, larder_on, tmp_path, updated):
    lake = Lake(minio, larder_on)
    keys = ("d/", "d/file")
    for key in keys:
        lake.put(key, b"")
    larder = lake.start(fuse=tmp_path / "mnt")
    path = tmp_path / "mnt/lake" / updated
    listings = set()
    with ThreadPoolExecutor(1) as pool:
        updates = [pool.submit(os.chmod, path, 0o700 + number % 2) for number in range(UPDATES)]
        while not updates[-1].done():
            page = larder.s3.list_objects_v2(Bucket="lake")
            listings.add(tuple(entry["Key"] for entry in page["Contents"]))
    assert [update.exception() for update in updates] == [None] * UPDATES
    assert listings == {keys}
