# SPDX-License-Identifier: Apache-2.0
"""Two nodes create and remove one name."""

import os
import subprocess
import time

import pytest
from filelock import SoftFileLock, Timeout


@pytest.fixture
def lakes(make_cluster):
    return [it.fuse / "lake" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes]


def test_a_new_exclusive_file_has_its_name_before_it_is_saved(lakes, stored):
    with SoftFileLock(lakes[0] / "leader"):
        with pytest.raises(Timeout):
            SoftFileLock(lakes[1] / "leader").acquire(blocking=False)
        assert subprocess.run(["sh", "-Cc", ": > leader"], cwd=lakes[1]).returncode != 0
        assert stored("leader") == {}
    with SoftFileLock(lakes[1] / "leader", timeout=30):
        assert os.listdir(lakes[1]) == ["leader"]


def test_an_open_exclusive_file_gives_up_its_name(lakes, stored):
    with open(lakes[0] / "removed", "x"), open(lakes[0] / "renamed", "x"):
        (lakes[0] / "removed").unlink(), (lakes[0] / "renamed").rename(lakes[0] / "new")
        for name in "removed", "renamed":
            (lakes[1] / name).touch(exist_ok=False)
    assert stored("re") == {"removed": b"", "renamed": b""}


def test_a_directory_that_another_node_has_emptied_stays_removed(lakes, stored):
    (lakes[0] / "d").mkdir(), (lakes[0] / "d/f").touch()
    (lakes[0] / "d/f").unlink(), (lakes[1] / "d").rmdir()
    time.sleep(2)  # A marker is saved after a second.
    assert stored("d") == {} and os.listdir(lakes[0]) == []
