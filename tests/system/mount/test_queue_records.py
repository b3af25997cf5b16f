# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""With write-back, a change is recorded on the disk before it is acknowledged, or it fails."""

import contextlib
import json
import os
import subprocess

import pytest
from support.proxied_lake import error_of, settled
from support.queuing_lake import sync, unmounted  # noqa: F401
from support.trees import MIB


@pytest.fixture
def small_disk(unmounted):
    staging = unmounted.larder.state / "staging"
    unmounted.larder.state.mkdir(mode=0o700, parents=True)
    staging.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=700", "staging", staging], check=True)
    yield staging
    subprocess.run(["umount", "-l", staging], check=True)


def queue_two_states(lake):
    """Queues two markers. Neither is tried, because both wait for an earlier file."""
    lake.hold()
    lake.write("state.done", "old")
    lake.write("state.done.tmp", "")
    return lake.root / "state.done.tmp", lake.root / "state.done"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_rename_that_the_disk_cannot_record_fails_and_spares_both_files(unmounted, small_disk):
    lake = unmounted.start()
    new, old = queue_two_states(lake)
    with contextlib.suppress(OSError):
        (small_disk / "ballast.x").write_bytes(bytes(2 * MIB))
    assert error_of(new.rename, old) == "ENOSPC"
    assert (old.read_text(), new.read_text()) == ("old", "")
    lake.larder.kill()
    (small_disk / "ballast.x").unlink()
    lake.proxy.faults()
    lake.larder.start()
    sync(lake.root)
    assert lake.texts() == {old.name: "old", new.name: ""}


def test_the_record_of_a_renamed_file_names_the_one_that_it_replaces(unmounted):
    lake = unmounted.start()
    new, old = queue_two_states(lake)

    def place():
        records = [json.loads(it.read_text()) for it in lake.larder.state.glob("staging/*.json")]
        return max((it["queued"] for it in records if it["path"]["key"] == old.name), key=lambda it: it["sequence"])

    replaced = place()
    new.rename(old)
    assert place()["supersedes"] == replaced["sequence"]
    lake.proxy.faults()


@pytest.mark.parametrize("numbers", [("a", "b"), ("b", "a")])
@pytest.mark.parametrize("is_rename", [True, False])
def test_of_two_records_with_one_path_only_a_renamed_one_discards_the_other(unmounted, numbers, is_rename):
    lake = unmounted.start()
    new, old = queue_two_states(lake)
    lake.larder.kill()
    records = {json.loads(it.read_text())["path"]["key"]: it for it in lake.larder.state.glob("staging/*.json")}
    if is_rename:
        renamed = json.loads(records[new.name].read_text())
        renamed["queued"]["supersedes"] = json.loads(records[old.name].read_text())["queued"]["sequence"]
        records[new.name].write_text(json.dumps(renamed))
    for file, number in zip([old, new], numbers, strict=True):
        record = records[file.name]
        record.write_text(record.read_text().replace(new.name, old.name))
        # The order in which recovery finds them must not matter.
        record.with_suffix("").rename(record.with_name(number))
        record.rename(record.with_name(f"{number}.json"))
    lake.proxy.faults()
    lake.larder.start()
    aside = [it.decode() for it in settled(lake.larder).values()]
    if is_rename:
        assert (lake.texts(), aside) == ({old.name: ""}, [])
    else:
        assert sorted([*lake.texts().values(), *aside]) == ["", "old"]


def test_the_close_of_a_log_that_has_lost_a_conflict_in_the_queue_fails_as_stale(unmounted):
    lake = unmounted.start()
    lake.refuse(403, "log")
    lake.write("log", "one\n")
    log = open(lake.root / "log", "ab", buffering=0)  # noqa: SIM115
    log.write(b"two\n")
    lake.put("log", "theirs\n")
    lake.proxy.faults()
    assert settled(lake.larder) == {"log": b"one\ntwo\n"}
    assert error_of(log.close) == "ESTALE"
    assert lake.texts() == {"log": "theirs\n"}
