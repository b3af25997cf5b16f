# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""With write-back, `chmod`, `chown` and `touch` of what the store has already are queued too."""

import os
import stat
import subprocess

import pytest
from support.harness import WAIT_S
from support.proxied_lake import error_of, settled
from support.queuing_lake import sync, unmounted, unpack_queue  # noqa: F401

TIME = 1_600_000_000


@pytest.fixture
def lake(unmounted):
    lake = unmounted.start()
    (lake.root / "tree").mkdir()
    lake.write("tree/file", "text")
    sync(lake.root)
    return lake


def stored_mode(lake, key):
    return {name.lower(): it for name, it in lake.head(key)["Metadata"].items()}.get("mode")


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("restart", [None, "crash", "kill"])
def test_new_metadata_shows_at_once_and_reaches_the_store_after_an_outage(lake, restart):
    file = lake.root / "tree/file"
    lake.refuse(503, "tree/")
    file.chmod(0o600)
    os.utime(file, (TIME, TIME))
    file.parent.chmod(0o700)
    if restart:
        lake.restart(restart)
    assert (mode_of(file), file.stat().st_mtime, mode_of(file.parent)) == (0o600, TIME, 0o700)
    assert stored_mode(lake, "tree/file") == "0100644"
    lake.release()
    assert [stored_mode(lake, it) for it in ["tree/file", "tree/"]] == ["0100600", "0040700"]
    assert (mode_of(file), file.stat().st_mtime, file.read_text()) == (0o600, TIME, "text")


@pytest.mark.parametrize(("script", "expected"), [
    ("echo -n ' more' >>file", {"tree/file": "text more"}),
    ("echo -n new >file", {"tree/file": "new"}),
    ("truncate -s 2 file", {"tree/file": "te"}),
    ("mv file renamed", {"tree/renamed": "text"}),
    ("mv ../tree ../renamed", {"renamed/file": "text"}),
    ("ln file link", {"tree/file": "text", "tree/link": "text"}),
    ("echo -n new >next; chmod 600 next; mv next file", {"tree/file": "new"}),
    ("rm file", {}),
    ("chmod 700 .; cd ..; rm -r tree", {}),
])
def test_the_next_change_of_a_file_follows_its_queued_mode(lake, script, expected):
    subprocess.run(["bash", "-ec", f"chmod 600 file; {script}"], cwd=lake.root / "tree", check=True, timeout=WAIT_S)
    sync(lake.root)
    assert (lake.texts(), settled(lake.larder)) == (expected, {})
    assert {stored_mode(lake, it) for it in expected} <= {"0100600"}


def test_a_file_keeps_its_inode_number_and_change_time_when_the_store_gets_its_mode(lake):
    file = lake.root / "tree/file"
    before = file.stat()
    file.chmod(0o600)
    queued = file.stat()
    assert queued.st_ino == before.st_ino and queued.st_ctime_ns > before.st_ctime_ns
    sync(lake.root)
    assert (file.stat().st_ino, file.stat().st_ctime_ns) == (queued.st_ino, queued.st_ctime_ns)


def test_a_reader_goes_on_while_the_mode_of_its_file_changes(lake):
    with open(lake.root / "tree/file", "rb", buffering=0) as file:
        os.fchmod(file.fileno(), 0o600)
        assert file.read(2) == b"te"
        os.fsync(file.fileno())
        assert stored_mode(lake, "tree/file") == "0100600"
        assert file.read() == b"xt"


def test_a_queued_mode_spares_the_file_that_another_client_has_written_since(lake):
    lake.refuse(503, "tree/file")
    (lake.root / "tree/file").chmod(0o666)
    lake.put("tree/file", "theirs")
    lake.proxy.faults()
    assert [error_of(sync, lake.root) for _ in range(2)] == ["EIO", None]
    assert (lake.texts(), stored_mode(lake, "tree/file")) == ({"tree/file": "theirs"}, None)


def test_a_mode_that_the_store_denies_fails_the_next_barrier_and_is_taken_back(lake):
    lake.refuse(403, "tree/file")
    (lake.root / "tree/file").chmod(0o600)
    assert [error_of(sync, lake.root) for _ in range(2)] == ["EIO", None]
    assert mode_of(lake.root / "tree/file") == 0o644


def test_a_stored_update_is_resumed(unmounted):
    lake = unmounted
    lake.put("tree/file", "text")
    unpack_queue(lake, "staging-7", has_rebooted=False)
    lake.larder.start()
    lake.larder.cli("flush")
    assert (lake.texts(), stored_mode(lake, "tree/file")) == ({"tree/file": "text"}, "0100600")
