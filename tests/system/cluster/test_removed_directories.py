# SPDX-License-Identifier: Apache-2.0
"""A directory that one node removes while a program on another is in it."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.proxied_lake import error_of


@pytest.mark.parametrize("successor", ["mkdir", "rename"])
def test_a_removed_directory_does_not_lead_into_its_successor(make_cluster, successor):
    here, there = (it.fuse / "lake/d" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    here.mkdir()
    removed = os.open(there, os.O_RDONLY)
    try:
        here.rmdir()
        made = here if successor == "mkdir" else here.with_name("next")
        made.mkdir(), (made / "f").write_bytes(b"new"), made.rename(here)
        for call in [os.listdir, lambda it: os.unlink("f", dir_fd=it), lambda it: os.mkdir("g", dir_fd=it)]:
            with pytest.raises(OSError, match=f"{os.strerror(errno.ESTALE)}|{os.strerror(errno.ENOENT)}"):
                call(removed)
        assert os.listdir(there) == ["f"] and (there / "f").read_bytes() == b"new"
    finally:
        os.close(removed)


def test_of_rmdir_and_a_new_entry_on_another_node_only_one_succeeds(make_cluster):
    here, there = (it.fuse / "lake" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    additions = {
        "create": lambda directory: (directory / "f").write_bytes(b"new"),
        "mkstemp": lambda directory: os.close(os.open(directory / ".f.aBc123", os.O_CREAT | os.O_EXCL, 0o600)),
        "mkdir": lambda directory: (directory / "f").mkdir(),
        "symlink": lambda directory: (directory / "f").symlink_to("target"),
        "rename": lambda directory: (there / "file").rename(directory / "f"),
        "move": lambda directory: (there / "tree").rename(directory / "f"),
    }
    with ThreadPoolExecutor(1) as pool:
        for attempt in range(3):
            for kind, add in additions.items():
                name = f"{kind}-{attempt}"
                (here / name).mkdir()
                (there / "file").touch()
                (there / "tree").mkdir(exist_ok=True)
                assert os.listdir(there / name) == []
                removal = pool.submit(error_of, os.rmdir, here / name)
                added = error_of(add, there / name)
                outcome = (removal.result(), added, (here / name).exists())
                assert outcome in [("ENOTEMPTY", None, True), (None, "ENOENT", False), (None, "ESTALE", False)], name
