# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What a job leaves alone, whatever it is told and whatever happens while it stands still."""

import os
import time

import pytest
from support.nodes import until
from support.two_stores import jobs, make_nodes, new, old  # noqa: F401

DENIED = {"status": {"code": 403, "body": "<Error><Code>AccessDenied</Code></Error>"}}


@pytest.fixture
def one(make_nodes):
    return make_nodes(1)[0]


@pytest.fixture
def plain(make_larder, tmp_path):
    """One Larder over the directory `lake`, which it knows by a link."""
    (tmp_path / "lake").mkdir()
    (tmp_path / "alias").symlink_to("lake")
    larder = make_larder({"lake": f"file://{tmp_path}/alias"}, writable=["lake"])
    larder.start()
    return larder


def fill(directory, *names):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)


def names(directory):
    found = os.walk(directory)
    return sorted(os.path.relpath(f"{at}/{it}", directory) for at, _, files in found for it in files)


def stopped(node, side, *command):
    """Begins a job that stops at its first listing."""
    side.hurt("GET", "list-type", DENIED)
    assert node.cli(*command, check=False).returncode
    side.proxy.faults()
    return jobs(node)[-1]["id"]


def resume(node, job):
    node.cli("jobs", "resume", job)
    return node.cli("jobs", job, "--follow", check=False)


@pytest.mark.parametrize("inside", ["", "lost+found"])
def test_a_source_without_files_removes_nothing(plain, tmp_path, inside):
    fill(tmp_path / "lake", "d/a", "d/b")
    (tmp_path / "disk" / inside).mkdir(parents=True)
    command = "sync", "--delete", "--max-delete", "100%", f"file://{tmp_path}/disk", "/lake/d"
    told = plain.cli(*command, check=False)
    assert told.returncode and "is empty" in told.stderr
    assert names(tmp_path / "lake") == ["d/a", "d/b"]


def test_nothing_is_removed_behind_a_link_in_a_mount(plain, tmp_path):
    lake = tmp_path / "lake"
    fill(lake, "precious/a", "d/b", "d/c", "src/b", "src/c", "venv/lib/e")
    for command in ["sync --delete /lake/src /lake/d", "mv -r /lake/d /lake/moved", "rm -r /lake/d"]:
        (lake / "d").mkdir(exist_ok=True)
        (lake / "d" / "link").symlink_to("../precious")
        plain.cli(*command.split())
        assert names(lake / "precious") == ["a"] and not (lake / "d" / "link").is_symlink(), command
    (lake / "venv" / "lib64").symlink_to("lib")
    plain.cli("rm", "-r", "--include", "lib64/", "/lake/venv")
    (tmp_path / "list").write_text("lib64/e")
    told = plain.cli("rm", "-r", "--files-from", tmp_path / "list", "/lake/venv", check=False)
    assert told.returncode == 1 and "behind the symbolic link" in told.stderr
    assert names(lake / "venv") == ["lib/e"]
    plain.cli("rm", "-r", "/lake/venv")
    assert not (lake / "venv" / "lib" / "e").exists()


def test_one_place_under_two_names_is_refused(plain, tmp_path):
    fill(tmp_path / "lake", "d/a", "d/b", "c")
    for command in [f"sync --delete file://{tmp_path}/lake/d /lake", f"sync /lake/d file://{tmp_path}/lake/d/e"]:
        told = plain.cli(*command.split(), check=False)
        assert told.returncode == 2 and " inside " in told.stderr, command
    assert names(tmp_path / "lake") == ["c", "d/a", "d/b"]


def test_the_mount_point_and_the_state_are_no_local_files(make_larder, old, tmp_path):
    bodies = old.fill(2)
    larder = make_larder({"lake": f"s3://{old.bucket}"}, writable=["lake"])
    home = larder.directory
    larder.fuse = home / "mnt"
    larder.start()
    told = larder.cli("mv", "-r", f"file://{home}/mnt/lake/d", "/lake/d", check=False)
    assert old.all() == bodies and "is the same as or inside" in told.stderr
    larder.cli("sync", "--exclude", "*.log", f"file://{home}", "/lake/backup")
    assert old.all() == bodies
    larder.cli("sync", "--delete", "--max-delete", "100%", "--exclude", "*.log", "/lake/d", f"file://{home}")
    assert old.all() == bodies and (larder.state / "credentials").exists()
    larder.cli("cp", "-r", f"file://{home}/mnt/lake/d", "/lake/e")
    assert len(old.tags()) == 4


@pytest.mark.parametrize("command", ["mv -r /old/d /new/d", "mv /old/d/00000 /new/d/00000"])
def test_a_move_to_another_address_of_the_same_bucket_loses_nothing(make_nodes, old, command):
    larder = make_nodes(1, new=old.mount().replace("127.0.0.1", "localhost"))[0]
    # Written, and written again by the move, within one second of the store's clock.
    time.sleep(1.05 - time.time() % 1)
    bodies = old.fill(1)
    told = larder.cli(*command.split(), check=False)
    assert old.all() == bodies and told.returncode
    assert ("is the same as or inside" if "-r" in command else "source was not removed") in told.stderr


def test_a_removal_takes_nothing_that_was_written_since_it_began(one, old):
    old.fill(2)
    job = stopped(one, old, "rm", "-r", "/old/d")
    time.sleep(3.1)
    old.put("d/later", b"1")
    told = resume(one, job)
    assert list(old.tags()) == ["d/later"] and "was written during the job" in told.stderr


def test_a_removal_by_size_looks_at_the_file_again(one, old):
    old.fill(1)
    old.hurt("HEAD", "/d/0", {"delay": {"ms": 1_000}})
    job = one.cli("rm", "-r", "--detach", "--min-size", "50", "/old/d").stdout.strip()
    until(lambda: jobs(one)[0]["is_listed"])
    old.put("d/00000", b"small")
    one.cli("jobs", job, "--follow")
    assert old.asked("DELETE") == []


def test_a_job_does_not_follow_the_name_of_a_mount_to_another_place(one, old, new):
    old.fill(1)
    bodies = new.fill(1)
    job = stopped(one, old, "rm", "-r", "/old/d")
    one.stop()
    one.config = one.config.replace(f's3://{old.bucket}"', f's3://{new.bucket}"')
    one.start()
    assert "a different location" in resume(one, job).stderr and new.all() == bodies


def listing(*keys, more=""):
    entry = '<Contents><Key>d/{}</Key><Size>0</Size><ETag>"{}"</ETag></Contents>'
    entries = "".join(entry.format(key, "d41d8cd98f00b204e9800998ecf8427e") for key in keys)
    return {"status": {"code": 200, "body": f"<ListBucketResult>{entries}{more}</ListBucketResult>"}}


MORE = "<IsTruncated>true</IsTruncated><NextContinuationToken>next</NextContinuationToken>"


def pages(side, first, second):
    rule = lambda path, action: {"match": {"method": "GET", "path_contains": path}, "action": action}
    side.proxy.faults(rule("continuation-token", second), rule("start-after", second), rule("list-type", first))


def test_a_listing_out_of_order_removes_nothing(one, old, new):
    for key in "abc":
        old.put(f"d/{key}", b"")
        new.put(f"d/{key}", b"")
    old.hurt("GET", "list-type", listing("b", "c", "a"))
    one.cli("sync", "--delete", "/old/d", "/new/d")
    assert len(new.tags()) == 3
    pages(old, listing("b", "c", more=MORE), listing("a"))
    told = one.cli("sync", "--delete", "/old/d", "/new/d", check=False)
    assert len(new.tags()) == 3 and "order" in told.stderr


def test_a_name_that_is_left_out_is_not_forgotten_after_a_break(one, old, new):
    for key in "ac":
        old.put(f"d/{key}", b"")
    new.put("d/b", b"")
    pages(old, listing("a", more="<Contents><Key>d/b</Key></Contents>" + MORE), DENIED)
    one.cli("sync", "--delete", "--max-delete", "100%", "/old/d", "/new/d", check=False)
    old.proxy.faults()
    told = resume(one, jobs(one)[0]["id"])
    assert "d/b" in new.tags() and told.stderr.count("are left out") == 1


def test_what_is_excluded_is_not_missed(plain, tmp_path):
    fill(tmp_path / "here", "a", "run/pid")
    os.mkfifo(tmp_path / "here" / "run" / "pipe")
    (tmp_path / "here" / "x.lock").symlink_to("nowhere")
    places = f"file://{tmp_path}/here", "/lake/d"
    told = plain.cli("sync", "--exclude", "run/", *places, check=False)
    assert told.returncode == 1 and "x.lock" in told.stderr and "pipe" not in told.stderr
    plain.cli("sync", "--exclude", "run/", "--exclude", "*.lock", *places)


def test_copies_of_what_a_source_can_not_list_stay(plain, tmp_path):
    home, copy = plain.directory, tmp_path / "lake" / "d"
    fill(home, "a", "cache/mine/b")
    (home / ".data").symlink_to(tmp_path / "unmounted")
    fill(copy, ".data/c", "cache/mine/b", "gone")
    plain.cli("sync", "--delete", "--max-delete", "100%", "--exclude", ".*", "--exclude", "*.log", f"file://{home}", "/lake/d")
    assert names(copy) == [".data/c", "a", "cache/mine/b"]


def test_a_directory_with_a_marker_goes_to_the_top_of_a_mount(one, old, new):
    old.put("d/", b"")
    old.put("d/a", b"1")
    one.cli("sync", "/old/d", "/new")
    assert new.all() == {"a": b"1"}


def test_all_failures_of_a_sample_are_tried_again(one, old, new):
    old.fill(40)
    new.hurt("PUT", "", DENIED)
    one.cli("sync", "--sample", "50%", "/old/d", "/new/d", check=False)
    new.proxy.faults()
    one.cli("jobs", jobs(one)[0]["id"], "--retry-failed")
    assert len(new.tags()) == jobs(one)[0]["tally"]["failed_files"]


def test_an_absolute_local_path_is_told_how_it_is_written(plain, tmp_path):
    told = plain.cli("sync", tmp_path, "/lake/d", check=False)
    assert told.returncode == 3 and f"use file://{tmp_path}" in told.stderr
